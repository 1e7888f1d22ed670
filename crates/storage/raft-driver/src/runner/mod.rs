//! Runs the core on three threads: `raft` owns the core and the log, `raft-sync` fsyncs the log,
//! and `apply` owns the state machine.
//!
//! The raft thread has bounded inboxes for reads, for other calls and for peers, and an inbox for
//! completions. It reads completions first; there are few by construction. No internal thread waits
//! for space in another's queue. Only this folder uses a clock. The work between two waits is in
//! turns (`raft_turn`, `apply_turn`), which use none, so [`stepped`] can run them without threads.
//!
//! The process ends after a failed write or fsync, an entry that cannot be applied, or a panic on
//! one of the threads. If the replica continued, it could acknowledge entries that it does not
//! have.

use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, Hasher};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use crossbeam::channel;
use parking_lot::Mutex;
use raftgrid_telemetry::Registry;
use slog::Logger;

use crate::core::{Core, CoreConfig};
use crate::error::StartError;
use crate::limits;
use crate::metrics::Metrics;
use crate::traits::{LogStore, Observer, StateMachine, Transport};
use crate::types::{Index, NodeId};
use crate::waiters::Waiters;

mod apply_report;
mod apply_thread;
mod apply_turn;
mod fatal;
mod fsync_timer;
mod handle;
mod inline_sync;
mod raft_thread;
mod raft_turn;
mod reply;
pub mod stepped;
mod sync_thread;

pub use fatal::Fatal;
pub use handle::{
    ChangeCallback, ProposeCallback, RaftHandle, ReadCallback, SnapshotCallback, TransferCallback,
};

use apply_report::ApplyReports;
use apply_turn::{ApplyTurn, Job};
use handle::{Completion, Shared};
use raft_turn::RaftTurn;
use sync_thread::SyncTurn;

/// Settings of a replica. `Config::new` returns the defaults.
#[derive(Clone, Debug)]
pub struct Config {
    /// Id of this replica.
    pub node: NodeId,
    /// Length of a tick in milliseconds. It is the resolution of all times below.
    pub tick_ms: u64,
    /// A follower campaigns after this time without contact with a leader, plus a random time of up
    /// to the same length. In milliseconds. The leader sends ten heartbeats in this time.
    pub election_timeout_ms: u64,
    /// Seed of the random part of election timeouts.
    pub timeout_seed: u64,
    /// A leader refuses proposals while more than this many committed entries are not yet applied.
    pub apply_lag_max: u64,
    /// Most bytes of entries in the queue of the apply thread. The thread reads further entries
    /// from the log.
    pub apply_queue_bytes_max: usize,
    /// Number of applied entries to keep in the log for followers that are away.
    pub log_tail_entries: u64,
    /// After this many election timeouts without a message, a follower counts as away.
    pub away_election_timeouts: u64,
    /// The tables are flushed when more than this many applied entries are not durable in them.
    pub flush_after_entries: u64,
    /// Interval between periodic snapshots, in milliseconds. 0 turns them off.
    pub snapshot_interval_ms: u64,
    /// A periodic snapshot is made only if this many entries were applied since the last snapshot.
    pub snapshot_threshold_entries: u64,
    /// A snapshot sent to a follower counts as failed after this time without a report, in
    /// milliseconds.
    pub snapshot_report_ms: u64,
    /// How long a follower with readers may wait for a new commit index, in milliseconds. Others
    /// wait for up to one tick. With 0, the leader always sends it at once.
    pub commit_timeout_ms: u64,
    /// Whether the leader promotes learners that have caught up.
    pub auto_promote: bool,
    /// A proposal without an outcome is answered with `Unknown` after this time, in milliseconds.
    pub proposal_deadline_ms: u64,
    /// Most requests of clients that wait for the raft thread. More are refused with `Busy`.
    pub client_inbox_max: usize,
    /// Most messages of peers that wait for the raft thread. More are dropped.
    pub peer_inbox_max: usize,
    /// A different number at every start, so that read contexts are never reused. `None` draws a
    /// random number. The simulator draws it from its seed.
    pub boot_nonce: Option<u64>,
    /// Whether to ignore requests for votes for one election timeout after contact with a leader,
    /// and after the start. The read leases of all replicas rely on it, so only tests turn it off.
    pub hold_votes: bool,
    /// How long a leader may serve reads without asking a quorum, in milliseconds. The time starts
    /// when the leader sends the last question that a quorum answers. 0 turns lease reads off. The
    /// maximum is [`Config::lease_max_ms`].
    pub lease_ms: u64,
    /// Registry of the driver's metrics.
    pub metrics: Registry,
}

impl Config {
    /// Defaults for a local network, with an election timeout of one second.
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            tick_ms: 50,
            election_timeout_ms: 1000,
            timeout_seed: node,
            apply_lag_max: 100_000,
            apply_queue_bytes_max: 64 << 20,
            log_tail_entries: 10_000,
            away_election_timeouts: 10,
            flush_after_entries: 200_000,
            snapshot_interval_ms: 120_000,
            snapshot_threshold_entries: 8_192,
            snapshot_report_ms: 600_000,
            commit_timeout_ms: 2,
            auto_promote: true,
            proposal_deadline_ms: 30_000,
            client_inbox_max: limits::CLIENT_INBOX_MAX,
            peer_inbox_max: limits::PEER_INBOX_MAX,
            boot_nonce: None,
            hold_votes: true,
            lease_ms: 0,
            metrics: Registry::new(),
        }
    }

    /// Returns the longest read lease that is safe, in milliseconds.
    ///
    /// After contact with the leader, a voter votes for no other candidate for one election timeout
    /// by its own clock, or up to one tick less. A fifth of that is left for clocks of different
    /// speed. So the lease is safe unless a voter's clock gains more than a quarter on the leader's
    /// clock within one election timeout.
    pub fn lease_max_ms(&self) -> u64 {
        let ticks = self.election_timeout_ms.checked_div(self.tick_ms).unwrap_or(0);
        ticks.saturating_sub(1) * self.tick_ms * 4 / 5
    }

    fn to_core(&self) -> Result<CoreConfig, StartError> {
        if self.tick_ms == 0 {
            return Err(StartError::Config("tick_ms is 0".to_owned()));
        }
        if self.lease_ms > self.lease_max_ms() {
            return Err(StartError::Config(format!(
                "a lease is at most {} ms",
                self.lease_max_ms()
            )));
        }
        if self.client_inbox_max == 0 || self.peer_inbox_max == 0 {
            return Err(StartError::Config(
                "client_inbox_max and peer_inbox_max must be at least 1".to_owned(),
            ));
        }
        let election_ticks = self.election_timeout_ms / self.tick_ms;
        Ok(CoreConfig {
            node: self.node,
            election_ticks,
            // An election costs more than a short delay, so a busy disk isn't one that hangs.
            fsync_ticks_max: election_ticks.max(limits::FSYNC_MS_MAX / self.tick_ms),
            heartbeat_ticks: (election_ticks / 10).max(1),
            timeout_seed: self.timeout_seed,
            hold_votes: self.hold_votes,
            lease_max_ms: if self.hold_votes { self.lease_max_ms() } else { 0 },
            boot_nonce: self
                .boot_nonce
                .unwrap_or_else(|| RandomState::new().build_hasher().finish()),
            apply_lag_max: self.apply_lag_max,
            log_tail_entries: self.log_tail_entries,
            kept_log_bytes_max: limits::KEPT_LOG_BYTES_MAX,
            away_election_timeouts: self.away_election_timeouts,
            snapshot_interval_ticks: self.snapshot_interval_ms.div_ceil(self.tick_ms),
            snapshot_threshold_entries: self.snapshot_threshold_entries,
            snapshot_report_ticks: self.snapshot_report_ms.div_ceil(self.tick_ms),
            lazy_commit: self.commit_timeout_ms > 0,
            auto_promote: self.auto_promote,
        })
    }
}

/// The three sides of a replica and the channels between them. Threads or the owner of a
/// `SteppedRunner` run their turns.
struct Parts<L: LogStore, M, T, O> {
    handle: RaftHandle,
    raft: RaftTurn<L, T, O>,
    sync: SyncTurn<L::Syncer>,
    apply: ApplyTurn<M, L::Reader>,
    shared: Arc<Shared>,
    completions: channel::Sender<Completion>,
}

impl<L: LogStore, M: StateMachine, T: Transport, O: Observer> Parts<L, M, T, O> {
    fn new(
        config: &Config,
        log: L,
        machine: M,
        transport: T,
        observer: O,
        logger: &Logger,
    ) -> Result<Self, StartError> {
        let core_config = config.to_core()?;
        let reader = log.reader();
        let syncer = log.syncer();
        let core = Core::new(core_config, log, logger.clone())?;
        check_same_index(machine.applied().0, core.applier().applied())?;
        let (completions, completions_inbox) = channel::unbounded();
        let (clients, clients_inbox) = channel::bounded(config.client_inbox_max);
        let (reads, reads_inbox) = channel::bounded(config.client_inbox_max);
        let (peers, peers_inbox) = channel::bounded(config.peer_inbox_max);
        let (watermarks, watermarks_inbox) = channel::unbounded();
        let (jobs, jobs_inbox) = channel::unbounded();
        let metrics = Metrics::new(&config.metrics);
        let shared = Arc::new(Shared::new(
            core.status(),
            [clients_inbox.clone(), reads_inbox.clone()],
            metrics.clone(),
        ));
        let handle =
            RaftHandle::new(Arc::clone(&shared), clients, reads, peers, completions.clone());
        let raft = RaftTurn {
            core,
            transport,
            observer,
            shared: Arc::clone(&shared),
            inbox: raft_turn::Inboxes {
                completions: completions_inbox,
                peers: peers_inbox,
                clients: clients_inbox,
                reads: reads_inbox,
            },
            watermarks,
            may_sync_inline: false,
            inline_sync_due: None,
            handed_off: 0,
            synced: 0,
            jobs,
            waiters: Arc::new(Mutex::new(Waiters::default())),
            queued_bytes: Arc::new(AtomicUsize::new(0)),
            stop: Arc::new(AtomicBool::new(false)),
            reports: Arc::new(ApplyReports::default()),
            pending: raft_turn::Pending::default(),
            config: config.clone(),
            ticks: 0,
            metrics,
            dropped: BTreeMap::new(),
        };
        let apply = Self::apply_side(&raft, machine, reader, jobs_inbox, completions.clone());
        let syncer = Arc::new(Mutex::new(syncer));
        let sync =
            SyncTurn { syncer, watermarks: watermarks_inbox, completions: completions.clone() };
        Ok(Self { handle, raft, sync, apply, shared, completions })
    }

    /// Returns the side that applies the `jobs` of `raft`.
    fn apply_side(
        raft: &RaftTurn<L, T, O>,
        machine: M,
        reader: L::Reader,
        jobs: channel::Receiver<Job>,
        completions: channel::Sender<Completion>,
    ) -> ApplyTurn<M, L::Reader> {
        ApplyTurn {
            machine,
            reader,
            applier: raft.core.applier(),
            jobs,
            completions,
            reports: Arc::clone(&raft.reports),
            waiters: Arc::clone(&raft.waiters),
            queued_bytes: Arc::clone(&raft.queued_bytes),
            stop: Arc::clone(&raft.stop),
            flush_after_entries: raft.config.flush_after_entries,
            flush_requested_at: 0,
            flushed_reported: 0,
            deferred: VecDeque::new(),
            metrics: raft.metrics.clone(),
        }
    }
}

fn check_same_index(tables: Index, opened: Index) -> Result<(), StartError> {
    if tables != opened {
        return Err(StartError::Inconsistent(format!(
            "the tables are at index {tables}, but the log was opened at {opened}"
        )));
    }
    Ok(())
}

/// The threads of a running replica. Dropping it stops them.
pub struct Runner {
    shared: Arc<Shared>,
    completions: channel::Sender<Completion>,
    threads: Vec<JoinHandle<()>>,
}

impl Runner {
    /// Starts the three threads. `machine` must be at the applied index of `log`.
    pub fn start<L, M, T, O>(
        config: Config,
        log: L,
        machine: M,
        transport: T,
        observer: O,
        logger: Logger,
    ) -> Result<(RaftHandle, Runner), StartError>
    where
        L: LogStore,
        M: StateMachine,
        T: Transport,
        O: Observer,
    {
        let Parts { handle, raft, sync, apply, shared, completions } =
            Parts::new(&config, log, machine, transport, observer, &logger)?;
        let timer = shared.fsync_timer.clone();
        let apply_seconds = shared.metrics.apply_seconds.clone();
        let sync_inline = sync.clone();
        let raft = raft_thread::RaftThread::new(raft, sync_inline, timer.clone(), logger.clone());
        let sync = sync_thread::SyncThread { turn: sync, timer, logger: logger.clone() };
        let apply =
            apply_thread::ApplyThread { turn: apply, apply_seconds, logger: logger.clone() };
        let mut runner = Runner { shared, completions, threads: Vec::new() };
        runner.threads.push(spawn("raft", &logger, move || raft.run())?);
        runner.threads.push(spawn("raft-sync", &logger, move || sync.run())?);
        runner.threads.push(spawn("apply", &logger, move || apply.run())?);
        Ok((handle, runner))
    }

    /// Stops and joins the threads. Callers that still wait get `Unknown`, or `Stopped` if their
    /// request was not started.
    pub fn stop(mut self) {
        self.stop_threads();
    }

    fn stop_threads(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        // If this fails, the raft thread has already ended.
        let _ = self.completions.send(Completion::Stop);
        for thread in self.threads.drain(..) {
            // `spawn` catches panics, so this does not fail.
            let _ = thread.join();
        }
        self.shared.stop();
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.stop_threads();
    }
}

/// Starts a thread. A panic on it ends the process: otherwise the replica would accept calls and do
/// nothing.
fn spawn(
    name: &str,
    logger: &Logger,
    run: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, StartError> {
    let logger = logger.clone();
    let body = move || {
        if std::panic::catch_unwind(AssertUnwindSafe(run)).is_err() {
            die(&logger, "a thread of the raft driver panicked");
        }
    };
    Ok(std::thread::Builder::new().name(name.to_owned()).spawn(body)?)
}

/// Ends the process at once. Also writes to standard error, because an asynchronous logger may lose
/// the message.
fn die(logger: &Logger, cause: &str) -> ! {
    slog::crit!(logger, "the process must end"; "error" => cause);
    eprintln!("the process must end: {cause}");
    std::process::abort();
}
