//! What every handler gets: the caller of this call, and the state that all calls share.

use std::sync::Arc;

use grpcio::{Deadline, RpcContext, RpcStatus};
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{AccessRole, CallerIdentity, Command, CommandProof, CommandReply, Lease};
use raftgrid_replica::ports::{CallError, Caller, ReadView};
use raftgrid_rpc::local_user::peer_address;
use raftgrid_rpc::relay::Relayed;
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_rpc::status::no_leader;
use slog::Logger;

use crate::access::permissions::confining_group;
use crate::access::state::Access;
use crate::config::ApiConfig;
use crate::etcd::state::EtcdState;
use crate::failure::Failure;
use crate::limits;
use crate::metrics::Metrics;
use crate::ports::Ports;
use crate::resources::batcher::Batcher;
use crate::resources::budget::Budget;
use crate::resources::connections::Connections;
use crate::resources::lighthouses::Lighthouses;
use crate::resources::log_files::LogStore;
use crate::resources::pool::{AsyncPool, Gate};
use crate::resources::resumable_uploads::ResumableUploads;
use crate::resources::stalls::StallWatch;

/// The metadata key in which a legacy client, or workerd's task API, sends the caller's task id.
const TASK_KEY: &str = "raftgrid-task";
/// The metadata key in which a worker without leases sends its node id.
const NODE_KEY: &str = "raftgrid-node";

/// The metadata key with which clients of etcd ask for an error if there is no leader.
const REQUIRE_LEADER_KEY: &str = "hasleader";

/// Begins the paths under which legacy clients and agents call the services of tasks and nodes.
const LEGACY_TASKS: &[u8] = b"/raftpb.";

/// The principal in the commands of a submitter without a token.
const ANONYMOUS_SUBMITTER: &str = "shared/anonymous";

/// The caller of one call.
#[derive(Clone, Default)]
pub(crate) struct Context {
    /// Has no role until access control has identified the caller.
    pub(crate) identity: Arc<CallerIdentity>,
    /// What the commands of this call say about `identity`.
    pub(crate) caller: Caller,
    /// Whether the client called another replica.
    pub(crate) forwarded: bool,
    /// From the metadata, or "".
    pub(crate) task_id: String,
    /// From the metadata, or the node that used this connection before, or "".
    pub(crate) node_id: String,
    /// The client's address, or "" for a forwarded call.
    pub(crate) connection: String,
    /// Whether the client called a method of the package `raftpb`.
    pub(crate) legacy: bool,
    /// Whether the call should fail if this replica knows no leader.
    pub(crate) requires_leader: bool,
    /// When the client gives up. `None`: a forwarded call.
    pub(crate) deadline: Option<Deadline>,
}

impl Context {
    pub(crate) fn from_rpc(core: &Core, ctx: &RpcContext<'_>) -> Self {
        let legacy = ctx.method().starts_with(LEGACY_TASKS);
        let deadline = Some(ctx.deadline());
        let connection = Relayed::from_rpc(ctx).map_or_else(|| ctx.peer(), |relayed| relayed.peer);
        let mut context = Self { connection, legacy, deadline, ..Self::default() };
        for (key, value) in ctx.request_headers().iter() {
            let field = match key {
                TASK_KEY => &mut context.task_id,
                NODE_KEY => &mut context.node_id,
                REQUIRE_LEADER_KEY => {
                    context.requires_leader = true;
                    continue;
                }
                _ => continue,
            };
            if value.len() <= ID_BYTES_MAX {
                *field = String::from_utf8_lossy(value).into_owned();
            }
        }
        if context.node_id.is_empty() {
            context.node_id = core.connections.node_id(&context.connection);
        }
        context
    }

    pub(crate) fn from_follower() -> Self {
        Self { forwarded: true, ..Self::default() }
    }

    pub(crate) fn with_identity(mut self, identity: CallerIdentity) -> Self {
        // Only an admin may claim to be any task or node.
        if identity.role != AccessRole::ROLE_ADMIN {
            self.task_id = identity.task_id.clone();
            self.node_id = identity.node_id.clone();
        }
        let proof = (!identity.token_id.is_empty()).then(|| {
            let lease = Lease {
                task_id: identity.task_id.clone(),
                epoch: identity.lease_epoch,
                ..Lease::default()
            };
            let lease = (identity.role == AccessRole::ROLE_TASK).then_some(lease).into();
            CommandProof { token_id: identity.token_id.clone(), lease, ..CommandProof::default() }
        });
        // The state machine trusts a command that has neither a principal nor a token.
        let is_anonymous =
            identity.principal.is_empty() && identity.role == AccessRole::ROLE_SUBMITTER;
        let principal =
            if is_anonymous { ANONYMOUS_SUBMITTER.to_owned() } else { identity.principal.clone() };
        let confined = confining_group(&identity).is_some();
        Self { caller: Caller { principal, proof, confined }, identity: Arc::new(identity), ..self }
    }

    /// Returns the only group that the caller sees, or `None` if it sees all.
    pub(crate) fn group(&self) -> Option<&str> {
        confining_group(&self.identity)
    }

    /// Returns the caller's group if that has only a share of each budget.
    pub(crate) fn limited_group(&self) -> Option<&str> {
        self.group().filter(|group| *group != raftgrid_proto::groups::SHARED)
    }

    /// Whether the caller sees the objects of this principal.
    pub(crate) fn sees(&self, principal: &str) -> bool {
        raftgrid_state_machine::views::is_in_group(principal, self.group())
    }

    /// Returns the client's IP address, or "" for a forwarded call.
    pub(crate) fn ip_address(&self) -> String {
        peer_address(&self.connection)
            .map(|address| address.ip().to_canonical().to_string())
            .unwrap_or_default()
    }
}

/// The state that all handlers share.
pub(crate) struct Core {
    pub(crate) ports: Arc<Ports>,
    pub(crate) access: Access,
    /// The id of this replica.
    pub(crate) node_id: u64,
    pub(crate) logger: Logger,
    pub(crate) logs: Arc<LogStore>,
    /// Runs everything that reads or writes bytes.
    pub(crate) data_pool: AsyncPool,
    /// Waits for forwarded calls.
    pub(crate) forward_pool: AsyncPool,
    /// Waits for forwarded heartbeats, which must not wait for other calls.
    pub(crate) heartbeat_pool: AsyncPool,
    /// Samples the metrics. A disk that hangs blocks `data_pool`, and `Stats` must report it.
    pub(crate) stats_pool: AsyncPool,
    pub(crate) uploads: Gate,
    pub(crate) resumable_uploads: Arc<ResumableUploads>,
    pub(crate) downloads: Gate,
    pub(crate) stalls: Arc<StallWatch>,
    pub(crate) log_calls: Gate,
    pub(crate) forwarding: Gate,
    pub(crate) watches: Gate,
    /// Separate from `watches`, so that leases don't expire when there are too many watches.
    pub(crate) keep_alives: Gate,
    /// Separate from `watches`, because these need no token.
    pub(crate) health_watches: Gate,
    pub(crate) reflections: Gate,
    pub(crate) sessions: Gate,
    pub(crate) session_bytes: Budget,
    pub(crate) proposals: Batcher<Command, CommandReply>,
    pub(crate) linearizable_reads: Batcher<(), ReadView>,
    pub(crate) connections: Connections,
    pub(crate) metrics: Metrics,
    pub(crate) etcd: EtcdState,
    pub(crate) lighthouses: Lighthouses,
    pub(crate) secrets_key: Option<SecretsKey>,
}

impl Core {
    pub(crate) fn new(ports: Arc<Ports>, config: ApiConfig, logs: LogStore) -> Self {
        let etcd = EtcdState::new(&config);
        let ApiConfig { access, node_id, logger, metrics, stall_timeout, secrets_key, .. } = config;
        Self {
            ports,
            access: Access::new(access, &metrics),
            node_id,
            stalls: Arc::new(StallWatch::new(stall_timeout, &logger)),
            resumable_uploads: ResumableUploads::start(limits::RESUME_TIMEOUT, &logger),
            logger,
            logs: Arc::new(logs),
            data_pool: AsyncPool::new("data", limits::DATA_THREADS, limits::DATA_QUEUE_MAX),
            forward_pool: AsyncPool::new("forward", limits::FORWARD_THREADS, limits::FORWARDS_MAX),
            heartbeat_pool: AsyncPool::new(
                "heartbeat",
                limits::HEARTBEAT_THREADS,
                limits::HEARTBEATS_FORWARDED_MAX,
            ),
            stats_pool: AsyncPool::new("stats", 1, limits::STATS_WAITING_MAX),
            uploads: Gate::new("uploads", limits::UPLOADS_MAX),
            downloads: Gate::new("downloads", limits::DOWNLOADS_MAX),
            log_calls: Gate::new("log calls", limits::LOG_CALLS_MAX),
            forwarding: Gate::new("forwarded calls", limits::FORWARDS_MAX),
            watches: Gate::new("watches", limits::WATCHES_MAX),
            keep_alives: Gate::new("streams that renew leases", limits::KEEP_ALIVES_MAX),
            health_watches: Gate::new("watches of the health", limits::WATCHES_MAX),
            reflections: Gate::new(
                "streams of the reflection service",
                limits::REFLECTION_STREAMS_MAX,
            ),
            sessions: Gate::new("sessions", limits::SESSIONS_MAX),
            proposals: Batcher::new(limits::PROPOSAL_BYTES_MAX, CallError::Unknown),
            // A read has no effect, so clients may repeat it.
            linearizable_reads: Batcher::new(
                usize::MAX,
                CallError::Unavailable("the read was interrupted".to_owned()),
            ),
            session_bytes: Budget::new("bytes in sessions", limits::SESSIONS_BYTES_MAX),
            connections: Connections::default(),
            metrics: Metrics::new(&metrics),
            etcd,
            lighthouses: Lighthouses::new(),
            secrets_key,
        }
    }

    /// Updates the gauges of open streams.
    pub(crate) fn sample(&self) {
        self.metrics.open(&[
            ("upload", self.uploads.count()),
            ("download", self.downloads.count()),
            ("log", self.log_calls.count()),
            ("watch", self.watches.count()),
            ("keep_alive", self.keep_alives.count()),
            ("session", self.sessions.count()),
            ("forwarded", self.forwarding.count()),
        ]);
    }

    /// Returns the status that a client gets. If the leader must serve the call, the status names
    /// the leader's address.
    pub(crate) fn status_of(&self, failure: Failure) -> RpcStatus {
        let why = match failure {
            Failure::Status(status) => return status,
            Failure::Unavailable(why) => why,
            Failure::NotLeader { .. } => "the leader is changing; try again".to_owned(),
        };
        no_leader(self.ports.cluster.leader().get_address(), why)
    }
}
