//! Limits of the state machine. Changing one changes what replicas accept, so it needs a new
//! cluster version.

use raftgrid_proto::limits::{
    COMMAND_BYTES_MAX, ID_BYTES_MAX, JOB_NAME_BYTES_MAX, KV_INLINE_BYTES_MAX, KV_KEY_BYTES_MAX,
    KV_VALUE_BYTES_MAX, MESSAGE_BYTES_MAX, REQUIREMENTS_BYTES_MAX, SLOTS_MAX, TASK_DATA_BYTES_MAX,
};

// Log and general fields

/// Commands in one entry. The number of a command in its position has 16 bits.
pub const COMMANDS_PER_ENTRY_MAX: u64 = 1 << 16;
/// Bytes of metrics, platform fingerprints, addresses and similar texts.
pub const NOTE_BYTES_MAX: usize = 4 << 10;
/// Bytes of the id of a replica's data directory.
pub const STORE_UUID_BYTES: usize = 16;

// Requests

/// Answers that are kept for retries.
pub const REQUESTS_MAX: u64 = 1_000_000;
/// The shortest time for which an answer is kept, in cluster time.
pub const REQUEST_AGE_MS_MIN: u64 = 2 * 60 * 1_000;
/// The longest time for which an answer is kept, in cluster time.
pub const REQUEST_AGE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
/// How far the time in a request id can be ahead of cluster time. A later time counts as this one.
/// Otherwise a client with a wrong clock would make the requests of all others look too old.
pub const REQUEST_AHEAD_MS_MAX: u64 = 60 * 1_000;
/// Old answers that one command deletes. More than one, so that the table can shrink.
pub const REQUESTS_FORGOTTEN_PER_COMMAND: usize = 4;

// Tasks

/// Bytes of an encoded task spec.
pub const SPEC_BYTES_MAX: usize = 32 << 10;
/// Labels, constraints and environment variables, each.
pub const LABELS_MAX: usize = 64;
/// The highest limit for the number of a task's processes.
pub const LIMIT_MAX: u64 = 1 << 50;
/// Retries after failures of a task's own, if its spec doesn't say how many.
pub const MAX_RETRIES_DEFAULT: u32 = 3;
/// Time from a first failure until a task or gang gets its retries back.
pub const RETRY_WINDOW_MS: u64 = 24 * 3_600_000;
/// Retries in all windows together, as a multiple of `max_retries`. This ends a task that always
/// fails after a long run.
pub const RETRIES_TOTAL_FACTOR: u32 = 4;
/// Reported node failures and exits with code 75 that use up no retry. After this many, the task is
/// the more likely cause. Lost nodes and drains don't count. An accepted gradient resets the count.
pub const NODE_FAILURES_FREE: u32 = 5;
/// Longest pause before the next attempt.
pub const BACKOFF_MS_MAX: u64 = 60 * 60 * 1_000;
/// An inline piece of a log takes further writes until it has so many bytes.
pub const LOG_ROW_BYTES: usize = 4 << 10;
/// Attempts in a task's row. Older ones are only counted.
pub const ATTEMPTS_KEPT_MAX: usize = 8;
/// Bytes of the reason of each attempt.
pub const ATTEMPT_REASON_BYTES_MAX: usize = 160;
/// How often a user can retry a failed task.
pub const MANUAL_RETRIES_MAX: u32 = 100;
/// Tasks that one task can wait for.
pub const DEPENDENCIES_MAX: usize = 256;
/// Waiting tasks that one command releases. The leader proposes further commands for the others.
pub const DEPENDENTS_PER_COMMAND: usize = 256;

// Nodes and scheduling

/// Memory of a task or node: 1 PiB.
pub const MEMORY_BYTES_MAX: u64 = 1 << 50;
/// Slots of a node that doesn't say how many it has, such as legacy agents.
pub const SLOTS_DEFAULT: u32 = 8;
/// Assignments in one command.
pub const ASSIGNMENTS_MAX: usize = 1_024;
/// Failures that are kept of each trainer, and elections of each train job.
pub const FAILURES_KEPT_MAX: u64 = 128;
/// Expired rows of the table `Accounting` that each new row deletes.
pub const ACCOUNTS_DELETED_MAX: usize = 8;
/// Nodes in one `LoadReport`.
pub const LOADS_MAX: usize = 4_096;
/// Queues.
pub const QUEUES_MAX: usize = 1_000;
/// Highest weight of a queue.
pub const QUEUE_WEIGHT_MAX: u32 = 1_000;
/// Highest weight of a preference.
pub const PREFERENCE_WEIGHT_MAX: u32 = 100;

// Jobs

pub use raftgrid_proto::limits::DAG_TASKS_MAX;
/// Dependencies between the tasks of a dag.
pub const DAG_EDGES_MAX: usize = 8_192;
/// Bytes of the name of a task in a dag. Its id is `<job>/<name>`.
pub const DAG_NAME_BYTES_MAX: usize = 56;
/// Ended jobs and tasks that one command may name to delete them.
pub const ENDED_PER_COMMAND_MAX: usize = 256;
/// Rows of ended jobs and tasks that one command deletes, without the rows of indexes.
pub const ROWS_REMOVED_PER_COMMAND: usize = 1_024;
/// Names of artifacts, and keys, that one command reads to find the checkpoints of a task.
pub const OUTPUTS_READ_MAX: usize = 1_024;
/// Elements of an array.
pub const ARRAY_ELEMENTS_MAX: u64 = 1_000_000;
/// Elements in one row of an array's bitmap.
pub const ARRAY_CHUNK: u32 = 8_192;
/// Elements that are tasks at once.
pub const ARRAY_WINDOW_MAX: u32 = 1_024;
/// The same, if the array doesn't say how many.
pub const ARRAY_WINDOW_DEFAULT: u32 = 256;
/// Elements that one command submits as tasks.
pub const ELEMENTS_PER_COMMAND_MAX: u32 = 64;
/// Rows of the bitmap that one command searches for failed elements.
pub const CHUNKS_PER_COMMAND_MAX: u32 = 16;
/// How often the failed elements of an array can be retried.
pub const ARRAY_RETRIES_MAX: u32 = 100;
/// Parameters of a sweep.
pub const SWEEP_PARAMETERS_MAX: usize = 32;
/// Bytes of all values of a sweep.
pub const SWEEP_BYTES_MAX: usize = 64 << 10;
/// Bytes of the name of a parameter.
pub const PARAMETER_NAME_BYTES_MAX: usize = 64;

// Schedules

/// Schedules.
pub const SCHEDULES_MAX: usize = 10_000;
/// Open runs of a schedule that are remembered beside the newest one.
pub const EARLIER_RUNS_MAX: usize = 64;
/// Bytes of a schedule's id. The name of a run, `sched.<id>.hand-<position>`, must be a valid job
/// name.
pub const SCHEDULE_ID_BYTES_MAX: usize = 32;
/// Bytes of a cron line, and of the name of a time zone.
pub const CRON_BYTES_MAX: usize = 256;
/// How far a tick can be ahead of cluster time. The leader's estimate of cluster time can be ahead
/// of the one in the entry.
pub const TICK_AHEAD_MS_MAX: u64 = 60 * 1_000;

// Training

/// Shards of a train job.
pub const SHARDS_MAX: u32 = 1_024;
/// Trainers of a job. One command creates all of them.
pub const TRAINERS_MAX: u32 = 256;
/// The relative distance up to which a replay may differ by the order of sums. A larger one shows
/// that the script has lost a part of its state.
pub const REPLAY_DISTANCE_MAX: f64 = 0.1;
/// Rows of an epoch, and rows that a shard uses in all epochs.
pub const DATA_ROWS_MAX: u64 = 1 << 62;
/// Assignments of a round.
pub const ROUND_ASSIGNMENTS_MAX: usize = 4 * SHARDS_MAX as usize;
/// Refused results in the row of a contribution. Further ones are only counted.
pub const REFUSED_MAX: usize = 8;
/// Rounds in which an attempt stores its gradients after a withdrawal. Each further withdrawal
/// multiplies them by this number.
pub const OFFER_PAUSE_ROUNDS: u64 = 4;
/// After so many rejected contributions where another node's were accepted, a node is quarantined
/// for the job.
pub const QUARANTINE_REFUSALS: u32 = 3;
/// Nodes for which a job counts rejected contributions.
pub const QUARANTINED_NODES_MAX: usize = 64;
/// If the contribution for a shard is rejected on so many nodes, the job ends.
pub const REJECTING_NODES_MAX: usize = 2;
/// Shortest deadline of a round. No gradient could arrive before a shorter one.
pub const ROUND_DEADLINE_MS_MIN: u64 = 100;
/// Longest deadline of a round: 30 days.
pub const ROUND_DEADLINE_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Extensions of one round.
pub const EXTENSIONS_MAX: u32 = 1_000;
/// Missing shards that the reason of a paused or failed job lists.
pub const MISSING_SHARDS_NAMED: usize = 8;

/// Lines of the lineage of a job. Each command that changes the job writes them.
pub(crate) const LINEAGE_MAX: usize = 16;
/// Missing shards that are listed for an open round.
pub const MISSING_SHARDS_SHOWN: usize = 64;
/// Rounds that the ledger keeps completely. Of older ones, the hash chain and the counters remain.
pub const LEDGER_ROUNDS: u64 = 100;
/// Rounds whose gradients are always kept. Those of round r are needed until model r + 2 is
/// committed.
pub const RETAIN_ROUNDS_MIN: u64 = 2;
/// Rounds whose gradients are kept if they take more than their share of the budget.
pub const RETAIN_ROUNDS_DEFAULT: u64 = 3;
/// Artifacts that make up the update of one round. The workers wait while the last one is stored.
pub const UPDATE_PARTS_MAX: usize = 64;
/// Models of one job that are kept in any case.
pub const MODELS_KEPT_MIN: u64 = 3;
/// The newest artifacts of a job above its quota that are searched for unclaimed uploads.
pub const UNCLAIMED_UPLOADS_MAX: usize = 1_024;
/// Rounds of a job from which another one can begin.
pub const KEPT_ROUNDS_MAX: usize = 64;
/// A job with many shards keeps fewer rounds, so that they have at most this many states.
pub(crate) const KEPT_STATES_MAX: usize = 4_096;
/// Bytes of a job's optional history, if it doesn't set a budget.
pub(crate) const KEEP_BYTES_DEFAULT: u64 = 10 << 30;
/// The newest gradients and the newest models each get one in so many bytes of that budget.
pub(crate) const RECENT_SHARE_OF_HISTORY: u64 = 10;
/// History leaves one in so many bytes of a quota free, beside the room for a round.
pub(crate) const FREE_SHARE_OF_QUOTA: u64 = 10;
/// Models and rounds that one upload may displace: about the whole history of a job.
pub(crate) const HISTORY_RELEASES_PER_UPLOAD: usize = 256;
/// The updates between two checkpoints have up to so many times the size of one.
pub(crate) const CHAIN_CHECKPOINT_SIZES: u64 = 3;
/// Rounds and models that one commit deletes because of a quota.
pub(crate) const HISTORY_RELEASES_PER_COMMIT: u64 = 16;
/// Among so many of the newest trainings, a job looks for history that can make room for it.
pub(crate) const SHRUNK_JOBS_MAX: usize = 1_024;
/// Points of its curve that a job takes over from its origin.
pub(crate) const COPIED_POINTS_MAX: u64 = 1_024;
/// Rounds whose gradients one commit deletes.
pub const RELEASED_ROUNDS_PER_COMMIT: u64 = 4;
/// Newest rounds whose metrics are all kept, a power of two. Of older ones, fewer and fewer are
/// kept (`commands/training/curves.rs`).
pub const CURVE_ROUNDS: u64 = 4_096;
/// Most bytes in a page of a list. A page with one row may be larger.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

// Artifacts

/// Bytes of a name with a version, such as `NAME@7` or `JOB/model@7`.
pub const NAMED_BYTES_MAX: usize = ID_BYTES_MAX + 32;
/// One command reads at most this many references to learn whether an artifact is still needed.
pub const REFERENCES_READ_MAX: usize = 4_096;
/// Versions of one name.
pub const NAME_VERSIONS_MAX: usize = 1_000;
/// Names of one artifact.
pub const ARTIFACT_NAMES_MAX: usize = 64;
/// After so many rounds, the leader moves the new rows of an archive into an artifact.
pub const ARCHIVE_EVERY_ROUNDS: u64 = 64;
/// Rounds that one command moves into an artifact.
pub const ARCHIVED_PER_COMMAND_MAX: u64 = 4 * ARCHIVE_EVERY_ROUNDS;
/// Segments of an archive are merged up to this size. A reader holds one in memory.
pub const SEGMENT_BYTES_MAX: u64 = 32 << 20;
/// Rounds for which a job keeps the inputs of a step that waits for its third computation.
pub const DISPUTE_ROUNDS: u64 = 16;
/// A job blames one node for each so many trainers, or at least one. Beyond that, the script is the
/// likelier cause.
pub const TRAINERS_PER_FAULTY_NODE: u32 = 4;
/// Replicas in one placement.
pub const PLACEMENT_MAX: usize = 16;
/// Receipts in one command.
pub const RECEIPTS_MAX: usize = 32;
/// Highest generation of fragments. The number of a fragment's file has 56 bits for it.
pub const GENERATION_MAX: u64 = (1 << 56) - 1;

// Replicated keys

/// Bytes of all versions of all keys, without out-of-line values.
pub const KV_BYTES_MAX: u64 = 8 << 30;
/// What a version counts in addition to its key and value.
pub const KV_VERSION_BYTES: u64 = 64;
/// Comparisons, and operations in each branch, of a transaction.
pub const KV_OPERATIONS_MAX: usize = 128;
/// Comparisons and operations in a transaction with all its inner ones.
pub const KV_TREE_MAX: usize = 1_024;
/// Transactions inside each other.
pub const KV_DEPTH_MAX: usize = 8;
/// Rows that one transaction reads, and so also the keys that it deletes.
pub const KV_ROWS_PER_COMMAND: usize = 100_000;
/// Bytes that the ranges of one transaction hold, and that one part of the end of a lease deletes.
pub const KV_BYTES_PER_COMMAND: usize = 32 << 20;
/// Bytes of the keys and inline values that one transaction deletes. They move to the history, so
/// each replica holds them in memory several times.
pub const KV_DELETED_BYTES_MAX: usize = 256 << 20;
/// Memory of a row in a range, in addition to its key and value.
pub const KV_ROW_MEMORY_BYTES: usize = 128;
/// Bytes of the keys and values that a transaction returns. They must fit into a message.
pub const KV_REPLY_BYTES_MAX: usize = 3 << 20;
/// Keys that one command deletes when their lease ends.
pub const KV_LEASE_KEYS_PER_COMMAND: usize = 10_000;
/// Leases.
pub const KV_LEASES_MAX: u64 = 1_000_000;
/// Shortest and longest lease, in seconds.
pub const KV_LEASE_S_MIN: u64 = 1;
pub const KV_LEASE_S_MAX: u64 = 9_000_000_000;
/// Old changes that one command deletes.
pub const KV_SWEPT_PER_COMMAND: usize = 1_000;
/// Keys that are deleted when a job ends. One command deletes all of them.
pub const KV_JOB_ROWS_MAX: usize = 1_024;

// Views

/// A list scans a range of tasks if it has at most so many rows for each wanted one. Otherwise it
/// reads the wanted rows one by one.
pub const SCANNED_PER_WANTED: u64 = 4;
/// Nodes in the explanation of a waiting task.
pub const EXPLAINED_NODES_MAX: usize = 100;

/// Tokens of users and invitations. Those of workers don't count.
pub const TOKENS_MAX: usize = 10_000;
/// Tokens of workers that have left, and that a new user or invitation doesn't delete.
pub const TOKENS_WITHOUT_NODE_MAX: usize = 4_096;
/// Workers that can join with one invitation.
pub const INVITATION_USES_MAX: u32 = 16_384;
/// Groups that a node can be bound to.
pub const NODE_GROUPS_MAX: usize = 64;
/// How long a node that has joined keeps its name without a heartbeat.
pub const JOIN_GRACE_MS: u64 = 60_000;
/// Groups in a list.
pub const GROUPS_LISTED_MAX: usize = 10_000;
/// Default quota of a group. It is well below what the cluster can hold.
pub const GROUP_OPEN_TASKS_DEFAULT: u64 = 100_000;
pub const GROUP_KEY_BYTES_DEFAULT: u64 = KV_BYTES_MAX / 16;
pub const GROUP_SPEC_BYTES_DEFAULT: u64 = 128 << 20;
pub const GROUP_RECORD_BYTES_DEFAULT: u64 = 4 << 30;
pub const GROUP_SCHEDULES_DEFAULT: u64 = SCHEDULES_MAX as u64 / 10;
pub const GROUP_LEASES_DEFAULT: u64 = KV_LEASES_MAX / 10;
/// By default, the artifacts of a group may take this part of the smallest budget of a replica.
pub const GROUP_BUDGET_DIVISOR: u64 = 2;
/// What a row counts towards a quota in addition to its spec and data.
pub const ROW_BYTES: u64 = 512;
/// What an entry of a list in a spec counts in addition to its bytes: about its size in memory.
pub const LIST_ENTRY_BYTES: u64 = 64;
/// How many times its group's quota a trainer may fill, so that it can finish its round.
pub const TRAINER_QUOTA_FACTOR: u64 = 2;

/// How many existing names with a new id as their prefix are checked for their owner.
pub const NAMES_CHECKED_MAX: usize = 256;

const _: () = assert!(KV_KEY_BYTES_MAX + KV_INLINE_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!(KV_KEY_BYTES_MAX + KV_VALUE_BYTES_MAX < MESSAGE_BYTES_MAX);
const _: () = assert!(KV_INLINE_BYTES_MAX < KV_VALUE_BYTES_MAX);
const _: () = assert!(REQUIREMENTS_BYTES_MAX < SPEC_BYTES_MAX);
const _: () = assert!(JOB_NAME_BYTES_MAX + 1 + DAG_NAME_BYTES_MAX <= ID_BYTES_MAX);
const _: () = assert!("sched..hand-".len() + SCHEDULE_ID_BYTES_MAX + 20 <= JOB_NAME_BYTES_MAX);
const _: () = assert!(
    ELEMENTS_PER_COMMAND_MAX <= ARRAY_WINDOW_MAX && ARRAY_WINDOW_DEFAULT <= ARRAY_WINDOW_MAX
);
const _: () = assert!(JOB_NAME_BYTES_MAX + "/1000000/retry-100".len() <= ID_BYTES_MAX);
const _: () = assert!(ARRAY_ELEMENTS_MAX <= u32::MAX as u64);
const _: () = assert!(JOB_NAME_BYTES_MAX + "/trainer-".len() + 10 <= ID_BYTES_MAX);
const _: () = assert!(TASK_DATA_BYTES_MAX + SPEC_BYTES_MAX + ID_BYTES_MAX < COMMAND_BYTES_MAX);
const _: () = assert!(MEMORY_BYTES_MAX.checked_mul(SLOTS_MAX as u64).is_some());
const _: () = assert!(SLOTS_DEFAULT <= SLOTS_MAX);
const _: () = assert!(REFUSED_MAX >= REJECTING_NODES_MAX);
const _: () = assert!(RETAIN_ROUNDS_DEFAULT >= RETAIN_ROUNDS_MIN);
const _: () = assert!(LEDGER_ROUNDS > RETAIN_ROUNDS_DEFAULT);
const _: () = assert!(CURVE_ROUNDS.is_power_of_two() && CURVE_ROUNDS > LEDGER_ROUNDS);
const _: () = assert!(REQUEST_AHEAD_MS_MAX < REQUEST_AGE_MS_MIN);

/// Secrets of one group.
pub(crate) const SECRETS_MAX: usize = 256;
/// Secrets that one task names. The answer with their values must fit into a message.
pub(crate) const TASK_SECRETS_MAX: usize = 32;
/// What encryption adds to a secret, at most, in bytes.
pub(crate) const SECRET_OVERHEAD_BYTES: usize = 64;
/// Bytes of all pins of a job.
pub(crate) const PINS_BYTES_MAX: usize = 128 << 10;
/// A node is avoided when so many tasks in a row have failed there and completed on another node.
pub const SUSPICIOUS_FAILURES_MAX: u32 = 5;
/// Faults of GPUs that the cluster remembers. A further one lasts only while it is reported.
pub const GPU_FAULTS_MAX: usize = 4_096;
/// An attempt has failed at once if a task of its job has run so many times as long elsewhere.
pub(crate) const AT_ONCE_FACTOR: u64 = 3;
/// How long it is avoided, in milliseconds.
pub(crate) const AVOIDED_MS: u64 = 10 * 60 * 1_000;
/// How long a job bars a node that is still a black hole after that, in milliseconds.
pub(crate) const BARRED_AGAIN_MS: u64 = 24 * 60 * 60 * 1_000;
/// Pending tasks that the metrics of the demand look at: the oldest ones.
pub(crate) const DEMAND_TASKS_MAX: usize = 10_000;
/// Shapes that they tell apart.
pub(crate) const DEMAND_SHAPES_MAX: usize = 64;

/// How long a chunk without a page is kept: for a writer whose lease has ended, and for one without
/// a lease.
pub const LEASED_HOLD_MS: u64 = 10 * 60 * 1_000;
pub const USER_HOLD_MS: u64 = 24 * 60 * 60 * 1_000;
/// Holds that one command ends. The others expire.
pub const HOLDS_ENDED_MAX: usize = 16_384;
/// Pages that are deleted with a tree or a page above them. The leader deletes the others.
pub const PAGES_DELETED_MAX: usize = 4;
/// Pages and trees above a chunk that are searched for one that is shared.
pub const SHARED_SEARCH_MAX: usize = 4_096;
/// Other groups that may read a name.
pub const NAME_READERS_MAX: usize = 64;
/// Snapshots that a checkpoint folder keeps.
pub const SNAPSHOTS_KEPT: u32 = 3;
/// Chunks that one command looks at: those of the kept snapshots, of one that goes, and of a lost
/// upload.
pub const CHUNKS_SWEPT_MAX: usize =
    (SNAPSHOTS_KEPT as usize + 2) * raftgrid_proto::limits::SNAPSHOT_CHUNKS_MAX;
/// Attempts that may fail with the newest snapshot, before the previous one is tried once.
pub const NEWEST_SNAPSHOT_TRIES: u32 = 2;
/// Notes about one checkpoint folder.
pub const CHECKPOINT_NOTES_MAX: usize = 8;
/// Outputs of a job. Beyond them, a file of another rank keeps only its task's name.
pub const JOB_OUTPUTS_MAX: usize = 256;

/// The checkpoint of an attempt that has run so long is progress, even if it has an old name.
pub(crate) const LASTING_ATTEMPT_MS: u64 = 10 * 60 * 1_000;

/// Restarts that the goodput of a checkpoint folder lists.
pub const RESTARTS_KEPT_MAX: usize = 16;
/// A restart that repeats less work has had a notice, so more saves wouldn't have helped.
pub const REPEATED_MS_MIN: u64 = 100;
