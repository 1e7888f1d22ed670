//! Limits of a replica. Times are in milliseconds, unless a name says otherwise.

use raftgrid_proto::limits::{HEARTBEAT_MAX_MS, HEARTBEATS_PER_POLL};

// Change feed.

/// Bytes of the newest changes that the change feed always keeps, for callers that read and then
/// wait.
pub const FEED_BYTES_MIN: usize = 2 << 20;
/// Bytes of changes that the change feed keeps for a cursor that lags.
pub const FEED_BYTES_MAX: usize = 256 << 20;
/// After this many entries without a read, a follower applies entries in batches. Unless a client
/// waits, it also learns of commits later.
pub const UNREAD_ENTRIES_MAX: u64 = 200;
/// Longest time until the control loop learns of an entry that changed only keys.
pub const KEY_CHANGES_DELAY_MS: u64 = 50;

// Watches of keys.

/// Changes of keys, and their bytes, that a watch reads at once.
pub const EVENTS_READ_MAX: usize = 1_000;
pub const EVENTS_READ_BYTES_MAX: usize = 1 << 20;
/// Bytes of the newest changes that all watches share. Their encodings take as much again.
pub const EVENTS_KEPT_BYTES_MAX: usize = 4 << 20;
/// Watches of a stream up to which their keys are told apart. With more, any change wakes the
/// stream.
pub const WATCHED_APART_MAX: usize = 64;

// Proposals and membership.

/// How long the replica waits for the outcome of its own proposals.
pub const PROPOSE_WAIT_MS: u64 = 10_000;
/// Threads that forward commands to the leader.
pub const FORWARD_THREADS: usize = 4;
/// Membership changes that run at the same time.
pub const MEMBER_CHANGE_THREADS: usize = 4;
/// Membership changes that may wait for each other.
pub const MEMBER_CHANGES_WAITING_MAX: usize = 16;
/// How long a standby may take to catch up before it replaces a voter.
pub const STANDBY_CATCH_UP_MS: u64 = 600_000;
/// How often a membership change checks whether it can continue.
pub const MEMBERSHIP_POLL_MS: u64 = 50;

// Reads.

/// Reads that may wait for a read index on a follower.
pub const READS_WAITING_MAX: usize = 65_536;
/// Requests for a read index that a follower has in flight to one leader. Further reads share the
/// next request.
pub const READ_INDEX_REQUESTS_MAX: usize = 2;
/// How long a follower waits for a read index.
pub const READ_INDEX_TIMEOUT_MS: u64 = 2_000;
/// How long a read may be retried with a new leader after its request failed.
pub const READ_WAIT_MS: u64 = 5_000;
/// How long a read waits until its index is applied. Then the caller is sent to the leader.
pub const READ_APPLY_WAIT_MS: u64 = 1_000;
/// How long a readiness check waits until the committed entries are applied.
pub const READY_WAIT_MS: u64 = 1_000;

// Leader and workers.

/// Inputs that may wait for the control loop.
pub const LEADER_INBOX_MAX: usize = 16_384;
/// How long the heartbeat of an idle worker may wait for others, to share a step and a read index
/// with them.
pub(crate) const HEARTBEAT_BATCH_MS: u64 = 50;
/// The longest wait of a long poll.
pub const POLL_WAIT_MS_MAX: u32 = 30_000;
/// The same for a worker's poll for tasks. A node has only one of these.
pub const WORKER_POLL_WAIT_MS_MAX: u64 = HEARTBEAT_MAX_MS * HEARTBEATS_PER_POLL;
/// Tasks in one answer to a poll.
pub const POLL_TASKS_MAX: usize = 1_024;
/// Size of the tasks in one answer, except that the first task may be larger. A message holds 4
/// MiB.
pub const POLL_BYTES_MAX: usize = 2 << 20;
/// After this time, a poll returns a task again that the worker has not started.
pub const TASK_RESEND_MS: u64 = 2_000;

// Pools.

/// Snapshots that may wait to be made.
pub const SNAPSHOTS_WAITING_MAX: usize = 4;
/// Jobs that may wait in each of the other pools.
pub const POOL_WAITING_MAX: usize = 1_024;
/// Threads that aggregate gradients. As many store the parts of updates.
pub const AGGREGATE_THREADS: usize = 2;
/// An update is cut into parts of at least this size, unless that leaves only one.
pub const UPDATE_PART_BYTES_MIN: u64 = 1 << 20;
/// Threads that finish uploads. An upload that waits for another replica or for model 0 needs none.
pub const UPLOAD_THREADS: usize = 8;

// Metrics and disk.

/// Minimum time between two counts of the rows, for metrics. It is longer if counting takes more
/// than 1 % of it.
pub const ROW_COUNTS_INTERVAL_MS: u64 = 10_000;
/// Train jobs that have series in the metrics.
pub const TRAIN_METRICS_JOBS_MAX: usize = 100;
/// Reported metrics of one train job that have a series.
pub const TRAIN_METRICS_NAMES_MAX: usize = 16;
/// Disk checks after which a replica reports its artifact budget again, if the report was lost.
pub(crate) const BUDGET_RETRY_CHECKS: u32 = 2;

// Transfers of artifacts.

/// How long a peer that didn't answer is tried last.
pub const UNRESPONSIVE_PEER_MS: u64 = 10_000;
/// How often the fragment of a state asks whether the sum of its job has ended.
pub const SEALED_ROUND_POLL_MS: u64 = 50;
/// If a transfer makes no step for this long, the next peer is tried in parallel.
pub const HEDGE_AFTER_MS: u64 = 300;
/// Bytes of a transfer for each millisecond that is added to `HEDGE_AFTER_MS`. The receiver fsyncs
/// the bytes before it answers.
pub const HEDGE_BYTES_PER_MS: u64 = 256 * 1024;
/// An upload that is not committed is deleted after this much cluster time.
pub const UPLOAD_EXPIRES_MS: u64 = 600_000;
/// Bytes of an upload for each millisecond that is added to `UPLOAD_EXPIRES_MS`. This is a fifth
/// of a link of 10 Mbit/s, which other artifacts use too.
pub const UPLOAD_BYTES_PER_MS: u64 = 256;

// Scrubber.

/// How often a replica looks for missing fragments.
pub const REPAIR_SCAN_MS: u64 = 2_000;
/// Pause after all artifacts were checked.
pub const REPAIR_SCAN_AGAIN_MS: u64 = 10_000;
/// The longest delay before a failed repair is tried again. The first one is `REPAIR_SCAN_MS`.
pub const REPAIR_RETRY_MS_MAX: u64 = 5 * 60_000;
/// Artifacts checked at a time.
pub const REPAIR_ROWS_MAX: usize = 1_024;
/// Maximum speed of repairs, in bytes per millisecond, so that they don't slow down other work.
pub const REPAIR_BYTES_PER_MS: u64 = 64 * 1024;
/// The longest pause after the repair of an artifact.
pub const REPAIR_PAUSE_MS_MAX: u64 = 10_000;
/// Bytes of fragments that are verified at a time.
pub const SCRUB_BYTES_PER_LOOK: u64 = 16 * 1024 * 1024;
/// Time from the start of a replica until it begins to verify its fragments.
pub const SCRUB_FIRST_MS: u64 = 10 * 60_000;
/// How often each fragment is verified.
pub const SCRUB_AGAIN_MS: u64 = 24 * 3_600_000;
/// Artifacts with corrupt fragments that are remembered until they are repaired.
pub const CORRUPT_REMEMBERED_MAX: usize = 4_096;

// Training.

/// How long a trainer that doesn't send model 0 waits for it.
pub const MODEL_WAIT_MS: u64 = 5_000;
/// How long an upload waits until this replica has applied the trainer's lease.
pub const CATCH_UP_MS: u64 = 5_000;
/// Jobs with their tensor names and shapes in memory, to check gradients against.
pub const LAYOUTS_KEPT_MAX: usize = 16;

/// Number of jobs for which a replica makes checkpoints at the same time.
pub const CHECKPOINT_THREADS: usize = 4;
/// Number of updates that one pass over a model applies. Each has up to 16 open files.
pub const UPDATES_PER_PASS_MAX: usize = 8;
/// A checkpoint is due when the updates since the last one have this many times its size.
pub const CHECKPOINT_AFTER_SIZES: u64 = 2;
/// Or after this many updates. A replica that lacks the newest model applies each of them.
pub const CHECKPOINT_AFTER_UPDATES: u64 = 16;
/// If checkpoints fail or lag for so many updates, a sum waits until its model is stored.
pub const CHAINED_UPDATES_MAX: u64 = 64;
/// How long a download waits for an artifact that another thread decodes or derives.
pub const PREPARATION_WAIT_MS: u64 = 5_000;
/// How long a replica remembers that it had no space for the gradient of a trainer that is gone.
pub const SPACE_REFUSAL_KEPT_MS: u64 = 3_600_000;
/// A train job that needs less disk space always starts, and waits if the space is missing.
pub const DISK_NEED_BYTES_MIN: u64 = 64 << 20;
/// How long a worker that offers a gradient may take to answer at its slice port. Otherwise the
/// replicas store the gradient.
pub const HOLDER_PROBE_MS: u64 = 5_000;
/// Jobs that may wait for the slices of their workers at once. Each has a thread of its own.
pub const SLICED_SUMS_MAX: usize = 1_024;
/// After so long without a job, a thread of a blocking pool ends.
pub const POOL_IDLE_MS: u64 = 60_000;
/// How long a worker may take for an answer, beside the time for the slices in transit.
pub const HOLDER_SILENCE_MS: u64 = 30_000;
/// The slowest link for which that time is enough: 1 Mbit/s.
pub const SLICE_BYTES_PER_MS_MIN: u64 = 125;
/// Failed calls in a row after which the gradient of a worker is withdrawn.
pub const HOLDER_ATTEMPTS_MAX: u32 = 4;
/// Pause between these calls.
pub const HOLDER_PAUSE_MS: u64 = 750;
/// How often a sum that waits for a slice checks that its holders still have their leases.
pub const SLICE_CHECK_EVERY_MS: u64 = 250;

const _: () = assert!(
    raftgrid_proto::limits::COMMAND_BYTES_MAX <= raftgrid_raft_driver::limits::PAYLOAD_BYTES_MAX
);
const _: () = assert!(READ_INDEX_TIMEOUT_MS < READ_WAIT_MS);
const _: () = assert!(FEED_BYTES_MIN <= FEED_BYTES_MAX);

/// A job fails if its last model can't be stored so many times, although all replicas answer.
pub(crate) const LAST_MODEL_ATTEMPTS_MAX: u32 = 6;
