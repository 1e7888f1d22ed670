use std::time::Duration;

use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_telemetry::Registry;
use slog::Logger;

use crate::access::config::AccessConfig;

pub struct ApiConfig {
    pub access: AccessConfig,
    /// Id of this replica, not 0.
    pub node_id: u64,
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
