//! The plan of a run: which faults the simulator injects, and how often.
//!
//! Most runs have a few kinds of faults. Some have all and some have none, because a fault that is
//! always present hides the behavior without it.

use crate::limits::{FAULTS_MS_MAX, FAULTS_MS_MIN};
use crate::rng::Rng;

/// Mean interval between two events, in virtual milliseconds. 0: never.
pub type MeanIntervalMs = u64;

/// The faults and the load of a run. Times are in microseconds and shares are per mille unless the
/// comment says otherwise.
#[derive(Clone, Debug)]
pub struct RunSpec {
    /// How long faults are injected, in milliseconds.
    pub faults_ms: u64,
    /// Minimum delay of a message, and the mean additional delay.
    pub delay_us: (u64, u64),
    /// Share of messages that are lost.
    pub loss: u64,
    /// Share of messages that are delivered twice.
    pub duplicates: u64,
    /// Share of messages that take seconds.
    pub late: u64,
    /// Messages may overtake each other.
    pub reorders: bool,
    /// Mean time that a thread waits for a processor before each turn.
    pub turn_us: u64,
    /// Share of turns that wait a hundred times longer, or even for seconds.
    pub stalls: u64,
    /// Mean duration of an fsync.
    pub fsync_us: u64,
    /// Share of fsyncs that take a hundred times longer.
    pub slow_fsyncs: u64,
    /// Share of the control loop's turns after which other commands overtake its decisions.
    pub late_decisions: u64,
    /// How long the leader waits for a stopping task, in milliseconds.
    pub cancel_grace_ms: u64,
    /// Share of client operations that begin an upload which expires at about its commit.
    pub uploads: u64,
    /// Network partitions.
    pub partition: MeanIntervalMs,
    /// Mean duration of a partition, in milliseconds. Some partitions are shorter, so that links
    /// flap.
    pub cut_ms: u64,
    /// Crashes of a replica's process or of its machine.
    pub crash: MeanIntervalMs,
    /// Crashes of all replicas at once.
    pub crash_all: MeanIntervalMs,
    /// By how much the wall clocks move on while all replicas are down, in milliseconds.
    pub outage_ms: i64,
    /// Share of crashes that happen in the middle of a step.
    pub crash_inside: u64,
    /// Share of the other crashes in which the machine loses power.
    pub power: u64,
    /// Share of votes after which the voter's machine loses power at once.
    pub crash_voters: u64,
    /// Pauses of a replica's process.
    pub pause: MeanIntervalMs,
    /// Stalls of a single thread of a replica.
    pub stall: MeanIntervalMs,
    /// Which threads can stall: the first ones in the order of `STALL_ORDER` in `world/faults.rs`.
    /// 1: only the apply thread. 6: any thread.
    pub stall_threads: usize,
    /// Mean duration of a stall, in milliseconds.
    pub stall_ms: u64,
    /// Jumps of a wall clock.
    pub clock_jump: MeanIntervalMs,
    /// Disks that are full for a while.
    pub full_disk: MeanIntervalMs,
    /// Disks that are low on space for a while.
    pub low_disk: MeanIntervalMs,
    /// Fsyncs that fail.
    pub failed_sync: MeanIntervalMs,
    /// Permanent damage to a disk: the end of the log is lost, a bit of the log flips, or the disk
    /// is gone.
    pub lost_disk: MeanIntervalMs,
    /// Bits that flip in a snapshot, even while it is being sent.
    pub corrupt_snapshot: MeanIntervalMs,
    /// Membership changes.
    pub change: MeanIntervalMs,
    /// Share of new replicas that stay without a vote (standbys).
    pub standbys: u64,
    /// Leadership transfers.
    pub transfer: MeanIntervalMs,
    /// Snapshots on request.
    pub snapshot: MeanIntervalMs,
    /// Share of snapshots that don't arrive.
    pub broken_snapshots: u64,
    /// Crashes of a worker.
    pub worker_death: MeanIntervalMs,
    /// Pauses of a worker.
    pub worker_pause: MeanIntervalMs,
    /// Graceful shutdowns of a worker, followed by a restart.
    pub worker_leave: MeanIntervalMs,
    /// Share of workers' reports and first heartbeats that take seconds. Half of these workers die
    /// before the message arrives.
    pub late_reports: u64,
    /// When a client raises the cluster version to the newest, in milliseconds.
    pub raise_ms: u64,
    /// Largest drift of a clock, in parts per million.
    pub drift_ppm: i64,
    pub clients: u32,
    /// Mean pause of a client between two operations.
    pub think_us: u64,
    /// How long a client waits for an answer before it retries, in milliseconds.
    pub attempt_ms: u64,
    /// Share of client operations that are reads.
    pub reads: u64,
    /// Share of reads that go to a random replica. The others go to the leader if it is known.
    pub scattered_reads: u64,
    /// Largest number of elements in an array job.
    pub elements_max: u32,
    /// The `start_timeout` of the single tasks that clients submit, in milliseconds. 0: none.
    pub start_timeout_ms: u64,
    /// Share of client operations that submit a train job. 0 if members change or disks are lost
    /// for good, because the simulator doesn't re-replicate artifacts.
    pub train_jobs: u64,
    /// Share of train jobs with unruly trainers. These sometimes send wrong gradients.
    pub unruly: u64,
    /// Share of the other train jobs that have pinned shards. A third of the rest has them too.
    pub pinned: u64,
    /// Commands that stop, cancel, resume, rewind or branch train jobs.
    pub interruption: MeanIntervalMs,
    /// In turn, a backup and its restore. Needs fixed members, and no clients of keys or tokens.
    pub restore: MeanIntervalMs,
    /// Number of clients that use keys, with transactions, leases and watches.
    pub kv_clients: u32,
    /// Whether a client creates, uses and revokes tokens. Needs `kv_clients` 0, because the checker
    /// of keys doesn't know its writes.
    pub tokens: bool,
    pub workers: u32,
    /// Number of tasks that a worker runs at a time.
    pub slots: u32,
    /// Mean duration of a task's process, in milliseconds.
    pub process_ms: u64,
    /// Faults continue until this many tasks have been created. 0: faults end after `faults_ms`.
    pub tasks: u64,
    /// The Raft driver's tick, in milliseconds.
    pub tick_ms: u64,
    /// Ticks without a leader after which a replica starts an election.
    pub election_ticks: u64,
    /// Number of applied entries that stay in the log.
    pub log_tail_entries: u64,
    /// Number of entries between two flushes of the state tables.
    pub flush_after_entries: u64,
    /// Interval of periodic snapshots, in milliseconds. 0: no periodic snapshots.
    pub snapshot_interval_ms: u64,
    /// Limit of messages in a replica's inbox.
    pub inbox_max: usize,
}

/// Combinations of faults that random choice rarely produces but that some bugs need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Focus {
    /// Frequent elections, and machines that lose power.
    Elections,
    /// Followers that fall behind a short log, and apply threads that fall behind Raft.
    Snapshots,
    /// Reads at all replicas while the leadership changes.
    Reads,
    /// Leases that expire, and reports that arrive after that.
    Leases,
    /// Many tasks on many workers, while workers and leaders come and go.
    Tasks,
    /// Train jobs, while replicas, their machines and trainers crash.
    Training,
    /// Start timeouts that pass while the start is in the log, but the leader hasn't applied it.
    Starts,
    /// Commands of clients and workers between a controller's view and its proposal.
    Races,
}

/// Chooses the faults of a plan at random.
struct Draw<'a> {
    rng: &'a mut Rng,
    /// Probability of each kind of fault, per mille.
    strength: u64,
}

impl Draw<'_> {
    fn interval(&mut self, mean_ms: (u64, u64)) -> MeanIntervalMs {
        let here = self.rng.chance(self.strength);
        let mean = self.rng.between(mean_ms.0, mean_ms.1);
        if here { mean } else { 0 }
    }

    fn share(&mut self, most: u64) -> u64 {
        let here = self.rng.chance(self.strength);
        let share = self.rng.below(most + 1);
        if here { share } else { 0 }
    }
}

impl RunSpec {
    /// Draws the plan of a seed.
    pub fn draw(rng: &mut Rng) -> Self {
        // One run in eight has no faults. In the others, all kinds of faults have the same
        // probability, which is drawn once per run.
        let strength = match rng.below(8) {
            0 => 0,
            1 => 1_000,
            _ => rng.between(150, 700),
        };
        let mut plan = Self::without_faults(rng);
        plan.add_faults(&mut Draw { rng, strength });
        let focus = match rng.below(11) {
            0 => Some(Focus::Elections),
            1 | 2 => Some(Focus::Snapshots),
            3 => Some(Focus::Reads),
            4 => Some(Focus::Leases),
            5 => Some(Focus::Tasks),
            6 => Some(Focus::Training),
            _ => None,
        };
        plan.train_jobs = rng.between(5, 30);
        if let Some(focus) = focus.filter(|_| strength > 0) {
            plan.focus_on(focus, rng);
        }
        if plan.change > 0 || plan.lost_disk > 0 {
            plan.train_jobs = 0;
        }
        // Only some runs have keys, which keeps the mean cost of a seed low.
        plan.kv_clients = if rng.chance(300) { 2 } else { 0 };
        plan.tokens = plan.kv_clients == 0 && rng.chance(100);
        // These draws come last, so that they don't change the plans of the other seeds.
        if focus.is_none() && strength > 0 && rng.chance(100) {
            plan.focus_on(Focus::Starts, rng);
        } else if focus.is_none() && strength > 0 && rng.chance(150) {
            plan.focus_on(Focus::Races, rng);
        } else {
            plan.late_decisions = Draw { rng, strength: strength / 2 }.share(300);
        }
        plan.interruption = Draw { rng, strength }.interval((200, 2_000));
        plan
    }

    /// Returns a plan that creates at least `tasks` tasks, however long they take.
    pub fn for_tasks(tasks: u64, rng: &mut Rng) -> Self {
        let mut plan = Self::without_faults(rng);
        plan.focus_on(Focus::Tasks, rng);
        plan.workers = 8;
        plan.slots = 8;
        plan.clients = 8;
        plan.think_us = 15_000;
        plan.elements_max = 60;
        plan.tasks = tasks;
        plan
    }

    /// Returns a plan without faults.
    #[expect(clippy::too_many_lines, reason = "one line for each field")]
    pub fn without_faults(rng: &mut Rng) -> Self {
        Self {
            faults_ms: rng.between(FAULTS_MS_MIN, FAULTS_MS_MAX),
            delay_us: (rng.between(50, 2_000), rng.between(50, 20_000)),
            loss: 0,
            duplicates: 0,
            late: 0,
            reorders: false,
            turn_us: rng.between(10, 400),
            stalls: 0,
            fsync_us: rng.between(100, 8_000),
            slow_fsyncs: 0,
            late_decisions: 0,
            cancel_grace_ms: raftgrid_controllers::Config::local().cancel_grace_ms,
            uploads: 0,
            partition: 0,
            cut_ms: 4_000,
            crash: 0,
            crash_all: 0,
            outage_ms: 0,
            crash_inside: 0,
            power: 600,
            crash_voters: 0,
            pause: 0,
            stall: 0,
            stall_threads: 6,
            stall_ms: 1_500,
            clock_jump: 0,
            full_disk: 0,
            low_disk: 0,
            failed_sync: 0,
            lost_disk: 0,
            corrupt_snapshot: 0,
            change: 0,
            standbys: if rng.chance(200) { 1_000 } else { 300 },
            transfer: 0,
            snapshot: 0,
            broken_snapshots: 0,
            worker_death: 0,
            worker_pause: 0,
            worker_leave: 0,
            late_reports: 0,
            raise_ms: 0,
            drift_ppm: 0,
            clients: u32::try_from(rng.between(1, 4)).unwrap_or(1),
            think_us: rng.between(20_000, 600_000),
            attempt_ms: 1_500,
            reads: 400,
            scattered_reads: if rng.chance(500) { rng.between(0, 800) } else { 0 },
            elements_max: 12,
            start_timeout_ms: 0,
            train_jobs: 0,
            unruly: 200,
            pinned: 0,
            interruption: 0,
            restore: 0,
            kv_clients: 0,
            tokens: false,
            workers: u32::try_from(rng.between(1, 3)).unwrap_or(1),
            slots: 2,
            process_ms: 800,
            tasks: 0,
            tick_ms: rng.between(40, 100),
            election_ticks: rng.between(10, 20),
            log_tail_entries: rng.between(4, 200),
            flush_after_entries: rng.between(8, 200),
            snapshot_interval_ms: if rng.chance(500) { rng.between(1_000, 8_000) } else { 0 },
            inbox_max: if rng.chance(100) { 16 } else { 4_096 },
        }
    }

    fn add_faults(&mut self, draw: &mut Draw<'_>) {
        self.partition = draw.interval((2_000, 15_000));
        self.crash = draw.interval((2_000, 15_000));
        self.crash_all = draw.interval((10_000, 40_000));
        self.pause = draw.interval((3_000, 20_000));
        self.stall = draw.interval((2_000, 15_000));
        self.clock_jump = draw.interval((3_000, 20_000));
        self.full_disk = draw.interval((10_000, 40_000));
        self.low_disk = draw.interval((10_000, 40_000));
        self.failed_sync = draw.interval((20_000, 60_000));
        self.lost_disk = draw.interval((10_000, 40_000));
        self.corrupt_snapshot = draw.interval((5_000, 20_000));
        self.change = draw.interval((2_000, 12_000));
        self.transfer = draw.interval((2_000, 12_000));
        self.snapshot = draw.interval((1_000, 10_000));
        self.worker_death = draw.interval((3_000, 20_000));
        self.worker_pause = draw.interval((3_000, 20_000));
        self.worker_leave = draw.interval((3_000, 20_000));
        self.loss = draw.share(150);
        self.duplicates = draw.share(100);
        self.late = draw.share(40);
        self.stalls = draw.share(20);
        self.slow_fsyncs = draw.share(60);
        self.broken_snapshots = draw.share(500);
        self.crash_inside = draw.share(700);
        self.crash_voters = draw.share(60);
        self.late_reports = draw.share(100);
        self.drift_ppm = i64::try_from(draw.share(20_000)).unwrap_or(0);
        self.reorders = draw.rng.chance(draw.strength);
    }

    /// Adds the faults of `focus`. Keeps the other settings of the plan.
    pub fn focus_on(&mut self, focus: Focus, rng: &mut Rng) {
        match focus {
            Focus::Elections => self.focus_on_elections(rng),
            Focus::Snapshots => self.focus_on_snapshots(rng),
            Focus::Reads => self.focus_on_reads(rng),
            Focus::Leases => self.focus_on_leases(rng),
            Focus::Starts => self.focus_on_starts(rng),
            Focus::Races => self.focus_on_races(rng),
            Focus::Training => self.focus_on_training(rng),
            Focus::Tasks => self.focus_on_tasks(rng),
        }
    }

    fn focus_on_elections(&mut self, rng: &mut Rng) {
        self.crash = rng.between(500, 3_000);
        self.partition = rng.between(500, 3_000);
        self.cut_ms = rng.between(200, 2_000);
        self.transfer = rng.between(500, 4_000);
        self.power = 900;
        self.crash_voters = rng.between(20, 200);
        self.fsync_us = rng.between(2_000, 30_000);
        self.election_ticks = rng.between(5, 12);
    }

    fn focus_on_snapshots(&mut self, rng: &mut Rng) {
        self.partition = rng.between(1_000, 2_500);
        self.cut_ms = rng.between(800, 2_000);
        self.stall = rng.between(1_000, 5_000);
        self.stall_threads = 1;
        self.stall_ms = rng.between(2_000, 8_000);
        self.change = rng.between(500, 1_500);
        self.snapshot = rng.between(500, 3_000);
        self.log_tail_entries = rng.between(1, 4);
        self.flush_after_entries = rng.between(1, 8);
        self.think_us = rng.between(30_000, 100_000);
        self.faults_ms = self.faults_ms.min(40_000);
        self.election_ticks = rng.between(5, 12);
    }

    fn focus_on_reads(&mut self, rng: &mut Rng) {
        self.think_us = rng.between(5_000, 20_000);
        self.delay_us = (50, rng.between(200, 5_000));
        self.fsync_us = rng.between(200, 2_000);
        self.clients = u32::try_from(rng.between(4, 8)).unwrap_or(4);
        self.attempt_ms = rng.between(150, 600);
        self.reads = rng.between(400, 800);
        self.scattered_reads = rng.between(300, 1_000);
        self.partition = rng.between(1_000, 8_000);
        self.cut_ms = rng.between(200, 1_000);
        self.transfer = rng.between(1_000, 8_000);
        self.loss = rng.between(30, 150);
        self.stall = rng.between(300, 2_000);
        self.stall_threads = 1;
        self.stall_ms = rng.between(200, 1_000);
        self.election_ticks = rng.between(5, 12);
        self.faults_ms = FAULTS_MS_MIN;
    }

    fn focus_on_leases(&mut self, rng: &mut Rng) {
        self.workers = 3;
        self.late_reports = rng.between(100, 400);
        self.worker_pause = rng.between(2_000, 8_000);
        self.worker_death = rng.between(2_000, 8_000);
        self.think_us = rng.between(50_000, 200_000);
        self.raise_ms = rng.below(15_000);
    }

    fn focus_on_starts(&mut self, rng: &mut Rng) {
        self.start_timeout_ms = rng.between(200, 500);
        self.stall = rng.between(300, 700);
        self.stall_threads = 1;
        self.stall_ms = 1_000;
        // With many short tasks and a slow network, a stall often begins during a start.
        self.workers = 3;
        self.slots = 8;
        self.process_ms = 200;
        self.clients = 4;
        self.think_us = 50_000;
        self.reads = 200;
        self.delay_us = (5_000, 10_000);
        self.faults_ms = 20_000;
    }

    fn focus_on_races(&mut self, rng: &mut Rng) {
        self.late_decisions = rng.between(200, 500);
        self.uploads = 100;
        // About as long as a worker needs to learn of a stop and to report it.
        self.cancel_grace_ms = rng.between(50, 400);
        self.workers = 3;
        self.slots = 8;
        self.process_ms = 1_000;
        self.clients = 2;
        self.think_us = 60_000;
        self.reads = 100;
        self.faults_ms = 15_000;
    }

    fn focus_on_training(&mut self, rng: &mut Rng) {
        self.change = 0;
        self.lost_disk = 0;
        self.train_jobs = rng.between(50, 150);
        self.unruly = 300;
        self.workers = 3;
        self.slots = 4;
        self.clients = 2;
        self.reads = 500;
        self.elements_max = 4;
        self.process_ms = 300;
        self.crash = rng.between(2_500, 10_000);
        self.crash_all = rng.between(15_000, 50_000);
        self.crash_inside = rng.between(0, 500);
        self.power = 800;
        self.partition = rng.between(3_000, 12_000);
        self.cut_ms = rng.between(300, 2_000);
        self.transfer = rng.between(3_000, 12_000);
        self.late_reports = rng.between(10, 100);
        self.worker_death = rng.between(3_000, 12_000);
        self.worker_pause = rng.between(4_000, 15_000);
        self.worker_leave = rng.between(6_000, 20_000);
        self.loss = self.loss.max(rng.below(60));
        self.faults_ms = rng.between(30_000, 50_000);
        self.think_us = rng.between(150_000, 400_000);
        self.election_ticks = rng.between(5, 12);
    }

    fn focus_on_tasks(&mut self, rng: &mut Rng) {
        self.crash = rng.between(8_000, 20_000);
        self.crash_all = 120_000;
        self.partition = rng.between(8_000, 20_000);
        self.transfer = rng.between(8_000, 20_000);
        self.clock_jump = 60_000;
        self.loss = 20;
        self.late_reports = rng.between(10, 50);
        self.worker_pause = rng.between(2_000, 8_000);
        self.worker_death = rng.between(2_000, 8_000);
        self.worker_leave = rng.between(2_000, 8_000);
        self.workers = 5;
        self.slots = 4;
        self.clients = 4;
        self.think_us = 50_000;
        self.reads = 80;
        self.elements_max = 40;
        self.process_ms = 200;
        self.faults_ms = FAULTS_MS_MIN;
        self.delay_us = (50, rng.between(200, 2_000));
        self.fsync_us = rng.between(100, 2_000);
        self.election_ticks = 10;
        // A snapshot copies all state tables, which is slow with this many tasks.
        self.snapshot_interval_ms = 0;
        self.log_tail_entries = 5_000;
        self.flush_after_entries = 2_000;
        self.inbox_max = 4_096;
    }
}
