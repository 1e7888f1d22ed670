//! The settings of a replica.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raftgrid_grpc::channel::is_loopback;
use raftgrid_grpc::tls::can_be_certified;
use raftgrid_store::BootMode;
use raftgrid_telemetry::Registry;
use slog::Logger;

use crate::error::StartError;
use crate::limits::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN};

/// The settings of a replica. [`Config::new`] takes those without a default.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// Name of the cluster: 1 to 63 letters, digits, hyphens and underscores.
    pub cluster: String,
    /// Id of this replica, above 0. A replica that loses its data needs a new id.
    pub id: u64,
    /// The host:port at which the other replicas reach this one. It may change between starts.
    pub address: String,
    /// The host:port to listen on, such as `0.0.0.0:7001`. Default: `address`.
    pub listen: Option<String>,
    /// The data directory. It is created if it is missing.
    pub dir: PathBuf,
    /// The addresses of the replicas that created the cluster, by id. All replicas list the same
    /// ids, at every start, also after the members have changed. A replica that isn't listed waits
    /// for [`Replica::add_member`](crate::Replica::add_member).
    pub founders: BTreeMap<u64, String>,
    /// Who may connect. Default: [`Security::SameUser`].
    pub security: Security,
    /// The replicas elect another leader after one to two times this silence. Default: 1 s.
    pub election_timeout: Duration,
    /// A call fails with [`Error::Unavailable`](crate::Error::Unavailable) after this time.
    /// Default: 10 s.
    pub call_timeout: Duration,
    /// Gets elections, snapshots, refused connections and errors. Default: it discards them.
    pub logger: Logger,
    /// Gets the metrics of Raft and of the transport.
    pub metrics: Registry,
}

/// Who may connect to a replica's port. A caller that is admitted can change the state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Security {
    /// Processes of the same user on this machine. The port must be on a loopback address.
    SameUser,
    /// Replicas with a certificate of the authority. The files are PEM, and are read again when
    /// they change.
    MutualTls {
        /// For the DNS name `node-ID.CLUSTER`, followed by any intermediate certificates.
        certificate: PathBuf,
        /// The private key of `certificate`.
        key: PathBuf,
        /// The certificates of the trusted authorities.
        authorities: PathBuf,
    },
    /// Anybody, without encryption. Only for a network that is protected otherwise.
    Insecure,
}

impl Security {
    /// Uses the files that `gridctl cluster certs` writes: `node-ID.pem`, `node-ID-key.pem` and
    /// `ca.pem`.
    pub fn mutual_tls(dir: impl AsRef<Path>, id: u64) -> Self {
        let dir = dir.as_ref();
        Self::MutualTls {
            certificate: dir.join(format!("node-{id}.pem")),
            key: dir.join(format!("node-{id}-key.pem")),
            authorities: dir.join("ca.pem"),
        }
    }
}

impl Config {
    /// Each argument sets the field with its name.
    pub fn new(
        cluster: impl Into<String>,
        id: u64,
        address: impl Into<String>,
        dir: impl Into<PathBuf>,
        founders: impl IntoIterator<Item = (u64, impl Into<String>)>,
    ) -> Self {
        Self {
            cluster: cluster.into(),
            id,
            address: address.into(),
            listen: None,
            dir: dir.into(),
            founders: founders.into_iter().map(|(id, address)| (id, address.into())).collect(),
            security: Security::SameUser,
            election_timeout: Duration::from_secs(1),
            call_timeout: Duration::from_secs(10),
            logger: Logger::root(slog::Discard, slog::o!()),
            metrics: Registry::new(),
        }
    }

    pub(crate) fn listen_address(&self) -> &str {
        self.listen.as_deref().unwrap_or(&self.address)
    }

    /// Replicas with different founders refuse each other, because each group could have a
    /// majority.
    pub(crate) fn cluster_id(&self) -> String {
        self.founders
            .keys()
            .fold(format!("{}:embedded", self.cluster), |text, id| format!("{text}:{id}"))
    }

    pub(crate) fn boot_mode(&self) -> BootMode {
        let cluster_id = self.cluster_id();
        let node_id = self.id;
        match self.founders.contains_key(&node_id) {
            true => BootMode::Bootstrap {
                cluster_id,
                node_id,
                bootstrap_members: self.founders.keys().copied().collect(),
            },
            false => BootMode::Join { cluster_id, node_id },
        }
    }

    pub(crate) fn check(&self) -> Result<(), StartError> {
        let invalid = |field, cause: String| Err(StartError::Config { field, cause });
        let has_port = |address: &str| {
            address
                .rsplit_once(':')
                .is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0))
        };
        if !can_be_certified(&self.cluster) {
            return invalid(
                "cluster",
                "it must have 1 to 63 letters, digits, hyphens and underscores".to_owned(),
            );
        }
        if self.id == 0 || self.founders.contains_key(&0) {
            return invalid("id", "ids begin with 1".to_owned());
        }
        if self.founders.is_empty() {
            return invalid(
                "founders",
                "list the replicas that create the cluster, or that created it".to_owned(),
            );
        }
        let founders = self.founders.values().map(|address| ("founders", address.as_str()));
        for (field, address) in
            founders.chain([("address", self.address.as_str()), ("listen", self.listen_address())])
        {
            if !has_port(address) {
                return invalid(field, format!("{address:?} is not host:port"));
            }
            if self.security == Security::SameUser && !is_loopback(address) {
                return invalid(
                    "security",
                    format!("{address} is not a loopback address; use Security::MutualTls"),
                );
            }
        }
        if !(ELECTION_TIMEOUT_MIN..=ELECTION_TIMEOUT_MAX).contains(&self.election_timeout) {
            return invalid(
                "election_timeout",
                format!("it must be {ELECTION_TIMEOUT_MIN:?} to {ELECTION_TIMEOUT_MAX:?}"),
            );
        }
        Ok(())
    }
}
