//! The state that all calls share.

use std::sync::Arc;

use grpcio::RpcStatus;
use raftgrid_proto::v1::{Command, CommandReply};
use raftgrid_replica::ports::{CallError, ReadView};
use raftgrid_rpc::secrets_key::SecretsKey;
use raftgrid_rpc::status::no_leader;
use slog::Logger;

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
use crate::resources::pool::{AsyncPool, Gate};
use crate::resources::resumable_uploads::ResumableUploads;
use crate::resources::stalls::StallWatch;

/// The state that all handlers share.
pub(crate) struct Core {
    pub(crate) ports: Arc<Ports>,
    pub(crate) access: Access,
    /// The id of this replica.
    pub(crate) node_id: u64,
    pub(crate) logger: Logger,
    /// Runs everything that reads or writes bytes.
    pub(crate) data_pool: AsyncPool,
    /// Waits for forwarded calls.
    pub(crate) forward_pool: AsyncPool,
    /// Waits for forwarded heartbeats, which must not wait for other calls.
    pub(crate) heartbeat_pool: AsyncPool,
    /// Samples the metrics. A disk that hangs blocks `data_pool`, and `Stats` must report it.
    pub(crate) stats_pool: AsyncPool,
    pub(crate) uploads: Gate,
    pub(crate) fragment_uploads: Gate,
    pub(crate) resumable_uploads: Arc<ResumableUploads>,
    pub(crate) downloads: Gate,
    pub(crate) stalls: Arc<StallWatch>,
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
    pub(crate) fn new(ports: Arc<Ports>, config: ApiConfig) -> Self {
        let etcd = EtcdState::new(&config);
        let ApiConfig { access, node_id, logger, metrics, stall_timeout, secrets_key, .. } = config;
        Self {
            ports,
            access: Access::new(access, &metrics),
            node_id,
            stalls: Arc::new(StallWatch::new(stall_timeout, &logger)),
            resumable_uploads: ResumableUploads::start(limits::RESUME_TIMEOUT, &logger),
            logger,
            data_pool: AsyncPool::new("data", limits::DATA_THREADS, limits::DATA_QUEUE_MAX),
            forward_pool: AsyncPool::new("forward", limits::FORWARD_THREADS, limits::FORWARDS_MAX),
            heartbeat_pool: AsyncPool::new(
                "heartbeat",
                limits::HEARTBEAT_THREADS,
                limits::HEARTBEATS_FORWARDED_MAX,
            ),
            stats_pool: AsyncPool::new("stats", 1, limits::STATS_WAITING_MAX),
            uploads: Gate::new("uploads", limits::UPLOADS_MAX),
            fragment_uploads: Gate::new("uploads of fragments", limits::FRAGMENT_UPLOADS_MAX),
            downloads: Gate::new("downloads", limits::DOWNLOADS_MAX),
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
            ("upload", self.uploads.count() + self.fragment_uploads.count()),
            ("download", self.downloads.count()),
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
