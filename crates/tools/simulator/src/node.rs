//! The simulated machine of a replica. Its disk and clocks outlive the replica's process.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_base::BoxError;
use raftgrid_proto::v1::MemberRow;
use raftgrid_raft_driver::{LogStore, Message};
use raftgrid_replica::ArtifactSettings;
use raftgrid_replica::ports::{CallError, Callback};
use raftgrid_replica::{RecentEvents, ReplicaConfig, SteppedReplica};
use raftgrid_store::{BootMode, LogReaderImpl, PeerStores, SnapshotStore, Store};
use slog::Logger;

use crate::calls::{Answers, address_of};
use crate::check::log::ObservedLog;
use crate::clock::SimClock;
use crate::disk::{Damage, SimDisk};
use crate::jobs::Jobs;
use crate::plan::RunSpec;
use crate::ports::{Outbox, PeerCall, PeerResponse, SimPeers, SimTransport};
use crate::rng::Rng;

/// The replica's data directory.
pub const DATA: &str = "/data";
/// The directory of the artifact fragments.
pub const BLOBS: &str = "/blobs";

/// The answer to another replica's call: the caller's id and generation, the number of the call,
/// and the result.
pub type PeerReply = (u64, u64, u64, Result<PeerResponse, CallError>);

/// Number of a process's threads. Each of them can stall separately.
pub const THREADS: usize = 6;

/// The turns that are already enqueued. Each kind of turn is enqueued at most once.
#[derive(Debug, Default)]
pub struct PendingTurns {
    pub raft: bool,
    pub apply: bool,
    /// The begin or the end of an fsync.
    pub sync: bool,
    /// The leader's controllers.
    pub leader: bool,
    pub pool: bool,
    pub gc: bool,
    /// When the timer runs next, in microseconds.
    pub timer_us: Option<u64>,
    /// When the leader's controllers run next without a new event, in microseconds.
    pub leader_us: Option<u64>,
}

/// The running process of a replica.
pub struct LiveProcess {
    /// Blocking jobs. This is the first field because the jobs must be dropped before what they
    /// use.
    pub jobs: Jobs,
    /// The replica, run step by step instead of by its own threads.
    pub stepped: SteppedReplica,
    /// Raft messages that the network hasn't collected yet.
    pub messages: Outbox<Message>,
    /// Calls to other replicas that the network hasn't collected yet.
    pub peer_calls: Outbox<PeerCall>,
    /// Callbacks of the calls to other replicas that have no answer yet, by call number.
    pub pending_calls: BTreeMap<u64, Callback<PeerResponse>>,
    /// Number of calls that it made to other replicas.
    pub peer_calls_sent: u64,
    /// Answers to other replicas' calls that the network hasn't collected yet.
    pub peer_replies: Outbox<PeerReply>,
    /// Answers to clients and workers that the network hasn't collected yet.
    pub answers: Answers,
    /// Shared by its watches of keys.
    pub recent_events: Arc<RecentEvents>,
    pub snapshot_store: SnapshotStore<SimDisk>,
    /// Which store each peer uses.
    pub peer_stores: PeerStores<SimDisk>,
    /// The id of its own store.
    pub store_uuid: [u8; 16],
    /// Reads the Raft log for the checkers.
    pub log: LogReaderImpl<SimDisk>,
    /// The Raft log as the checkers saw it last.
    pub observed_log: ObservedLog,
    pub pending: PendingTurns,
    /// What was checked last: term, role, leader, commit, first index, last index, term of the last
    /// entry.
    pub last_status: [u64; 7],
    /// Its machine loses power around the end of the next fsync.
    pub doomed: bool,
    /// The state tables may have changed since they were checked last.
    pub tables_changed: bool,
}

/// A replica's machine.
pub struct ReplicaMachine {
    /// Id of the replica.
    pub id: u64,
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    pub mode: BootMode,
    /// The running process. `None`: the replica is down.
    pub live: Option<LiveProcess>,
    /// Number of the current process. Each start increments it.
    pub generation: u64,
    /// The whole process is paused until then.
    pub paused_until_us: u64,
    /// Each thread is stalled until then.
    pub stalled_until_us: [u64; THREADS],
    /// A fault corrupted its data, so it may refuse to start.
    pub suspect: bool,
    /// It was lost or removed and never starts again.
    pub gone: bool,
    /// A start is already enqueued.
    pub starting: bool,
    rng: Rng,
}

/// The reason why a replica didn't start.
#[derive(Debug)]
pub struct StartError(pub String);

impl ReplicaMachine {
    /// Creates a machine with an empty disk.
    pub fn new(id: u64, mode: BootMode, plan: &RunSpec, rng: &mut Rng) -> Self {
        let drift = plan.drift_ppm;
        let ppm = i64::try_from(rng.below(2 * drift.unsigned_abs() + 1)).unwrap_or(0) - drift;
        let offset = i64::try_from(rng.below(20_000)).unwrap_or(0) - 10_000;
        Self {
            id,
            disk: SimDisk::new(rng.split()),
            clock: SimClock::new(ppm, offset),
            mode,
            live: None,
            generation: 0,
            paused_until_us: 0,
            stalled_until_us: [0; THREADS],
            suspect: false,
            gone: false,
            starting: false,
            rng: rng.split(),
        }
    }

    /// Returns whether its process runs and isn't paused.
    pub fn is_up(&self, now_us: u64) -> bool {
        self.live.is_some() && self.paused_until_us <= now_us
    }

    /// Returns whether an injected fault may end its process or keep it from starting.
    pub fn may_fail(&self) -> bool {
        self.suspect || self.disk.damage() != Damage::default() || self.disk.has_crashed()
    }

    /// Starts its process.
    pub fn start(&mut self, plan: &RunSpec, logger: &Logger) -> Result<(), StartError> {
        self.generation += 1;
        let started = catch_unwind(AssertUnwindSafe(|| self.open(plan, logger)));
        match started {
            Ok(Ok(live)) => {
                self.live = Some(live);
                Ok(())
            }
            Ok(Err(cause)) => Err(StartError(cause.to_string())),
            Err(_) => Err(StartError(crate::panics::last())),
        }
    }

    fn open(&mut self, plan: &RunSpec, logger: &Logger) -> Result<LiveProcess, BoxError> {
        let disk = self.disk.reopened();
        let booted = Store::open(disk, Path::new(DATA), self.mode.clone())?;
        let snapshot_store = booted.snapshots.clone();
        let peer_stores = booted.peer_stores.clone();
        let store_uuid = *booted.identity.store_uuid.as_bytes();
        let log = booted.log.reader();
        let transport = SimTransport::default();
        let peers = SimPeers::default();
        let config = self.config(plan);
        let stepped = SteppedReplica::start(
            config,
            booted,
            Arc::new(self.disk.reopened()),
            transport.clone(),
            (Arc::new(peers.clone()), Arc::new(peers.clone())),
            self.clock.clone(),
            logger,
        )?;
        Ok(LiveProcess {
            jobs: Jobs::default(),
            stepped,
            messages: transport.0,
            peer_calls: peers.0,
            pending_calls: BTreeMap::new(),
            peer_calls_sent: 0,
            peer_replies: Outbox::default(),
            answers: Answers::default(),
            recent_events: Arc::new(RecentEvents::new(crate::kv::watches::EVENT_LIMITS)),
            snapshot_store,
            peer_stores,
            store_uuid,
            log,
            observed_log: ObservedLog::default(),
            pending: PendingTurns::default(),
            last_status: [0; 7],
            doomed: false,
            tables_changed: true,
        })
    }

    /// Only trainers need the addresses of replicas, to send them fragments.
    fn members_for_writers(&self, plan: &RunSpec) -> Vec<MemberRow> {
        let member = |node_id: &u64| MemberRow {
            node_id: *node_id,
            client_address: address_of(*node_id),
            ..MemberRow::default()
        };
        match &self.mode {
            BootMode::Bootstrap { bootstrap_members, .. } if plan.train_jobs > 0 => {
                bootstrap_members.iter().map(member).collect()
            }
            _ => Vec::new(),
        }
    }

    fn config(&mut self, plan: &RunSpec) -> ReplicaConfig {
        let driver = raftgrid_raft_driver::Config {
            tick_ms: plan.tick_ms,
            election_timeout_ms: plan.tick_ms * plan.election_ticks,
            timeout_seed: self.rng.next(),
            apply_lag_max: 1_000,
            log_tail_entries: plan.log_tail_entries,
            // So followers need snapshots even after short cuts.
            away_election_timeouts: 1,
            flush_after_entries: plan.flush_after_entries,
            snapshot_interval_ms: plan.snapshot_interval_ms,
            snapshot_threshold_entries: 32,
            snapshot_report_ms: 10_000,
            proposal_deadline_ms: 5_000,
            client_inbox_max: plan.inbox_max,
            peer_inbox_max: plan.inbox_max,
            boot_nonce: Some(self.rng.next()),
            ..raftgrid_raft_driver::Config::new(self.id)
        };
        let control = raftgrid_controllers::Config {
            jitter_seed: self.rng.next(),
            cancel_grace_ms: plan.cancel_grace_ms,
            ..raftgrid_controllers::Config::local()
        };
        let disk = self.disk.reopened();
        ReplicaConfig {
            driver,
            control,
            artifacts_dir: PathBuf::from(BLOBS),
            members: self.members_for_writers(plan),
            client_address: address_of(self.id),
            disk_gauge: Box::new(move || {
                let free = raftgrid_store::Disk::free_bytes(&disk, Path::new(DATA))?;
                Ok((free, free < raftgrid_store::limits::LOW_WATER_BYTES))
            }),
            artifacts: ArtifactSettings::default(),
            // Simulated peers open no streams and so never report their version. The cluster stays
            // at its first version unless a client raises it.
            cluster_version_max: raftgrid_state_machine::CLUSTER_VERSION,
        }
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_replica::limits::UNREAD_ENTRIES_MAX;
    use raftgrid_replica::ports::{Commands, DataPlane, ModelQuery};

    use super::*;

    #[test]
    fn a_download_of_a_model_counts_as_a_read() {
        let mut rng = Rng::new(1);
        let plan = RunSpec::without_faults(&mut rng);
        let mode = BootMode::Bootstrap {
            cluster_id: "test".to_owned(),
            node_id: 1,
            bootstrap_members: vec![1],
        };
        let mut machine = ReplicaMachine::new(1, mode, &plan, &mut rng);
        machine.start(&plan, &Logger::root(slog::Discard, slog::o!())).expect("the disk is sound");
        let stepped = &mut machine.live.as_mut().expect("started").stepped;
        // The replica elects itself, and then applies an empty entry in each turn.
        for _ in 0..3 * UNREAD_ENTRIES_MAX {
            stepped.replica.propose(Vec::new(), Box::new(|_| {}));
            stepped.group.tick();
            stepped.group.turn().expect("no fault");
            if stepped.group.begin_sync() {
                machine.disk.begin_log_sync();
                stepped.group.end_sync().expect("no fault");
            }
            while stepped.group.has_job() {
                stepped.group.apply().expect("no fault");
            }
        }
        assert!(!stepped.has_readers());
        // A trainer that asks too early needs the next commit most of all.
        assert!(stepped.replica.open_model(&ModelQuery::default()).is_err());
        assert!(stepped.has_readers());
    }
}
