use std::path::PathBuf;
use std::time::Duration;

use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_telemetry::Registry;
use slog::Logger;

use crate::access::config::AccessConfig;

pub struct ApiConfig {
    pub access: AccessConfig,
    /// Id of this replica, not 0.
    pub node_id: u64,
    /// Directory of the task logs, created if it doesn't exist. All other files in it are deleted.
    pub log_dir: PathBuf,
    /// How long the log of a running attempt is kept after its last output.
    pub log_age_max: Duration,
    pub logger: Logger,
    pub metrics: Registry,
    /// How long an upload or a download may move nothing before it is ended.
    pub stall_timeout: Duration,
    /// How often an idle watch of the etcd API reports its progress, if it asks for that.
    pub progress_interval: Duration,
    /// Whether the client port and the Raft port have TLS. The addresses in the etcd API say so.
    pub client_tls: bool,
    pub raft_tls: bool,
    /// `None`: this replica can neither store nor read secrets.
    pub secrets_key: Option<SecretsKey>,
}
