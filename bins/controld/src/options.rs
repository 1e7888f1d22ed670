//! The command line and the keys of the settings file.

use std::path::{Path, PathBuf};

use raftgrid_config::program::Program;
use raftgrid_config::Key;
use serde::Serialize;
use structopt::StructOpt;

/// A raftgrid control-plane replica.
#[derive(Debug, Serialize, StructOpt)]
#[structopt(name = "controld", rename_all = "kebab-case", setting = structopt::clap::AppSettings::AllArgsOverrideSelf)]
pub(crate) struct Options {
    /// Settings file: TOML, or JSON if its name ends in .json. Environment variables (RAFTGRID_…)
    /// and flags take precedence over it.
    #[structopt(long, value_name = "FILE")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// Prints every setting and its source, then exits.
    #[structopt(long)]
    #[serde(skip)]
    pub print_config: bool,
    /// Checks the settings and the files that they name, then exits. Changes nothing.
    #[structopt(long, conflicts_with = "print-config")]
    #[serde(skip)]
    pub check_config: bool,
    /// This replica's number, from 1. It is unique in the cluster and never reused.
    #[structopt(long, alias = "raft_id", value_name = "N")]
    pub node_id: Option<String>,
    /// Name of the cluster. All bootstrap members must use the same one.
    #[structopt(long, value_name = "NAME")]
    pub cluster_name: Option<String>,
    /// With --join: the cluster's id, needed if `peers` no longer lists the bootstrap members
    /// (gridctl cluster status shows it).
    #[structopt(long, value_name = "ID")]
    pub cluster_id: Option<String>,
    /// Directory for this replica's data.
    #[structopt(long, alias = "raft_data_dir", value_name = "DIR")]
    pub data_dir: Option<String>,
    /// host:port of the client API.
    #[structopt(long, alias = "grpc_addr", value_name = "ADDR")]
    pub client_addr: Option<String>,
    /// host:port of the Raft port.
    #[structopt(long, alias = "raft_addr", value_name = "ADDR")]
    pub raft_addr: Option<String>,
    /// host:port of the HTTP API, /metrics, /healthz and /readyz, or "off".
    #[structopt(long, value_name = "ADDR")]
    pub http_addr: Option<String>,
    /// The bootstrap members: ID=RAFT_HOST:PORT/CLIENT_HOST:PORT, separated by commas. Use the same
    /// list on every replica.
    #[structopt(long, value_name = "LIST")]
    pub peers: Option<String>,
    /// Bootstraps a cluster with this replica as its only member. First asks --peers, if given,
    /// whether the cluster exists.
    #[structopt(long, alias = "raft_bootstrap")]
    pub bootstrap: bool,
    /// Joins a cluster: starts empty and waits to be added (gridctl member add). `peers` lists
    /// existing members, or gossip finds them.
    #[structopt(long)]
    pub join: bool,
    /// Timing of elections and leases: local, lan or wan.
    #[structopt(long, value_name = "NAME")]
    pub preset: Option<String>,
    /// Log file. The default is standard error.
    #[structopt(long, value_name = "FILE")]
    pub log: Option<String>,
    /// trace, debug, info, warn or error.
    #[structopt(long, value_name = "LEVEL")]
    pub log_level: Option<String>,
    /// Format of the log: compact, full or json.
    #[structopt(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Size at which the log file is rotated, for example 64MiB; 0 means never.
    #[structopt(long, value_name = "SIZE")]
    pub log_max_size: Option<String>,
    /// Number of rotated log files to keep.
    #[structopt(long, value_name = "N")]
    pub log_keep: Option<String>,
    /// This replica's certificate, PEM. Addresses other than loopback need it (gridctl cluster
    /// certs creates all three files).
    #[structopt(long, alias = "tls-peer-cert", value_name = "FILE")]
    pub tls_cert: Option<String>,
    /// The certificate's private key, PEM.
    #[structopt(long, alias = "tls-peer-key", value_name = "FILE")]
    pub tls_key: Option<String>,
    /// The trusted certificate authorities, PEM.
    #[structopt(long, alias = "tls-peer-ca", value_name = "FILE")]
    pub tls_ca: Option<String>,
    /// The authorities that sign the certificates of clients, PEM. Such a certificate logs in after
    /// gridctl user add --certificate.
    #[structopt(long, value_name = "FILE")]
    pub tls_client_ca: Option<String>,
    /// Uses TLS and tokens on the client port also on loopback, or with --insecure.
    #[structopt(long)]
    pub client_tls: bool,
    /// host:port of a second client port, without TLS.
    #[structopt(long, value_name = "ADDR")]
    pub plain_addr: Option<String>,
    /// What a call without a token may do on a port without TLS: same-user, none, reader, submitter,
    /// operator or admin. The default is same-user, or admin with --insecure.
    #[structopt(long, value_name = "RULE")]
    pub anonymous: Option<String>,
    /// Allows addresses other than loopback without TLS and tokens.
    #[structopt(long)]
    pub insecure: bool,
    /// Where to copy committed artifacts: s3://BUCKET/PREFIX (keys and endpoint from AWS_…
    /// variables) or file:///DIR. Use the same URL on every replica.
    #[structopt(long, value_name = "URL")]
    #[serde(rename = "mirror_url")]
    pub mirror: Option<String>,
    /// Also runs a worker in this process.
    #[structopt(long)]
    pub with_worker: bool,
    /// Program that starts the worker's tasks (workerd). The default is the one in the
    /// same folder as this program.
    #[structopt(long, value_name = "FILE")]
    pub worker_shim: Option<String>,
    /// Python interpreter for the worker's tasks.
    #[structopt(long, value_name = "FILE")]
    pub worker_python: Option<String>,
    /// Folders in which the worker's Python tasks find modules, after their bundle (ml-code/src).
    #[structopt(long, value_name = "PATH")]
    pub worker_python_path: Option<String>,
    /// Number of tasks that the worker runs at once; 0 means one per core.
    #[structopt(long, value_name = "N")]
    pub worker_slots: Option<String>,
    /// Label KEY=VALUE of the worker, for placement constraints. Can be repeated.
    #[structopt(long, value_name = "K=V", number_of_values = 1)]
    #[serde(rename = "worker_labels")]
    pub worker_label: Vec<String>,
    /// Credentials of this process that the worker's tasks inherit, for example AWS_ACCESS_KEY_ID.
    /// Separated by commas. The default is none.
    #[structopt(long, value_name = "NAMES")]
    pub worker_pass_env: Option<String>,
    /// Directory of the worker. The default is `worker` in the data directory.
    #[structopt(long, value_name = "DIR")]
    pub worker_dir: Option<String>,
    /// Runs the worker's tasks as this user, a name or a number. Needs root, and a --worker-dir
    /// outside the data directory.
    #[structopt(long, value_name = "USER")]
    pub worker_task_user: Option<String>,
    /// Finds other replicas by gossip. Addresses (host:port) of replicas or workers that gossip,
    /// separated by commas.
    #[structopt(long, alias = "gossip_seeds", value_name = "LIST")]
    pub gossip_seeds: Option<String>,
    /// host:port of the UDP port for gossip. With --gossip-seeds, the default is --raft-addr.
    #[structopt(long, alias = "gossip_addr", value_name = "ADDR")]
    pub gossip_addr: Option<String>,
    /// File with the secret of all members of the gossip. Addresses other than loopback need it.
    #[structopt(long, value_name = "FILE")]
    pub gossip_key_file: Option<String>,
}

const fn key(name: &'static str, default: &'static str, aliases: &'static [&'static str]) -> Key {
    Key { name, default, aliases }
}

/// Every key of the settings file. The aliases occur in the JSON node files of existing clusters.
pub(crate) const KEYS: &[Key] = &[
    key("node_id", "", &[]),
    key("cluster_name", "raftgrid", &[]),
    key("cluster_id", "", &[]),
    key("data_dir", "", &[]),
    key("client_addr", "127.0.0.1:40051", &[]),
    key("raft_addr", "127.0.0.1:50051", &["bind_address"]),
    key("http_addr", "127.0.0.1:30051", &[]),
    key("advertise_address", "", &[]),
    key("peers", "", &[]),
    key("bootstrap", "false", &[]),
    key("bootstrap_expect", "", &[]),
    key("join", "false", &[]),
    key("gossip_seeds", "", &[]),
    key("gossip_addr", "", &[]),
    key("gossip_key_file", "", &[]),
    key("preset", "lan", &[]),
    key("log", "", &[]),
    key("log_level", "info", &[]),
    key("log_format", "compact", &[]),
    key("log_max_size", "64MiB", &[]),
    key("log_keep", "4", &[]),
    key("insecure", "false", &[]),
    key("tls.cert", "", &["tls.peer_cert"]),
    key("tls.key", "", &["tls.peer_key"]),
    key("tls.ca", "", &["tls.peer_ca"]),
    key("tls.client_ca", "", &[]),
    key("client_tls", "false", &[]),
    key("plain_addr", "", &[]),
    key("anonymous", "", &[]),
    key("access.calls_per_second", "1000", &[]),
    key("access.audit_all", "false", &[]),
    key("jwt.issuer", "", &[]),
    key("jwt.audience", "", &[]),
    key("jwt.keys", "", &[]),
    key("jwt.ca", "", &[]),
    key("jwt.name_claim", "sub", &[]),
    key("jwt.roles_claim", "roles", &[]),
    key("jwt.roles", "", &[]),
    key("jwt.default_role", "", &[]),
    key("jwt.groups_claim", "groups", &[]),
    key("jwt.groups", "", &[]),
    key("with_worker", "false", &[]),
    key("worker_shim", "", &[]),
    key("worker_python", "python3", &[]),
    key("worker_python_path", "", &[]),
    key("worker_slots", "0", &[]),
    key("worker_labels", "", &[]),
    key("worker_pass_env", "", &[]),
    key("worker_dir", "", &[]),
    key("worker_task_user", "", &[]),
    key("worker_venvs", "", &[]),
    key("worker_stop_grace", "", &[]),
    key("cloud_provider", "", &[]),
    key("region", "", &[]),
    key("raft.heartbeat_timeout", "", &[]),
    key("raft.election_timeout", "", &[]),
    key("raft.commit_timeout", "2ms", &[]),
    key("raft.bootstrap_wait", "", &[]),
    key("raft.snapshot_interval", "120s", &[]),
    key("raft.snapshot_threshold", "8192", &[]),
    key("raft.log_tail_entries", "10000", &[]),
    key("raft.lease_reads", "false", &[]),
    key("raft.leader_lease", "500ms", &["raft.leader_lease_timeout"]),
    key("raft.snapshot_bytes_per_second", "0", &[]),
    key("raft.cluster_version_max", "", &[]),
    key("retention.age", "90d", &[]),
    key("retention.max", "10000", &[]),
    key("kv.history", "1h", &[]),
    key("kv.progress_interval", "10m", &[]),
    key("disk.low_water_bytes", "", &[]),
    key("disk.cache_bytes", "", &[]),
    key("artifacts.bytes_max", "0", &[]),
    key("artifacts.principal_bytes_max", "0", &[]),
    key("artifacts.coded", "true", &[]),
    key("artifacts.inline", "true", &[]),
    key("mirror.url", "", &[]),
    key("mirror.endpoint", "", &[]),
    key("mirror.region", "", &[]),
    key("mirror.bytes_per_second", "", &[]),
    key("mirror.without_kinds", "gradient,shard-state,value", &[]),
    key("grpc.port", "", &[]),
    key("grpc.max_concurrent_streams", "", &[]),
];

impl Program for Options {
    const NAME: &'static str = "controld";
    const KEYS: &'static [Key] = KEYS;

    fn config(&self) -> Option<&Path> {
        self.config.as_deref()
    }

    fn print_config(&self) -> bool {
        self.print_config
    }
}
