//! Limits of the leader's controllers: queue lengths, message sizes and delays.

use raftgrid_proto::limits::COMMAND_BYTES_MAX;

use crate::types::Millis;

/// Maximum number of commands in one proposal.
pub const BATCH_COMMANDS_MAX: usize = 64;
/// Maximum size of the commands in one proposal, in bytes. A single larger command is proposed
/// alone.
pub const BATCH_BYTES_MAX: usize = 192 << 10;
/// Maximum number of unanswered proposals.
pub const PROPOSALS_MAX: usize = 256;
/// Maximum number of heartbeats that wait for a quorum or a registration. Further ones are answered
/// with UNAVAILABLE.
pub const PENDING_HEARTBEATS_MAX: usize = 65_536;
/// Maximum number of registered nodes. One Raft group serves about 10,000 workers.
pub const NODES_MAX: usize = 16_384;
/// Number of checks of a node or a shape after which a scheduling pass pauses. They take about one
/// millisecond if the nodes are not in the CPU cache.
pub const PASS_PROBES_MAX: usize = 2_500;
/// Maximum number of tasks that one scheduling pass places.
pub const PASS_PLACED_MAX: usize = 256;
/// Maximum number of assignments in one AssignShards command. With the longest task ids, they take
/// less than 256 KiB.
pub const ASSIGNMENTS_PER_COMMAND_MAX: usize = 1_024;
/// A LoadReport ends with the node at which it reaches this size.
pub const LOAD_REPORT_BYTES_MAX: u32 = 128 << 10;
/// Maximum number of nodes in one LoadReport command.
pub const LOADS_PER_REPORT_MAX: usize = 1_000;
/// How long the log of an attempt is kept after its upload expiry.
pub const LOG_KEPT_MS: Millis = 7 * 24 * 60 * 60 * 1_000;
/// How long a shard's state is kept after its upload expiry if no contribution refers to it. Its
/// trainer may still send the contribution.
pub const STATE_UNNAMED_MS: Millis = 24 * 60 * 60 * 1_000;
/// How long an uploaded bundle is kept after its upload expiry if no spec names it.
pub const BUNDLE_UNUSED_MS: Millis = 24 * 60 * 60 * 1_000;
/// Maximum number of artifact deletions that one step proposes.
pub const DELETIONS_PER_STEP_MAX: usize = 64;
/// Delay after a step that reached this number.
pub const DELETIONS_PAUSE_MS: Millis = 10;
/// Delay before the leader tries again to delete an expired artifact that is still needed.
pub const REFUSED_EXPIRY_PAUSE_MS: Millis = 10 * 60 * 1_000;

/// How long to wait for the answer to a proposal. After that it counts as lost, so that a dropped
/// answer cannot block its subject forever.
pub const PROPOSAL_ANSWER_MS: Millis = 15_000;
/// How long to wait for the result of an aggregation. Repeating one is harmless.
pub const AGGREGATE_ANSWER_MS: Millis = 600_000;
/// Delay before a retry after a refused or lost proposal.
pub const RETRY_PAUSE_MS: Millis = 100;
/// Maximum time between an accepted proposal and the matching row change. After that, the subject
/// is free again.
pub const SETTLE_MS: Millis = 50;
/// Minimum time between two load reports.
pub const LOAD_REPORT_EVERY_MS: Millis = 2_000;
/// How often a node with constant load is reported.
pub const LOAD_REPORT_IDLE_MS: Millis = 10_000;
/// Smallest relative change of a load that is reported.
pub const LOAD_STEP: f64 = 0.02;
/// Maximum number of nodes that a task avoids because it failed there. The oldest is forgotten
/// first.
pub const AVOIDED_NODES_MAX: usize = 16;
/// A node that is lost within this time after the start of a task may have been ended by the task.
/// Includes the time until the loss is noticed.
pub const SUDDEN_LOSS_MS: u64 = 120_000;
/// A task is held back when it has suddenly lost this many nodes. After one more loss, the task
/// fails or its job pauses.
pub const HELD_BACK_NODES: usize = 2;
/// How long such a task waits before its next attempt.
pub const HELD_BACK_MS: u64 = 10 * 60_000;
/// The same if only one node is left.
pub const LAST_NODE_HELD_BACK_MS: Millis = 60 * 60 * 1_000;
/// How often to check whether such a task may start.
pub const HELD_BACK_CHECK_MS: u64 = 5_000;
/// What each node of a large fleet adds to the heartbeat interval of idle workers.
pub const IDLE_HEARTBEAT_MS_PER_NODE: Millis = 6;
/// The heartbeats of idle workers of a large fleet arrive in bursts, this far apart. A heartbeat
/// that wakes the replicas by itself costs several times as much as one in a burst.
pub const HEARTBEAT_BURST_MS: Millis = 2_000;
/// Shortest heartbeat interval with bursts.
pub const BURSTING_INTERVAL_MS_MIN: Millis = 5 * HEARTBEAT_BURST_MS;
/// Up to this number of nodes, idle workers send heartbeats at the configured interval.
pub const SMALL_FLEET: usize = 200;
/// Maximum number of changed nodes that one scheduling pass indexes.
pub const HOSTS_REINDEXED_MAX: usize = 256;
/// Maximum number of shapes kept without waiting tasks. Their search state may be useful again.
pub const IDLE_SHAPES_MAX: usize = 256;
/// How long the first task in line waits for room before nodes are reserved for it. Without a
/// reservation, smaller tasks could starve it. A gang gets its reservation immediately. After
/// the same time, a task returns to a node on which it failed twice, so that it never reserves a
/// node that it doesn't use.
pub const HOLD_AFTER_MS: Millis = 30_000;
/// Maximum duration of a reservation made by a preemption. It is longer than the grace of a
/// stopping task.
pub const PREEMPTION_HOLD_MS: Millis = 60_000;
/// Maximum number of preemptions in one plan.
pub const VICTIMS_PER_PLAN_MAX: usize = 16;
/// Maximum number of tasks that one step preempts on draining nodes.
pub const DRAINED_PER_STEP_MAX: usize = 64;
/// Maximum number of waiting tasks counted to determine a task's position in its queue.
pub const EXPLAINED_POSITION_MAX: usize = 100_000;
/// Waiting time that is worth one step of priority.
pub const AGEING_MS: u64 = 30_000;
/// How often timeouts of tasks are checked.
pub const DEADLINE_CHECK_MS: Millis = 500;
/// How long round 0 waits for trainers that have a node but are not ready yet.
pub const FIRST_ROUND_WAIT_MS: Millis = 3_000;
/// A trainer of an elastic job hangs if it needs so many times as long as the others, and two
/// leases more.
pub const HANG_FACTOR: u64 = 5;
/// Number of committed rounds from which the usual time of a job's rounds is taken. It is their
/// median, so the rounds during one outage don't change it.
pub const USUAL_ROUNDS: usize = 64;
/// Maximum number of trainers that work on a straggler.
pub const COMPUTATIONS_MAX: usize = 3;
/// How long a shard waits for another trainer after the results of every reachable trainer were
/// refused. After that, the job is REJECTED.
pub const REFUSED_WAIT_MS: Millis = 20_000;
/// Delay after the first failed aggregation. Each further failure adds the same amount.
pub const AGGREGATE_PAUSE_MS: Millis = 500;
/// Longest delay after a failed aggregation.
pub const AGGREGATE_PAUSE_MS_MAX: Millis = 10_000;
/// Number of aggregations of one round that fail because of its data, after which the job fails.
pub const AGGREGATE_DATA_ERRORS_MAX: u32 = 2;
/// Number of other failed aggregations of one round after which the job is paused: about five
/// minutes.
pub const AGGREGATE_FAILURES_MAX: u32 = 40;
/// A tick that fires later than this counts as missed. The schedule's catch-up policy decides what
/// happens to it.
pub const TICK_LATE_MS: u64 = 60_000;
/// Maximum number of missed ticks that a schedule with `catch_up = all` fires. Older ones are
/// skipped.
pub const CATCH_UP_TICKS_MAX: usize = 100;
/// Maximum number of missed ticks that are counted one by one. Beyond it, the count is approximate.
pub const TICKS_COUNTED_MAX: usize = 10_000;
/// Maximum number of schedules that one step fires.
pub const SCHEDULES_PER_STEP_MAX: usize = 256;
/// Maximum number of ResolveDependents commands that one step proposes.
pub const UNRESOLVED_PER_STEP_MAX: usize = 64;
/// Rows that a new leader loads between two steps. It always finishes the job that it has begun.
pub const LOADED_PER_STEP_MAX: usize = 2_000;
/// About so many jobs and tasks are deleted in one step because they ended long ago.
pub const DELETED_PER_STEP_MAX: usize = 64;
/// How long ended jobs and tasks are kept by default: 90 days.
pub const RETENTION_MS_DEFAULT: Millis = 90 * 24 * 60 * 60 * 1_000;
/// How many jobs without a model, and how many tasks, are kept for each group by default.
pub const RETENTION_MAX_DEFAULT: usize = 10_000;
/// How long an ended job or task is kept, however many there are.
pub const RETENTION_MS_MIN: Millis = 10 * 60 * 1_000;
/// How long the history of keys is kept by default: an hour.
pub const KV_HISTORY_MS_DEFAULT: Millis = 60 * 60 * 1_000;
/// Revisions, and bytes of older versions, above which the older half of the history is deleted.
pub const KV_HISTORY_CHANGES_MAX: u64 = 1_000_000;
pub const KV_HISTORY_BYTES_MAX: u64 = 1 << 30;
/// Time between a compaction and the deletion of its rows. Longer than a watch takes to notice that
/// nothing has changed for it.
pub const KV_SWEEP_DELAY_MS: Millis = 15_000;
/// Leases of keys that one step ends.
pub const KV_LEASES_ENDED_PER_STEP_MAX: usize = 256;
/// Delay between the two phases of a deletion. In the first, the replicas delete the bytes; in the
/// second, the row is removed.
pub const DELETE_CONFIRM_MS: Millis = 30_000;

const _: () = assert!(BATCH_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!(ASSIGNMENTS_PER_COMMAND_MAX * 200 < COMMAND_BYTES_MAX);
const _: () =
    assert!(3 * DELETED_PER_STEP_MAX <= raftgrid_state_machine::limits::ENDED_PER_COMMAND_MAX);

/// A node without heartbeats and leases is deleted after this time, in milliseconds.
pub const GONE_AFTER_MS: u64 = 10 * 60 * 1_000;
/// Time for a worker to store outputs and to report, after the grace period of its task, in
/// milliseconds.
pub const STOP_EXTRA_MS: u64 = 2_000;
/// Longest grace period of a worker that the leader waits for, in milliseconds.
pub const STOP_GRACE_MS_MAX: u64 = 60 * 60 * 1_000;
/// A job that is blocked waits for so many lease TTLs before it takes slots from a later one.
pub const DEADLOCK_WAIT_LEASES: u64 = 3;
/// How far the estimate of cluster time may be ahead of a row that has just arrived.
pub const CLOCK_AHEAD_MS_MAX: u64 = 500;

/// Members of gangs with neighbors send so many heartbeats in the time of a usual one.
pub(crate) const GANG_HEARTBEATS: u64 = 4;
/// The shortest time between two of them.
pub(crate) const GANG_HEARTBEAT_MS_MIN: u64 = 250;
/// How often a worker with a late heartbeat asks for a new leader, for each so many nodes.
pub(crate) const LEADER_CHECK_MS: u64 = 100;
pub(crate) const LEADER_CHECK_NODES: usize = 64;
/// How often the gangs are checked for hangs. An older activity of a member proves nothing.
pub(crate) const HANG_CHECK_MS: u64 = 1_000;
pub(crate) const ACTIVITY_VALID_MS: u64 = 10_000;
/// An idle gang restarts after at least this time.
pub(crate) const HANG_RESTART_MS: u64 = 60_000;
/// It may be idle for so many times as long as before.
pub(crate) const HANG_IDLE_FACTOR: u64 = 2;
/// A gang that spins may do so for so many times its longest pause.
pub(crate) const HANG_PAUSE_FACTOR: u64 = 10;
/// The first restart multiplies the limits by this, and each further one doubles them.
pub(crate) const HANG_RESTART_FACTOR: u64 = 10;
/// A gang grows only within this time after a checkpoint is stored.
pub(crate) const FRESH_CHECKPOINT_MS: u64 = 2_000;
/// If it has the same size afterwards, it doesn't try again for this time.
pub(crate) const GROWTH_RETRY_MS: u64 = 10 * 60 * 1_000;
