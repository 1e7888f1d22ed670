//! Assembles a replica from its parts. `Replica::start` runs the parts on threads; `SteppedReplica`
//! runs them step by step.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::Receiver;
use parking_lot::Mutex;
use raftgrid_fragments::FragmentStore;
use raftgrid_fragments::medium::Medium;
use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Observer, PeerVersions, RaftHandle, Role, Status};
use raftgrid_state_machine::limits::{REQUEST_AGE_MS_MAX, REQUEST_AGE_MS_MIN};
use raftgrid_state_machine::views;
use raftgrid_store::{Booted, Disk, RaftLog, StateTables};
use slog::Logger;

use crate::artifacts::corrupt::CorruptFiles;
use crate::artifacts::decode_locks::DecodeLocks;
use crate::artifacts::gc::{ArtifactGc, GcLoop};
use crate::artifacts::rereplicate::Rereplication;
use crate::artifacts::scrubber::Scrubber;
use crate::artifacts::store::Artifacts;
use crate::artifacts::unresponsive::UnresponsivePeers;
use crate::leader::backoff::TaskBackoffs;
use crate::leader::control_loop::{ControlLoop, LeaderContext};
use crate::leader::inbox::{Event, LeaderInbox, inbox};
use crate::leader::shard_polls::ShardPolls;
use crate::leader::task_polls::TaskPolls;
use crate::limits::{
    AGGREGATE_THREADS, CHECKPOINT_THREADS, FORWARD_THREADS, MEMBER_CHANGE_THREADS,
    MEMBER_CHANGES_WAITING_MAX, POOL_WAITING_MAX, SLICED_SUMS_MAX, SNAPSHOTS_WAITING_MAX,
    UPLOAD_THREADS,
};
use crate::log::change_feed::ChangeFeed;
use crate::log::cluster_time::ClusterTime;
use crate::log::disk_monitor::{BudgetReporter, DiskGauge, DiskMonitor};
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
use crate::training::aggregate::{RoundAggregator, SumPools};
use crate::training::archiver::Archiver;
use crate::training::checkpoints::Checkpoints;
use crate::training::models::Models;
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
///
/// The simulator depends on the order in which the pools are created.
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
    let medium = environment.medium.clone();
    let files = FragmentStore::open_on(medium, &config.artifacts_dir)?;
    let open_snapshot = backup::snapshot_opener(booted.snapshots);
    let reader = booted.tables.reader();
    let (parts, queue) = Parts::new(&config, &booted.tables, environment)?;
    let (proposals, runner) =
        parts.start_group(&config, booted.tables, executor, |machine, observer| {
            start(config.driver.clone(), booted.log, machine, observer)
        })?;
    let artifacts = parts.artifacts(&config, files, &proposals);
    let models = Arc::new(Models::new(artifacts.clone()));
    let aggregator = parts.aggregator(&artifacts, &models, executor);
    let leader = parts.control_loop(&config, &artifacts, &aggregator, queue, executor);
    let gc = parts.gc(&artifacts);
    let uploads = parts.uploads(&artifacts, &models, executor);
    let membership = membership(&artifacts, executor);
    let scrubber = Scrubber::new(rereplication(&artifacts), parts.clock.clone());
    let disk_monitor = disk_monitor(&artifacts, config.disk_gauge);
    let replica = Arc::new(Replica {
        node: config.driver.node,
        client_address: config.client_address,
        handle: proposals.handle.clone(),
        backoff: TaskBackoffs::new(config.control, parts.views.clone()),
        task_polls: parts.task_polls(&proposals.handle),
        shard_polls: parts.shard_polls(&proposals),
        reads: parts.reads(&config.driver, &proposals.handle),
        proposals,
        views: parts.views,
        change_feed: parts.change_feed,
        artifacts,
        models,
        aggregator,
        membership,
        bootstrap_members: config.members,
        uploads,
        leader: parts.leader,
        row_counts: RowCounts::default(),
        last_turn: Mutex::default(),
        timer: parts.timer,
        versions: parts.versions,
        cluster_version_max: config.cluster_version_max,
        flushed: Box::new(move || reader.flushed().unwrap_or(0)),
        open_snapshot,
        running: Mutex::new(None),
    });
    Ok(Assembly { replica, runner, leader, gc, scrubber, disk_monitor })
}

/// The parts that exist before the Raft group runs. Each method builds a further part from them.
struct Parts {
    peers: Arc<dyn Peers>,
    workers: Arc<dyn SliceClient>,
    clock: Arc<dyn Clock>,
    logger: Logger,
    timer: Timer,
    views: Arc<dyn Views>,
    change_feed: ChangeFeed,
    leader: LeaderInbox,
    leads: Arc<AtomicBool>,
    versions: PeerVersions,
    staleness: Staleness,
    metrics: Metrics,
    /// The time in the tables at the start; 0 in a new cluster.
    cluster_time_ms: u64,
}

impl Parts {
    /// Also returns the events for the control loop.
    fn new<D: Disk>(
        config: &ReplicaConfig,
        tables: &StateTables<D>,
        environment: Environment,
    ) -> Result<(Self, Receiver<Event>), StartError> {
        let Environment { peers, workers, clock, logger, .. } = environment;
        let timer = Timer::new(clock.clone());
        let change_feed = ChangeFeed::new(end_of_entry(tables.applied().0), timer.clone());
        let reader = tables.reader();
        // Read the time before anything is proposed. A cluster that has a time must not take it
        // from the wall clock.
        let (cluster_time_ms, cluster_version) = views::meta(&reader.view())
            .map_or((0, 1), |meta| (meta.cluster_time_ms, meta.cluster_version));
        if cluster_version > config.cluster_version_max {
            return Err(StartError::TooNew {
                found: cluster_version,
                newest: config.cluster_version_max,
            });
        }
        let (leader, queue) = inbox(timer.clone());
        let inbox = leader.clone();
        let versions = PeerVersions::new(move || inbox.wake());
        versions.set_current(cluster_version);
        let offline_ms =
            if cluster_time_ms == 0 { 0 } else { clock.wall_ms().saturating_sub(cluster_time_ms) };
        let staleness = Staleness::new(clock.boottime_ms(), offline_ms);
        let parts = Self {
            views: Arc::new(TableViews { tables: reader, logger: logger.clone() }),
            leads: Arc::new(AtomicBool::new(false)),
            metrics: Metrics::new(&config.driver.metrics),
            peers,
            workers,
            clock,
            logger,
            timer,
            change_feed,
            leader,
            versions,
            staleness,
            cluster_time_ms,
        };
        Ok((parts, queue))
    }

    fn start_group<D: Disk, R>(
        &self,
        config: &ReplicaConfig,
        tables: StateTables<D>,
        executor: &mut Executor,
        start: impl FnOnce(TableStateMachine<D>, StatusObserver) -> StartedGroup<R>,
    ) -> Result<(Arc<Proposals>, R), StartError> {
        // The state machine starts before `Proposals`, which needs the running group.
        let late_proposals = Arc::new(Mutex::new(None));
        let snapshots = executor.pool("snapshot", 1, SNAPSHOTS_WAITING_MAX);
        let machine = TableStateMachine::new(
            tables,
            self.change_feed.clone(),
            self.clock.clone(),
            snapshots,
            late_proposals.clone(),
            self.versions.clone(),
            self.logger.clone(),
        );
        let observer = StatusObserver {
            leader: self.leader.clone(),
            change_feed: self.change_feed.clone(),
            staleness: self.staleness.clone(),
            clock: self.clock.clone(),
            leads: self.leads.clone(),
        };
        let (handle, runner) = start(machine, observer)?;
        let raft = handle.clone();
        self.change_feed.on_demand(Box::new(move |has_readers| raft.set_has_readers(has_readers)));
        let proposals = Arc::new(Proposals {
            versions: self.versions.clone(),
            handle,
            peers: self.peers.clone(),
            clock: self.clock.clone(),
            cluster_time: Mutex::new(ClusterTime::new(
                self.cluster_time_ms,
                self.clock.monotonic_ms(),
            )),
            request_age_ms: config
                .control
                .retention_ms
                .clamp(REQUEST_AGE_MS_MIN, REQUEST_AGE_MS_MAX),
            disk_space: DiskSpace::default(),
            metrics: Arc::new(self.metrics.clone()),
            pool: executor.pool("forward", FORWARD_THREADS, POOL_WAITING_MAX),
        });
        *late_proposals.lock() = Some(proposals.clone());
        Ok((proposals, runner))
    }

    fn artifacts(
        &self,
        config: &ReplicaConfig,
        files: FragmentStore,
        proposals: &Arc<Proposals>,
    ) -> Arc<Artifacts> {
        Arc::new(Artifacts {
            node: config.driver.node,
            files,
            peers: self.peers.clone(),
            handle: proposals.handle.clone(),
            views: self.views.clone(),
            proposals: proposals.clone(),
            clock: self.clock.clone(),
            unresponsive: UnresponsivePeers::default(),
            corrupt: CorruptFiles::default(),
            decode_locks: DecodeLocks::default(),
            rereplication_lock: Mutex::default(),
            settings: config.artifacts,
            logger: self.logger.clone(),
        })
    }

    fn aggregator(
        &self,
        artifacts: &Arc<Artifacts>,
        models: &Arc<Models>,
        executor: &mut Executor,
    ) -> Arc<RoundAggregator> {
        let mut pool = |name, threads| executor.blocking_pool(name, threads, POOL_WAITING_MAX);
        let aggregate_pools = SumPools {
            stored: pool("aggregate", AGGREGATE_THREADS),
            updates: pool("updates", AGGREGATE_THREADS),
            sliced: pool("sliced", SLICED_SUMS_MAX),
        };
        let checkpoints =
            Checkpoints::new(artifacts.clone(), pool("checkpoint", CHECKPOINT_THREADS));
        Arc::new(RoundAggregator::new(
            artifacts.clone(),
            models.clone(),
            self.workers.clone(),
            aggregate_pools,
            checkpoints,
            self.logger.clone(),
        ))
    }

    fn control_loop(
        &self,
        config: &ReplicaConfig,
        artifacts: &Arc<Artifacts>,
        aggregator: &Arc<RoundAggregator>,
        queue: Receiver<Event>,
        executor: &mut Executor,
    ) -> ControlLoop {
        // A new leader is woken by `StatusObserver`.
        self.change_feed.subscribe(self.leader.clone().subscriber(self.leads.clone()));
        let context = LeaderContext {
            config: config.control.clone(),
            members: config.members.clone(),
            handle: artifacts.handle.clone(),
            views: self.views.clone(),
            change_feed: self.change_feed.clone(),
            proposals: artifacts.proposals.clone(),
            aggregator: aggregator.clone(),
            archiver: Archiver {
                artifacts: artifacts.clone(),
                pool: executor.blocking_pool("archive", 1, POOL_WAITING_MAX),
            },
            clock: self.clock.clone(),
            versions: self.versions.clone(),
            cluster_version_max: config.cluster_version_max,
            logger: self.logger.clone(),
        };
        self.leader.wake();
        ControlLoop::new(context, self.leader.clone(), queue)
    }

    fn gc(&self, artifacts: &Artifacts) -> GcLoop {
        GcLoop::new(ArtifactGc {
            files: artifacts.files.clone(),
            change_feed: self.change_feed.clone(),
            views: self.views.clone(),
            logger: self.logger.clone(),
        })
    }

    fn task_polls(&self, handle: &RaftHandle) -> Arc<TaskPolls> {
        Arc::new(TaskPolls::new(
            self.views.clone(),
            self.change_feed.clone(),
            handle.clone(),
            self.clock.clone(),
        ))
    }

    fn shard_polls(&self, proposals: &Arc<Proposals>) -> Arc<ShardPolls> {
        Arc::new(ShardPolls {
            views: self.views.clone(),
            change_feed: self.change_feed.clone(),
            proposals: proposals.clone(),
            clock: self.clock.clone(),
        })
    }

    fn uploads(
        &self,
        artifacts: &Arc<Artifacts>,
        models: &Arc<Models>,
        executor: &mut Executor,
    ) -> Uploads {
        let proposals = &artifacts.proposals;
        let upload_pool = executor.blocking_pool("uploads", UPLOAD_THREADS, POOL_WAITING_MAX);
        Uploads {
            timer: self.timer.clone(),
            space_refusals: Arc::default(),
            artifacts: artifacts.clone(),
            models: models.clone(),
            proposals: proposals.clone(),
            workers: self.workers.clone(),
            waits: Waits {
                change_feed: self.change_feed.clone(),
                pool: upload_pool,
                clock: self.clock.clone(),
            },
        }
    }

    fn reads(&self, config: &raftgrid_raft_driver::Config, handle: &RaftHandle) -> Arc<Reads> {
        Arc::new(Reads {
            node: config.node,
            handle: Arc::new(handle.clone()),
            peers: self.peers.clone(),
            views: self.views.clone(),
            change_feed: self.change_feed.clone(),
            clock: self.clock.clone(),
            staleness: self.staleness.clone(),
            lease_ms: config.lease_ms,
            lease: Mutex::new(None),
            is_renewing: AtomicBool::new(false),
            follower_reads: Mutex::new(FollowerReads::default()),
            metrics: self.metrics.clone(),
        })
    }
}

fn rereplication(artifacts: &Arc<Artifacts>) -> Rereplication {
    Rereplication { artifacts: artifacts.clone(), logger: artifacts.logger.clone() }
}

fn membership(artifacts: &Arc<Artifacts>, executor: &mut Executor) -> Arc<Membership> {
    Arc::new(Membership {
        node: artifacts.node,
        handle: artifacts.handle.clone(),
        rereplication: rereplication(artifacts),
        pool: executor.blocking_pool("members", MEMBER_CHANGE_THREADS, MEMBER_CHANGES_WAITING_MAX),
        removal_lock: Mutex::default(),
        running: Mutex::default(),
        logger: artifacts.logger.clone(),
    })
}

fn disk_monitor(artifacts: &Artifacts, gauge: DiskGauge) -> DiskMonitor {
    let budget_reporter = BudgetReporter {
        node: artifacts.node,
        bytes_max: artifacts.settings.bytes_max,
        views: artifacts.views.clone(),
        proposals: artifacts.proposals.clone(),
        checks_until_retry: 0,
    };
    DiskMonitor {
        disk_space: artifacts.proposals.disk_space.clone(),
        gauge,
        handle: artifacts.handle.clone(),
        cache: artifacts.files.cache().clone(),
        checks_until_transfer: 0,
        budget_reporter,
        logger: artifacts.logger.clone(),
    }
}
