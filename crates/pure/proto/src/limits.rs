//! Limits of the wire contract: what one process checks and another one relies on.
//!
//! Each of them is defined here and nowhere else. `ml-code/generate_constants.py` translates this
//! file to Python, so it contains only `pub const NAME: TYPE = EXPRESSION;` with doc comments.
//! Limits of a single process belong into the `limits.rs` of its crate.
//!
//! The state machine checks many of them. After the first release, changing such a limit needs a
//! new cluster version, or replicas disagree about what they accept.

/// Largest gRPC message, in bytes. Clients and servers refuse larger ones.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// Running attempts of a node that report what they use.
pub const MEASUREMENTS_MAX: usize = 64;
/// Days for which the usage of groups is kept.
pub const USAGE_DAYS_MAX: u32 = 400;
/// Most bytes of data in one chunk of a stream.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;
/// Bytes of data in a chunk that raftgrid sends. At 20 kB/s it takes 13 s, and a replica waits for
/// 30 s.
pub const CHUNK_BYTES: usize = 256 << 10;
/// Largest proposal, in bytes: an encoded `CommandBatch`. Replicas refuse larger ones.
pub const COMMAND_BYTES_MAX: usize = 256 << 10;
/// Most calls in one batch of a session. Replicas refuse larger batches.
pub const SESSION_CALLS_MAX: usize = 4_096;
/// Largest value that a get in a session returns, in bytes. It bounds the answer to a batch.
pub const SESSION_VALUE_BYTES_MAX: usize = 4 << 10;
/// Most rows in one page of a list.
pub const PAGE_ROWS_MAX: i32 = 1_000;

/// Longest id of a task or node, and longest name of an artifact, in bytes.
pub const ID_BYTES_MAX: usize = 128;
/// Longest name of a job or queue, in bytes. The ids of a job's tasks begin with its name.
pub const JOB_NAME_BYTES_MAX: usize = 64;

/// TTL of a lease until the leader announces one, in milliseconds.
pub const LEASE_TTL_DEFAULT_MS: u64 = 15_000;
/// Heartbeat interval until the leader announces one, in milliseconds.
pub const HEARTBEAT_DEFAULT_MS: u64 = 250;
/// Longest heartbeat interval, in milliseconds. Idle workers of a large fleet reach it.
pub const HEARTBEAT_MAX_MS: u64 = 60_000;
/// A worker's poll waits for so many heartbeat intervals.
pub const HEARTBEATS_PER_POLL: u64 = 10;

/// Largest `task_data`, in bytes of JSON.
pub const TASK_DATA_BYTES_MAX: usize = 128 << 10;
/// Largest result of a task, in bytes of JSON. Larger results belong into artifacts.
pub const RESULT_BYTES_MAX: usize = 128 << 10;
/// Longest reason of a failure, in bytes. The state machine cuts longer ones.
pub const REASON_BYTES_MAX: usize = 1_024;
/// Largest list of Python requirements of a task, in bytes.
pub const REQUIREMENTS_BYTES_MAX: usize = 16 << 10;
/// Highest priority of a task. The lowest one is 0.
pub const PRIORITY_MAX: i32 = 100;
/// Most processor time of a node or task, in thousandths of a core.
pub const CPU_MILLI_MAX: u64 = 1_000_000_000;
/// Most slots of a node or task.
pub const SLOTS_MAX: u32 = 4_096;
/// Most GPUs of a node or task.
pub const GPUS_MAX: u32 = 1_024;
/// Largest n of an n × n matrix product in one task. Its three matrices have 512 MiB each.
pub const MATMUL_N_MAX: usize = 8_192;

/// Largest metrics of a gradient or of a round, in bytes of JSON. Enough for `METRICS_MAX` names of
/// 40 bytes.
pub const METRICS_BYTES_MAX: usize = 16 << 10;
/// Most metrics that are averaged in a round.
pub const METRICS_MAX: usize = 256;
/// Largest platform fingerprint, in bytes.
pub const PLATFORM_FINGERPRINT_BYTES_MAX: usize = 4 << 10;
/// Most bytes of tensors in a model or gradient: 68 billion parameters in float32.
pub const TENSOR_BYTES_MAX: u64 = 256 << 30;
/// Largest header of a tensor file, in bytes. Enough for `TENSORS_MAX` names of 100 bytes.
pub const TENSOR_HEADER_BYTES_MAX: u64 = 16 << 20;
/// Largest file of a model or gradient, in bytes: its length field, header and tensors.
pub const MODEL_BYTES_MAX: u64 = 8 + TENSOR_HEADER_BYTES_MAX + TENSOR_BYTES_MAX;
/// Elements of a quantized tensor that share a scale.
pub const SCALE_BLOCK_ELEMENTS: usize = 256;
/// A trainer replays at most this many rounds to restore the state of a shard.
pub const REPLAYED_ROUNDS_MAX: u32 = 16;
/// A shard can leave the queue of its trainer if its steps take this many milliseconds or more.
/// A trainer asks for its queue again after a fraction of this time.
pub const MOVED_STEP_MS_MIN: u64 = 1_000;
/// A gradient waits for the upload of a shard's state of up to this size, in bytes.
pub const SMALL_STATE_BYTES_MAX: u64 = 1 << 20;
/// How long each chunk of a larger state waits during a sync, in milliseconds. A replica ends an
/// upload that is silent for 30 s.
pub const STATE_CHUNK_PAUSE_MS: u64 = 5_000;

/// Bytes that a pinned shard sends to the others with each gradient.
pub const SYNC_MESSAGE_BYTES_MAX: usize = 1024;

/// The most rounds of a job. A job with this many has no limit, and ends with its script.
pub const ROUNDS_MAX: u64 = 1_000_000_000;

/// A job pauses if so many rounds in a row have a gradient that isn't finite.
pub const SKIPPED_IN_A_ROW_MAX: u32 = 20;

/// Bytes of the sketch of a gradient.
pub const SKETCH_BYTES_MAX: usize = 256;
/// Largest gRPC message at the slice port of a worker, in bytes.
pub const SLICE_MESSAGE_BYTES_MAX: usize = 64 << 20;
/// Largest encoded `SlicePort`, in bytes.
pub const SLICE_PORT_BYTES_MAX: usize = 2 << 10;
/// Most processes of one trainer.
pub const PROCESSES_MAX: u32 = 64;
/// Most tensors in a model or gradient.
pub const TENSORS_MAX: usize = 65_536;
/// Longest name of a tensor, in bytes of UTF-8.
pub const TENSOR_NAME_BYTES_MAX: usize = 1_024;

/// Most files and folders in a bundle.
pub const BUNDLE_ENTRIES_MAX: usize = 100_000;
/// Most parts of a path in a bundle, including the file.
pub const BUNDLE_DEPTH_MAX: usize = 64;
/// Most bytes that a worker unpacks from a bundle.
pub const BUNDLE_UNPACKED_BYTES_MAX: u64 = 1 << 30;

/// Largest artifact, in bytes.
pub const ARTIFACT_BYTES_MAX: u64 = 1 << 40;
/// Longest replicated key, in bytes.
pub const KV_KEY_BYTES_MAX: usize = 4 << 10;
/// Largest value of a replicated key, in bytes. It must fit into a message.
pub const KV_VALUE_BYTES_MAX: usize = 3 << 20;
/// Bytes of all values in a request of the etcd API. This is etcd's default.
pub const ETCD_VALUES_BYTES_MAX: usize = 1_536 << 10;
/// Largest value that is stored in the log, in bytes. Larger ones are stored as artifacts.
pub const KV_INLINE_BYTES_MAX: usize = 128 << 10;

/// Most inline bytes in one write to the log of an attempt.
pub const LOG_WRITE_BYTES_MAX: usize = 64 << 10;
/// Most inline bytes after the last artifact of a log.
pub const LOG_INLINE_BYTES_MAX: u64 = 512 << 10;
/// Largest artifact in a log.
pub const LOG_PIECE_BYTES_MAX: u64 = 8 << 20;
/// Bytes that are kept of the beginning of an attempt's log.
pub const LOG_HEAD_BYTES: u64 = 2 << 30;
/// Bytes that are kept of the end of a longer log.
pub const LOG_TAIL_BYTES: u64 = 8 << 20;

/// Largest value of a secret, in bytes.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
/// Largest value of a pin, in bytes. That is a list of about 1,000 packages.
pub const PIN_BYTES_MAX: usize = 32 << 10;

/// How long a task that was stopped may take to store its outputs, in milliseconds.
pub const STORING_MS_MAX: u64 = 30 * 60 * 1_000;

/// Largest chunk of a tree, in bytes.
pub const TREE_CHUNK_BYTES_MAX: usize = 16 << 20;
/// Bytes of all files in a tree.
pub const TREE_BYTES_MAX: u64 = 8 << 40;
/// Chunks that one page of a tree keeps.
pub const PAGE_REFERENCES_MAX: usize = 2_048;
/// Chunks in one snapshot from before format 5.
pub const SNAPSHOT_CHUNKS_MAX: usize = 16_384;

/// Bytes of a job file that a client sends, together with its settings.
pub const SENT_JOB_FILE_BYTES_MAX: usize = 1 << 20;
/// The label of a Python executor's runners. Its value is the executor's name.
pub const EXECUTOR_LABEL: &str = "raftgrid.executor";
/// Sets of options and versions of the folder that one executor can have.
pub const EXECUTOR_POOLS_MAX: usize = 256;
/// Types of exceptions that are counted for an executor.
pub const EXECUTOR_EXCEPTIONS_MAX: usize = 8;
/// Tasks of a dag. One command creates all of them.
pub const DAG_TASKS_MAX: usize = 1_024;
/// Jobs and tasks about which a worker asks in one call of FindOwners.
pub const FILE_OWNERS_PER_CALL_MAX: usize = 256;

/// A machine that is silent for less time never counts as lost, in milliseconds.
pub const SILENCE_MS_MIN: u64 = 1_000;
/// Neighbors that one worker probes.
pub const NEIGHBORS_MAX: usize = 16;
/// An idle gang is reported after this time, in milliseconds.
pub const HANG_IDLE_MS: u64 = 30_000;
/// A gang that only spins is reported after at least this time, in milliseconds.
pub const HANG_STUCK_MS: u64 = 600_000;
/// Bytes of the frames of one rank.
pub const RANK_STACK_BYTES_MAX: usize = 2_048;
/// Different stacks that one member reports.
pub const RANK_STACKS_MAX: usize = 8;
/// Bytes of the stacks of a whole gang.
pub const HANG_STACKS_BYTES_MAX: usize = 16_384;
