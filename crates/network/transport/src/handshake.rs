//! The hello that begins every stream, and its checks.
//!
//! A stream is refused if it comes from another cluster, is meant for another node, or comes from a
//! different store than the node used before. Each refusal is logged once. With mutual TLS, the
//! caller's certificate must be that of the node it claims to be. Without TLS, the caller must be
//! the same user on the same machine, unless the port is open to all.

use std::collections::BTreeSet;
use std::sync::Arc;

use grpcio::{RpcContext, RpcStatus, RpcStatusCode};
use parking_lot::Mutex;
use raftgrid_grpc::local_user::SameUser;
use raftgrid_grpc::request::status;
use raftgrid_grpc::tls::{Tls, proved_names};
use raftgrid_raft_driver::{NodeId, PeerVersions};
use raftgrid_store::{StoreError, origin_of};
use raftgrid_telemetry::Counter;
use raftgrid_transport_proto::{CheckBootstrapResponse, PeerHello};
use slog::{Logger, error, warn};

use crate::metrics::Metrics;

/// What this replica says about itself to its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster_id: String,
    /// Never 0.
    pub node_id: NodeId,
    /// Identifies the data directory. A replica with a new disk counts as a new node.
    pub store_uuid: Vec<u8>,
    /// host:port of its client API.
    pub client_address: String,
    /// host:port of its Raft port, as other replicas reach it.
    pub raft_address: String,
    /// Whether `raft_address` was configured for other replicas. Otherwise it is the address on
    /// which this replica listens, which others may not reach.
    pub raft_address_configured: bool,
    /// The newest cluster version that it can run.
    pub cluster_version: u64,
}

impl Identity {
    /// Returns the hello for a stream to `to`. `Dialer::hello` adds the store of `to`.
    pub(crate) fn hello(&self, to: NodeId) -> PeerHello {
        let mut hello = PeerHello::new();
        hello.set_cluster_id(self.cluster_id.clone());
        hello.set_from_node(self.node_id);
        hello.set_to_node(to);
        hello.set_store_uuid(self.store_uuid.clone());
        hello.set_client_address(self.client_address.clone());
        hello.set_raft_address(self.raft_address.clone());
        hello.set_raft_address_configured(self.raft_address_configured);
        hello.set_cluster_version(self.cluster_version);
        hello
    }
}

/// Why the data directory of a calling replica is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum StoreRefused {
    #[error(
        "node {0} has a different store than before: it lost its disk and the entries it had \
         acknowledged; remove it (gridctl member rm {0}) and start it with --join under a \
         new id"
    )]
    OtherStore(NodeId),
    #[error("node {0} sent no valid store id")]
    InvalidId(NodeId),
    #[error("node {0} is new, but the list of known stores is full")]
    Full(NodeId),
    #[error("this replica has no data directory yet")]
    NoDirectory,
    #[error(transparent)]
    NotRecorded(#[from] StoreError),
}

/// Durably remembers which store each node uses.
pub trait KnownStores: Send + Sync {
    /// Checks that `node` uses the same store as before, and records the store of an unknown node.
    /// Fails if the store differs or cannot be recorded. The first call for a node may wait for the
    /// disk.
    fn check_store(&self, node: NodeId, store_uuid: &[u8]) -> Result<(), StoreRefused>;
    /// Takes over the store that the replicated state has for `node`, unless one is known. Never
    /// waits.
    fn learn(&self, node: NodeId, store_uuid: &[u8]);
    /// Returns the store of `node`, or an empty id if it is unknown. Never waits.
    fn store_of(&self, node: NodeId) -> Vec<u8>;
}

/// Called with the id of another replica that knows a different store for this one, and with the id
/// of that store.
pub type Superseded = Arc<dyn Fn(NodeId, &[u8]) + Send + Sync>;

/// Refusals that are remembered, so that each is logged only once.
const LOGGED_MAX: usize = 1_024;

/// Checks the hellos of other replicas.
pub(crate) struct HandshakeValidator {
    identity: Identity,
    stores: Arc<dyn KnownStores>,
    /// `None`: callers need no certificate.
    tls: Option<Arc<Tls>>,
    /// `None`: the user of a connection isn't checked.
    same_user: Option<SameUser>,
    logger: Logger,
    logged: Mutex<BTreeSet<(NodeId, String)>>,
    refused: Counter,
    /// `None`: the caller's cluster version is not checked.
    versions: Option<PeerVersions>,
    superseded: Option<Superseded>,
    /// Replicas that came with a different store than before.
    replaced: ReplacedPeers,
}

/// The other replicas that lost their data directories, as far as this replica has met them since
/// it started.
#[derive(Clone, Debug, Default)]
pub struct ReplacedPeers(Arc<Mutex<BTreeSet<NodeId>>>);

impl ReplacedPeers {
    pub fn all(&self) -> Vec<NodeId> {
        self.0.lock().iter().copied().collect()
    }
}

impl HandshakeValidator {
    pub(crate) fn new(identity: Identity, stores: Arc<dyn KnownStores>, logger: Logger) -> Self {
        let refused = Counter::default();
        let logged = Mutex::default();
        let replaced = ReplacedPeers::default();
        Self {
            identity,
            stores,
            tls: None,
            same_user: None,
            versions: None,
            superseded: None,
            replaced,
            logger,
            logged,
            refused,
        }
    }

    /// Calls `superseded` when another replica knows a different store for this one, and collects
    /// in `replaced` the replicas whose stores differ from those known here.
    pub(crate) fn with_conflicts(
        mut self,
        superseded: Option<Superseded>,
        replaced: ReplacedPeers,
    ) -> Self {
        self.superseded = superseded;
        self.replaced = replaced;
        self
    }

    /// Requires each caller to have the certificate of the node it claims to be.
    pub(crate) fn with_tls(mut self, tls: Option<Arc<Tls>>) -> Self {
        self.tls = tls;
        self
    }

    pub(crate) fn with_same_user(mut self, same_user: Option<SameUser>) -> Self {
        self.same_user = same_user;
        self
    }

    pub(crate) fn with_metrics(mut self, metrics: &Metrics) -> Self {
        self.refused = metrics.refused.clone();
        self
    }

    /// Returns the caller, as far as its certificate identifies it. Refuses another user of this
    /// machine, so that none of its requests is read.
    pub(crate) fn caller(
        self: &Arc<Self>,
        ctx: &RpcContext<'_>,
    ) -> Result<PeerIdentity, RpcStatus> {
        let certificate_names = if self.tls.is_some() { proved_names(ctx) } else { Vec::new() };
        if let Some(rule) = &self.same_user {
            rule.check_peer(&ctx.peer()).map_err(|why| self.refuse(0, why.to_string()))?;
        }
        Ok(PeerIdentity { validator: self.clone(), certificate_names })
    }

    /// Returns why a certificate with these names does not belong to node `from`, or `None` if it
    /// does.
    fn certificate_mismatch(&self, from: NodeId, certificate_names: &[String]) -> Option<String> {
        let name = self.tls.as_ref()?.name_of(from);
        if certificate_names.iter().any(|own| own.eq_ignore_ascii_case(&name)) {
            return None;
        }
        Some(format!(
            "node {from} speaks with the certificate of {:?}, not with that of {name}",
            certificate_names.join(", ")
        ))
    }

    /// Refuses callers that cannot run the current cluster version.
    pub(crate) fn with_versions(mut self, versions: Option<PeerVersions>) -> Self {
        self.versions = versions;
        self
    }

    /// Returns the current cluster version if it is above `version`, the newest that the caller can
    /// run.
    fn too_old(&self, version: u64) -> Option<u64> {
        self.versions.as_ref().map(PeerVersions::current).filter(|current| version < *current)
    }

    /// Returns why the hello is not that of another replica of this cluster, for this replica.
    /// Records nothing.
    fn mismatch(&self, hello: &PeerHello, certificate_names: &[String]) -> Option<String> {
        let from = hello.get_from_node();
        if hello.get_cluster_id() != self.identity.cluster_id {
            Some(format!(
                "the caller belongs to cluster {:?}, this is cluster {:?}",
                hello.get_cluster_id(),
                self.identity.cluster_id
            ))
        } else if hello.get_to_node() != self.identity.node_id {
            Some(format!(
                "the call is for node {}, this is node {}",
                hello.get_to_node(),
                self.identity.node_id
            ))
        } else if from == 0 || from == self.identity.node_id {
            Some(format!("node {from} is not another member"))
        } else {
            self.certificate_mismatch(from, certificate_names)
        }
    }

    /// Returns why the caller expects a different store here. Such a caller knows an earlier data
    /// directory of this replica, which acknowledged entries that are missing here.
    fn other_store_expected(&self, hello: &PeerHello) -> Option<String> {
        let from = hello.get_from_node();
        let expected = hello.get_to_store_uuid();
        if expected.is_empty() || expected == self.identity.store_uuid {
            return None;
        }
        if let Some(superseded) = &self.superseded {
            superseded(from, expected);
        }
        Some(format!(
            "node {from} knows another data directory of node {}: this one was created later, \
             when that one was missing",
            self.identity.node_id
        ))
    }

    /// Returns the calling node, or FAILED_PRECONDITION. `hello` is `None` if the stream has none.
    fn check(
        &self,
        hello: Option<&PeerHello>,
        certificate_names: &[String],
    ) -> Result<NodeId, RpcStatus> {
        let Some(hello) = hello else {
            self.refused.inc();
            return Err(refused("the stream does not begin with a hello"));
        };
        let from = hello.get_from_node();
        // Check the certificate before the store is recorded. Otherwise an unauthenticated client
        // could lock out a node that has not connected yet.
        let why = if let Some(why) = self.mismatch(hello, certificate_names) {
            why
        } else if let Some(why) = self.other_store_expected(hello) {
            why
        } else if let Some(current) = self.too_old(hello.cluster_version) {
            let runs = hello.cluster_version;
            if let Some(versions) = &self.versions {
                versions.mark_refused(from);
            }
            format!(
                "it runs cluster version {runs}, this group is at {current}; upgrade replica {from}"
            )
        } else {
            match self.stores.check_store(from, hello.get_store_uuid()) {
                Ok(()) => {
                    self.replaced.0.lock().remove(&from);
                    return Ok(from);
                }
                Err(why) => {
                    let known = self.stores.store_of(from);
                    let lost = !known.is_empty() && known != hello.get_store_uuid();
                    if lost && self.replaced.0.lock().insert(from) {
                        error!(
                            self.logger,
                            "another replica runs without the data that it acknowledged";
                            "replica" => from
                        );
                    }
                    why.to_string()
                }
            }
        };
        Err(self.refuse(from, why))
    }

    fn refuse(&self, from: NodeId, why: String) -> RpcStatus {
        self.refused.inc();
        let mut logged = self.logged.lock();
        if logged.len() < LOGGED_MAX && logged.insert((from, why.clone())) {
            warn!(self.logger, "peer stream refused"; "from" => from, "reason" => &why);
        }
        refused(&why)
    }
}

/// The caller of one RPC.
pub struct PeerIdentity {
    validator: Arc<HandshakeValidator>,
    /// The names in its certificate.
    certificate_names: Vec<String>,
}

impl PeerIdentity {
    /// Returns the calling node, or FAILED_PRECONDITION. `hello` is `None` if the stream has none.
    pub fn check(&self, hello: Option<&PeerHello>) -> Result<NodeId, RpcStatus> {
        self.validator.check(hello, &self.certificate_names)
    }

    /// Answers a replica that is about to create a cluster. Unlike `check`, this records nothing.
    pub(crate) fn check_bootstrap(
        &self,
        hello: &PeerHello,
    ) -> Result<CheckBootstrapResponse, RpcStatus> {
        let mut response = CheckBootstrapResponse::new();
        let own = &self.validator.identity;
        // After a recovery or a restore, the id of the cluster begins with the one from the
        // settings.
        let theirs = hello.get_cluster_id();
        if theirs != own.cluster_id && origin_of(theirs) == origin_of(&own.cluster_id) {
            response.set_store_uuid(own.store_uuid.clone());
            response.set_related_cluster_id(own.cluster_id.clone());
            return Ok(response);
        }
        if let Some(why) = self.validator.mismatch(hello, &self.certificate_names) {
            return Err(refused(&why));
        }
        response.set_store_uuid(self.validator.stores.store_of(hello.get_from_node()));
        Ok(response)
    }

    /// The node that was called: this one.
    pub fn local_node(&self) -> NodeId {
        self.validator.identity.node_id
    }
}

fn refused(why: &str) -> RpcStatus {
    status(RpcStatusCode::FAILED_PRECONDITION, format!("failed to accept the stream: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node_id: NodeId) -> Identity {
        Identity {
            cluster_id: "blue".to_owned(),
            node_id,
            store_uuid: vec![node_id as u8; 16],
            client_address: String::new(),
            raft_address: String::new(),
            raft_address_configured: false,
            cluster_version: 1,
        }
    }

    /// Knows only node 2 and its store.
    struct OnlyTwo;

    impl KnownStores for OnlyTwo {
        fn check_store(&self, node: NodeId, store_uuid: &[u8]) -> Result<(), StoreRefused> {
            if node == 2 && store_uuid == vec![2; 16] {
                Ok(())
            } else {
                Err(StoreRefused::OtherStore(node))
            }
        }
        fn learn(&self, _node: NodeId, _store_uuid: &[u8]) {}
        fn store_of(&self, node: NodeId) -> Vec<u8> {
            if node == 2 { vec![2; 16] } else { Vec::new() }
        }
    }

    #[test]
    fn only_the_right_cluster_node_and_store_are_accepted() {
        let validator = HandshakeValidator::new(
            identity(1),
            Arc::new(OnlyTwo),
            Logger::root(slog::Discard, slog::o!()),
        );
        let good = identity(2).hello(1);
        assert_eq!(validator.check(Some(&good), &[]).ok(), Some(2));
        let refused = |change: fn(&mut PeerHello)| {
            let mut hello = good.clone();
            change(&mut hello);
            let status = validator.check(Some(&hello), &[]).expect_err("refused");
            assert_eq!(status.code(), RpcStatusCode::FAILED_PRECONDITION);
            status.message().to_owned()
        };
        assert!(refused(|hello| hello.set_cluster_id("red".to_owned())).contains("\"red\""));
        assert!(refused(|hello| hello.set_to_node(3)).contains("for node 3"));
        assert!(refused(|hello| hello.set_from_node(0)).contains("node 0"));
        assert!(
            refused(|hello| hello.set_store_uuid(vec![9; 16]))
                .contains("node 2 has a different store")
        );
        assert_eq!(validator.replaced.all(), [2]);
        assert!(
            refused(|hello| hello.set_to_store_uuid(vec![9; 16]))
                .contains("another data directory of node 1")
        );
        assert!(validator.check(None, &[]).is_err());
        assert_eq!(
            validator.check(Some(&good), &[]).ok(),
            Some(2),
            "the correct hello is still accepted"
        );
    }

    #[test]
    fn a_peer_that_cannot_run_the_cluster_version_is_refused() {
        let versions = PeerVersions::new(|| ());
        let validator = HandshakeValidator::new(
            identity(1),
            Arc::new(OnlyTwo),
            Logger::root(slog::Discard, slog::o!()),
        );
        let validator = validator.with_versions(Some(versions.clone()));
        let mut hello = identity(2).hello(1);
        hello.set_cluster_version(1);
        for (current, accepted) in [(0, true), (1, true), (2, false)] {
            versions.set_current(current);
            assert_eq!(
                validator.check(Some(&hello), &[]).is_ok(),
                accepted,
                "the state is at {current}"
            );
        }
        let why = validator.check(Some(&hello), &[]).expect_err("refused").message().to_owned();
        assert!(
            why.contains("it runs cluster version 1, this group is at 2; upgrade replica 2"),
            "{why}"
        );
        hello.set_cluster_version(3);
        assert!(validator.check(Some(&hello), &[]).is_ok(), "a newer version is accepted");
    }
}
