//! Assembles a replica from its parts. `Replica::start` runs the parts on threads; `SteppedReplica`
//! runs them step by step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use raftgrid_fragments::FragmentStore;
use raftgrid_fragments::medium::Medium;
use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Observer, PeerVersions, RaftHandle, Role, Status};
use raftgrid_state_machine::limits::{REQUEST_AGE_MS_MAX, REQUEST_AGE_MS_MIN};
use raftgrid_state_machine::views;
use raftgrid_store::{Booted, Disk, RaftLog};
use slog::Logger;

use crate::artifacts::checkpoints::Checkpoints;
use crate::artifacts::corrupt::CorruptFiles;
use crate::artifacts::decode_locks::DecodeLocks;
use crate::artifacts::gc::{ArtifactGc, GcLoop};
use crate::artifacts::rereplicate::Rereplication;
use crate::artifacts::scrubber::Scrubber;
use crate::artifacts::store::Artifacts;
use crate::artifacts::unresponsive::UnresponsivePeers;
use crate::leader::backoff::TaskBackoffs;
use crate::leader::control_loop::{ControlLoop, LeaderContext};
use crate::leader::inbox::{LeaderInbox, inbox};
use crate::leader::shard_polls::ShardPolls;
use crate::leader::task_polls::TaskPolls;
use crate::limits::{
    AGGREGATE_THREADS, FORWARD_THREADS, MEMBER_CHANGE_THREADS, MEMBER_CHANGES_WAITING_MAX,
    POOL_WAITING_MAX, SNAPSHOTS_WAITING_MAX, UPLOAD_THREADS,
};
use crate::log::change_feed::ChangeFeed;
use crate::log::cluster_time::ClusterTime;
use crate::log::disk_monitor::{BudgetReporter, DiskMonitor};
use crate::log::disk_space::DiskSpace;
use crate::log::proposals::Proposals;
use crate::log::reads::{FollowerReads, Reads};
use crate::log::staleness::Staleness;
use crate::log::state_machine::{TableStateMachine, TableViews};
use crate::log::views::{Views, end_of_entry};
use crate::log::waits::Waits;
use crate::metrics::Metrics;
use crate::pool::Executor;
use crate::ports::{Peers, SliceClient};
use crate::server::backup;
use crate::server::membership::Membership;
use crate::server::replica::{Replica, ReplicaConfig, StartError};
use crate::server::row_counts::RowCounts;
use crate::timer::Timer;
use crate::training::aggregate::RoundAggregator;
use crate::training::large_rounds::LargeRounds;
use crate::training::models::Models;
use crate::training::small_rounds::SmallRounds;
use crate::training::uploads::Uploads;

/// What a replica needs from its surroundings.
pub(crate) struct Environment {
    pub peers: Arc<dyn Peers>,
    pub workers: Arc<dyn SliceClient>,
    pub clock: Arc<dyn Clock>,
    /// The file system for fragments.
    pub medium: Arc<dyn Medium>,
    pub logger: Logger,
}

/// A replica and the parts that must run for it.
pub(crate) struct Assembly<R> {
    pub replica: Arc<Replica>,
    /// Runs the Raft group.
    pub runner: R,
    pub leader: ControlLoop,
    pub gc: GcLoop,
    pub scrubber: Scrubber,
    pub disk_monitor: DiskMonitor,
}

/// Wakes the control loop and the polls when the role or the leader changes. Records contact with
/// the leader.
pub(crate) struct StatusObserver {
    leader: LeaderInbox,
    change_feed: ChangeFeed,
    staleness: Staleness,
    clock: Arc<dyn Clock>,
    leads: Arc<AtomicBool>,
}

impl Observer for StatusObserver {
    fn changed(&mut self, status: &Status) {
        let leads = status.role == Role::Leader;
        if self.leads.swap(leads, Ordering::SeqCst) && !leads {
            TaskPolls::end_all(&self.change_feed);
        }
        self.leader.wake();
    }

    fn contact(&mut self, ago_ms: u64) {
        self.staleness.record_contact(self.clock.boottime_ms(), ago_ms);
    }
}

/// The running Raft group.
type StartedGroup<R> = Result<(RaftHandle, R), raftgrid_raft_driver::StartError>;

/// Assembles a replica. `start` starts the Raft group, and `executor` creates the pools.
pub(crate) fn assemble<D: Disk, R>(
    config: ReplicaConfig,
    booted: Booted<D>,
    environment: Environment,
    executor: &mut Executor,
    start: impl FnOnce(
        raftgrid_raft_driver::Config,
        RaftLog<D>,
        TableStateMachine<D>,
        StatusObserver,
    ) -> StartedGroup<R>,
) -> Result<Assembly<R>, StartError> {
    let Environment { peers, workers, clock, medium, logger } = environment;
    let node = config.driver.node;
    let files = FragmentStore::open_on(medium, &config.artifacts_dir)?;
    let timer = Timer::new(clock.clone());
    let open_snapshot = backup::snapshot_opener(booted.snapshots);
    let tables = booted.tables;
    let change_feed = ChangeFeed::new(end_of_entry(tables.applied().0), timer.clone());
    let disk_space = DiskSpace::default();
    // The state machine starts before `Proposals`, which needs the running group.
    let late_proposals = Arc::new(Mutex::new(None));
    let reader = tables.reader();
    // Read the time before anything is proposed. A cluster that has a time must not take it from
    // the wall clock.
    let (cluster_time_ms, cluster_version) = views::meta(&reader.view())
        .map_or((0, 1), |meta| (meta.cluster_time_ms, meta.cluster_version));
    if cluster_version > config.cluster_version_max {
        return Err(StartError::TooNew {
            found: cluster_version,
            newest: config.cluster_version_max,
        });
    }
    let snapshots = executor.pool("snapshot", 1, SNAPSHOTS_WAITING_MAX);
    let (leader, queue) = inbox(timer.clone());
    let inbox = leader.clone();
    let versions = PeerVersions::new(move || inbox.wake());
    versions.set_current(cluster_version);
    let machine = TableStateMachine::new(
        tables,
        change_feed.clone(),
        clock.clone(),
        snapshots,
        late_proposals.clone(),
        versions.clone(),
        logger.clone(),
    );
    let metrics = Metrics::new(&config.driver.metrics);
    let lease_ms = config.driver.lease_ms;
    let offline_ms =
        if cluster_time_ms == 0 { 0 } else { clock.wall_ms().saturating_sub(cluster_time_ms) };
    let staleness = Staleness::new(clock.boottime_ms(), offline_ms);
    let leads = Arc::new(AtomicBool::new(false));
    let observer = StatusObserver {
        leader: leader.clone(),
        change_feed: change_feed.clone(),
        staleness: staleness.clone(),
        clock: clock.clone(),
        leads: leads.clone(),
    };
    let (handle, runner) = start(config.driver, booted.log, machine, observer)?;
    let raft = handle.clone();
    change_feed.on_demand(Box::new(move |has_readers| raft.set_has_readers(has_readers)));
    let proposals = Arc::new(Proposals {
        versions: versions.clone(),
        handle: handle.clone(),
        peers: peers.clone(),
        clock: clock.clone(),
        cluster_time: Mutex::new(ClusterTime::new(cluster_time_ms, clock.monotonic_ms())),
        request_age_ms: config.control.retention_ms.clamp(REQUEST_AGE_MS_MIN, REQUEST_AGE_MS_MAX),
        disk_space: disk_space.clone(),
        metrics: Arc::new(metrics.clone()),
        pool: executor.pool("forward", FORWARD_THREADS, POOL_WAITING_MAX),
    });
    *late_proposals.lock() = Some(proposals.clone());
    let views: Arc<dyn Views> =
        Arc::new(TableViews { tables: reader.clone(), logger: logger.clone() });
    let artifacts = Arc::new(Artifacts {
        node,
        files: files.clone(),
        peers: peers.clone(),
        handle: handle.clone(),
        views: views.clone(),
        proposals: proposals.clone(),
        clock: clock.clone(),
        unresponsive: UnresponsivePeers::default(),
        corrupt: CorruptFiles::default(),
        decode_locks: DecodeLocks::default(),
        rereplication_lock: Mutex::default(),
        settings: config.artifacts,
        logger: logger.clone(),
    });
    let models = Arc::new(Models::new(artifacts.clone()));
    let mut pool = |name| executor.blocking_pool(name, AGGREGATE_THREADS, POOL_WAITING_MAX);
    let aggregate_pools = (pool("aggregate"), pool("updates"));
    let aggregator = Arc::new(RoundAggregator::new(
        artifacts.clone(),
        models.clone(),
        workers.clone(),
        aggregate_pools,
        timer.clone(),
        logger.clone(),
    ));
    let backoff = TaskBackoffs::new(config.control.clone(), views.clone());
    // A new leader is woken by `StatusObserver`.
    change_feed.subscribe(leader.clone().subscriber(leads));
    let control_loop = ControlLoop::new(
        LeaderContext {
            config: config.control,
            members: config.members.clone(),
            handle: handle.clone(),
            views: views.clone(),
            change_feed: change_feed.clone(),
            proposals: proposals.clone(),
            aggregator: aggregator.clone(),
            checkpoints: Checkpoints {
                artifacts: artifacts.clone(),
                pool: executor.blocking_pool("checkpoint", 1, POOL_WAITING_MAX),
            },
            clock: clock.clone(),
            versions: versions.clone(),
            cluster_version_max: config.cluster_version_max,
            logger: logger.clone(),
        },
        leader.clone(),
        queue,
    );
    leader.wake();
    let cache = files.cache().clone();
    let gc = GcLoop::new(ArtifactGc {
        files,
        change_feed: change_feed.clone(),
        views: views.clone(),
        logger: logger.clone(),
    });
    let task_polls =
        Arc::new(TaskPolls::new(views.clone(), change_feed.clone(), handle.clone(), clock.clone()));
    let shard_polls = Arc::new(ShardPolls {
        views: views.clone(),
        change_feed: change_feed.clone(),
        proposals: proposals.clone(),
        clock: clock.clone(),
        models: models.clone(),
    });
    let upload_pool = executor.blocking_pool("uploads", UPLOAD_THREADS, POOL_WAITING_MAX);
    let small_rounds = SmallRounds::new(
        views.clone(),
        proposals.clone(),
        aggregator.clone(),
        Box::new(leader.clone()),
        timer.clone(),
        upload_pool.clone(),
    );
    let uploads = Uploads {
        space_refusals: Arc::default(),
        artifacts: artifacts.clone(),
        models: models.clone(),
        proposals: proposals.clone(),
        small_rounds: Arc::new(small_rounds),
        large_rounds: Arc::new(LargeRounds::new(views.clone(), aggregator.clone())),
        workers,
        waits: Waits { change_feed: change_feed.clone(), pool: upload_pool, clock: clock.clone() },
    };
    let membership = Arc::new(Membership {
        node,
        handle: handle.clone(),
        rereplication: Rereplication { artifacts: artifacts.clone(), logger: logger.clone() },
        pool: executor.blocking_pool("members", MEMBER_CHANGE_THREADS, MEMBER_CHANGES_WAITING_MAX),
        removal_lock: Mutex::default(),
        running: Mutex::default(),
        logger: logger.clone(),
    });
    let scrubber = Scrubber::new(
        Rereplication { artifacts: artifacts.clone(), logger: logger.clone() },
        clock.clone(),
    );
    let budget_reporter = BudgetReporter {
        node,
        bytes_max: config.artifacts.bytes_max,
        views: views.clone(),
        proposals: proposals.clone(),
        checks_until_retry: 0,
    };
    let disk_monitor = DiskMonitor {
        disk_space,
        gauge: config.disk_gauge,
        handle: handle.clone(),
        cache,
        checks_until_transfer: 0,
        budget_reporter,
        logger,
    };
    let reads = Arc::new(Reads {
        node,
        handle: Arc::new(handle.clone()),
        peers,
        views: views.clone(),
        change_feed: change_feed.clone(),
        clock,
        staleness,
        lease_ms,
        lease: Mutex::new(None),
        is_renewing: AtomicBool::new(false),
        follower_reads: Mutex::new(FollowerReads::default()),
        metrics,
    });
    let replica = Arc::new(Replica {
        node,
        client_address: config.client_address,
        handle,
        proposals,
        backoff,
        views,
        change_feed,
        task_polls,
        shard_polls,
        artifacts,
        models,
        aggregator,
        membership,
        bootstrap_members: config.members,
        uploads,
        leader,
        reads,
        row_counts: RowCounts::default(),
        last_turn: Mutex::default(),
        timer,
        versions,
        cluster_version_max: config.cluster_version_max,
        flushed: Box::new(move || reader.flushed().unwrap_or(0)),
        open_snapshot,
        running: Mutex::new(None),
    });
    Ok(Assembly { replica, runner, leader: control_loop, gc, scrubber, disk_monitor })
}
