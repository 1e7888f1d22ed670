//! A replica without threads. The caller runs each of its loops, one turn at a time, with its own
//! clock. The simulator does this. A turn does the same as a thread of `Replica::start` between two
//! waits.

use std::sync::Arc;

use raftgrid_fragments::medium::Medium;
use raftgrid_os::clock::Clock;
use raftgrid_raft_driver::{Fatal, LogStore, Observer, StateMachine, SteppedRunner, Transport};
use raftgrid_store::{Booted, Disk};
use slog::Logger;

use crate::artifacts::gc::GcLoop;
use crate::leader::control_loop::{ControlLoop, Decision};
use crate::log::disk_monitor::DiskMonitor;
use crate::pool::{Executor, PoolJob, PoolQueue};
use crate::ports::{Peers, SliceClient};
use crate::server::assembly::{Assembly, Environment, assemble};
use crate::server::replica::{Replica, ReplicaConfig, StartError};

/// The Raft group of a stepped replica, for any store and transport. See
/// `raftgrid_raft_driver::SteppedRunner`.
pub trait SteppedGroup {
    /// Advances time by one tick. Call `turn` next.
    fn tick(&mut self);
    /// Whether the raft side has work.
    fn has_input(&self) -> bool;
    /// Runs one turn of the raft side.
    fn turn(&mut self) -> Result<(), Fatal>;
    /// Whether an fsync is needed and none is running.
    fn wants_sync(&self) -> bool;
    /// Starts an fsync if one is needed. Returns whether it did.
    fn begin_sync(&mut self) -> bool;
    /// Ends the fsync.
    fn end_sync(&mut self) -> Result<(), Fatal>;
    /// Whether the apply side has work.
    fn has_job(&self) -> bool;
    /// Runs one job of the apply side.
    fn apply(&mut self) -> Result<(), Fatal>;
    /// Call this every half second while the apply side is idle.
    fn report_flushed(&mut self);
}

impl<L: LogStore, M: StateMachine, T: Transport, O: Observer> SteppedGroup
    for SteppedRunner<L, M, T, O>
{
    fn tick(&mut self) {
        SteppedRunner::tick(self);
    }
    fn has_input(&self) -> bool {
        SteppedRunner::has_input(self)
    }
    fn turn(&mut self) -> Result<(), Fatal> {
        SteppedRunner::turn(self)
    }
    fn wants_sync(&self) -> bool {
        SteppedRunner::wants_sync(self)
    }
    fn begin_sync(&mut self) -> bool {
        SteppedRunner::begin_sync(self)
    }
    fn end_sync(&mut self) -> Result<(), Fatal> {
        SteppedRunner::end_sync(self)
    }
    fn has_job(&self) -> bool {
        SteppedRunner::has_job(self)
    }
    fn apply(&mut self) -> Result<(), Fatal> {
        SteppedRunner::apply(self)
    }
    fn report_flushed(&mut self) {
        SteppedRunner::report_flushed(self);
    }
}

/// A replica without threads. Dropping it is like a crash.
pub struct SteppedReplica {
    pub replica: Arc<Replica>,
    /// Call `tick` every `tick_ms`, and `turn` whenever it has input.
    pub group: Box<dyn SteppedGroup>,
    leader: ControlLoop,
    gc: GcLoop,
    disk_monitor: DiskMonitor,
    pools: Vec<PoolQueue>,
}

impl SteppedReplica {
    /// Assembles the replica. `medium` is the file system for fragments.
    pub fn start<D: Disk>(
        config: ReplicaConfig,
        booted: Booted<D>,
        medium: Arc<dyn Medium>,
        transport: impl Transport,
        (peers, workers): (Arc<dyn Peers>, Arc<dyn SliceClient>),
        clock: Arc<dyn Clock>,
        logger: &Logger,
    ) -> Result<Self, StartError> {
        let mut executor = Executor::Stepped(Vec::new());
        let environment = Environment { peers, workers, clock, medium, logger: logger.clone() };
        // The scrubber does not run here: the simulator never loses single files.
        let Assembly { replica, runner, leader, mut gc, scrubber: _, disk_monitor } = assemble(
            config,
            booted,
            environment,
            &mut executor,
            |config, log, machine, observer| {
                SteppedRunner::start(&config, log, machine, transport, observer, logger)
            },
        )?;
        // The gc thread also starts with a round.
        gc.round();
        let pools = match executor {
            Executor::Stepped(pools) => pools,
            Executor::Threads => Vec::new(),
        };
        Ok(Self { replica, group: Box::new(runner), leader, gc, disk_monitor, pools })
    }

    /// Returns when the timer is due, in milliseconds of the replica's monotonic clock.
    pub fn timer_due_ms(&self) -> Option<u64> {
        self.replica.timer.next_due_ms()
    }

    pub fn run_timer(&self) {
        self.replica.timer.run_due();
    }

    pub fn leader_has_event(&self) -> bool {
        self.leader.has_event()
    }

    /// Returns when the control loop is due even without an event, in milliseconds of the replica's
    /// monotonic clock.
    pub fn leader_due_ms(&self) -> Option<u64> {
        self.leader.wake_at_ms()
    }

    /// Runs one turn of the control loop. Pass each of its decisions to `propose_decision`.
    #[must_use]
    pub fn run_leader(&mut self) -> Vec<Decision> {
        self.leader.turn(None);
        self.leader.take_decisions()
    }

    /// Anything may happen between a decision and this call.
    pub fn propose_decision(&self, decision: Decision) {
        self.leader.propose(decision);
    }

    /// Whether artifacts may have to be deleted.
    pub fn gc_is_due(&self) -> bool {
        self.gc.is_woken()
    }

    /// Runs the artifact gc if it is due.
    pub fn run_gc(&mut self) {
        if self.gc.take_wake() {
            self.gc.round();
        }
    }

    /// Whether a client has lately read the state.
    pub fn has_readers(&self) -> bool {
        self.replica.change_feed.has_readers()
    }

    /// Checks the disk. Call this every second.
    pub fn check_disk_space(&mut self) {
        self.disk_monitor.check();
    }

    /// Returns the number of jobs that wait in the pools.
    pub fn pool_jobs(&self) -> usize {
        self.pools.iter().map(PoolQueue::len).sum()
    }

    /// Takes a job from the next pool that has one, starting at pool `first`.
    pub fn take_pool_job(&self, first: usize) -> Option<PoolJob> {
        let count = self.pools.len();
        (0..count).find_map(|step| self.pools[(first + step) % count].take())
    }
}

impl Drop for SteppedReplica {
    /// The replica and its callbacks own each other.
    fn drop(&mut self) {
        self.replica.timer.clear();
        self.replica.change_feed.close();
    }
}
