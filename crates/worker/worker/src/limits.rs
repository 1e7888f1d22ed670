//! Limits of the worker. `raftgrid_proto::limits` has those that other processes rely on.

use std::time::Duration;

use std::ops::RangeInclusive;

use raftgrid_base::Backoff;
use raftgrid_proto::limits::{HEARTBEAT_DEFAULT_MS, RESULT_BYTES_MAX};

/// Longest pause after a failed heartbeat, in milliseconds.
pub const HEARTBEAT_RETRY_MAX_MS: u64 = 10_000;
/// Shortest time between a heartbeat and one that a broken poll causes, in milliseconds.
pub const HEARTBEAT_AFTER_POLL_MS: u64 = 1_000;
/// First pause after a failed heartbeat, in milliseconds. It doubles up to the heartbeat interval.
pub const HEARTBEAT_RETRY_FIRST_MS: u64 = 25;
/// Shortest timeout of a heartbeat, in milliseconds. The usual one is TTL / 6.
pub const HEARTBEAT_TIMEOUT_MS_MIN: u64 = 250;
/// Longest timeout of a heartbeat, in milliseconds.
pub const HEARTBEAT_TIMEOUT_MS_MAX: u64 = 2_000;
/// Time without a step after which the `worker` thread counts as stuck, in milliseconds. It makes a
/// step at least once per second.
pub const STUCK_AFTER_MS: u64 = 30_000;
/// Pause after a poll that failed or that returned at once without tasks, in milliseconds.
pub const POLL_PAUSE_MS: u64 = 200;
/// A poll without tasks that returns sooner than this came from a server that doesn't wait, in
/// milliseconds.
pub const POLL_PROMPT_MS: u64 = 50;
/// Pauses between attempts of a start or report call.
pub const CALL_BACKOFF: Backoff = Backoff { first_ms: 50, max_ms: 1_000 };
/// Timeout of one start, report or deregister call, in milliseconds.
pub const CALL_TIMEOUT_MS: u64 = 3_000;
/// Threads that make start and report calls.
pub const CALL_THREADS: usize = 4;
/// How long a drain may take beyond the stop grace period of its tasks, in milliseconds.
pub const DRAIN_EXTRA_MS: u64 = 5_000;
/// Length of the executor's input queue.
pub const EVENTS_MAX: usize = 16_384;

/// Bytes of stdout in a result.
pub const STDOUT_TAIL_BYTES_MAX: usize = 60 * 1024;
/// Bytes of an attempt's log that stay in its folder when the cluster has all of it.
pub const LOG_KEPT_BYTES: u64 = 1024 * 1024;
/// How often new output is sent. A lost machine costs the output of this time.
pub const LOG_INTERVAL: Duration = Duration::from_millis(500);
/// The end of a log stays inline up to this size. A short log then needs no file on the replicas.
pub const LOG_INLINE_END_BYTES: u64 = 4 * 1024;
/// How long to wait for the output of a process group that has ended, in milliseconds.
pub const OUTPUT_LINGER_MS: u64 = 1_000;
/// Folders of finished attempts that are kept.
pub const TASK_DIRS_KEPT: usize = 64;

/// Models up to this many bytes are kept in sealed memory, and larger ones in a read-only file.
/// Processes map both.
pub const MODEL_IN_MEMORY_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// An attempt holds at most so many gradients for each shard of its job. The replicas store others.
pub const HELD_PER_SHARD_MAX: usize = 2;
/// Versions of a model that are cached for each job.
pub const MODELS_KEPT: usize = 2;
/// Jobs with cached models. The least recently used one loses them.
pub const JOBS_WITH_MODELS_MAX: usize = 8;
/// Updates that are applied one after the other. A worker that is further behind gets the whole
/// model.
pub const UPDATES_CHAINED_MAX: u64 = 3;
/// Attempts in a row without progress after which the received part of a model is discarded.
pub const FETCH_RETRIES_MAX: u32 = 40;
/// Pause before each of these attempts, in milliseconds.
pub const FETCH_RETRY_PAUSE_MS: u64 = 250;
/// How long processes of an earlier worker may take to die, in milliseconds.
pub const LEFTOVERS_DIE_MS: u64 = 5_000;
/// How long the processes that a task left behind may take to die after its end, in milliseconds.
pub const RUN_DIE_MS: u64 = 1_000;
/// Timeout for asking a Python interpreter which packages it has, in milliseconds.
pub const INTERPRETER_PROBE_MS: u64 = 20_000;
/// Unpacked bundles that are kept on one machine.
pub const BUNDLES_KEPT: usize = 16;
/// Artifacts that one task may have as inputs.
pub const INPUTS_MAX: usize = 64;
/// How long an input may be missing on the replica that was asked, in milliseconds. That replica
/// may lag behind the one that assigned the task.
pub const INPUT_MISSING_MS: u64 = 10_000;

/// Timeout of a question to the driver of the GPUs, in milliseconds.
pub const GPU_PROBE_MS: u64 = 10_000;
/// How long an attempt waits for GPUs of an attempt that is ending, in milliseconds.
pub const GPU_WAIT_MS: u64 = 10_000;
/// Virtual environments that are kept on one machine.
pub const VENVS_KEPT: usize = 8;
/// Timeout for asking a Python interpreter for its version and paths, in milliseconds.
pub const VENV_PROBE_MS: u64 = 20_000;
/// Timeout for looking up the user of tasks, and for a command that tries it, in milliseconds.
pub const USER_PROBE_MS: u64 = 20_000;
/// Cached inputs in which a new one looks for its unchanged files.
pub const INPUT_DONORS_MAX: usize = 4;
/// Levels of folders in an output.
pub const OUTPUT_DEPTH_MAX: usize = 64;
/// Free bytes on the worker's disk below which the node is unhealthy.
pub const DISK_FREE_BYTES_MIN: u64 = 64 * 1024 * 1024;
/// Difference from the leader's clock above which the node is unhealthy, in milliseconds.
pub const CLOCK_SKEW_MS_MAX: u64 = 10_000;
/// How often disk and GPUs are checked, in milliseconds.
pub const CHECK_EVERY_MS: u64 = 10_000;
/// Free space for which the folders of ended attempts are deleted: a quarter of the disk, within
/// these bytes.
pub const DISK_SPARE_BYTES: RangeInclusive<u64> = (128 << 20)..=(16 << 30);
/// Free space for which caches are deleted, too: a fiftieth of the disk, within these bytes.
pub const DISK_SHORT_BYTES: RangeInclusive<u64> = (128 << 20)..=(2 << 30);
/// How often the free space is checked, in milliseconds.
pub const CLEANUP_EVERY_MS: u64 = 1_000;
/// How long a frozen task keeps its memory and its GPUs, in milliseconds.
pub const FROZEN_MS_MAX: u64 = 60 * 60 * 1_000;
/// How often the memory of a task is measured if it has no cgroup, in milliseconds.
pub const MEMORY_POLL_MS: u64 = 100;
/// How often the pipes of a task are looked for, in milliseconds. SIGPIPE comes up to so much
/// later.
pub const PIPE_POLL_MS: u64 = 2_000;
/// An attempt is measured at so many looks at its pipes, and then once in so many. Measuring its
/// memory reads its page tables.
pub const LOOKS_PER_SAMPLE: u64 = 5;
/// How often the processes of a task that stops are looked for, in milliseconds.
pub const STOP_POLL_MS: u64 = 20;
/// The cluster learns of outputs that take longer than this, in milliseconds.
pub const STORING_NOTICE_MS: u64 = 500;
/// How long the worker's own SIGTERM may come after that of a task, in milliseconds.
pub const SIGNAL_DELAY_MS: u64 = 1_500;
/// Pauses between the attempts to store an output.
pub const OUTPUT_BACKOFF: Backoff = Backoff { first_ms: 50, max_ms: 15_000 };
/// How long the outputs of a program that failed are tried, in milliseconds.
pub const FAILED_OUTPUT_MS: u64 = 300_000;
/// Bytes of undeclared files that an attempt stores in the cluster if it has succeeded.
pub const UNDECLARED_BYTES_MAX: u64 = 1 << 30;
/// The same if it hasn't. The next attempt waits for the upload.
pub const UNDECLARED_AFTER_FAILURE_BYTES_MAX: u64 = 64 << 20;
/// Artifacts for such files. More of them become one tar file.
pub const UNDECLARED_ARTIFACTS_MAX: usize = 32;
/// How often a worker asks whether the jobs that have left files on it exist, in milliseconds.
pub const FIND_OWNERS_EVERY_MS: u64 = 3_000;
/// Characters in a label that the worker gives itself.
pub const LABEL_VALUE_CHARS: usize = 250;
/// Undeclared files that a line of the log names.
pub const LEFTOVERS_NAMED_MAX: usize = 5;
/// Longest TMPDIR, in bytes. Python adds 32 for a socket, and the kernel allows 107.
pub const TMPDIR_BYTES_MAX: usize = 60;
/// Largest uv.lock or pyproject.toml, in bytes.
pub const LOCK_FILE_BYTES_MAX: u64 = 16 << 20;
/// Bytes of the file of `--accept-code`.
pub const ACCEPTED_CODE_BYTES_MAX: usize = 16 << 20;
/// Time for the outputs of tasks before an announced end of the machine, in milliseconds. The stop
/// grace comes before it.
pub const NOTICE_LEAD_MS: u64 = 300_000;
/// How often the worker asks a cloud for a notice, in milliseconds.
pub const NOTICE_POLL_MS: u64 = 1_000;
/// How long the cloud may take to answer, in milliseconds.
pub const NOTICE_TIMEOUT_MS: u64 = 5_000;
/// Shortest pause between two looks at a checkpoint folder, in milliseconds.
pub const CHECKPOINT_POLL_MS: u64 = 200;
/// The pause is at least so many times as long as the look took.
pub const CHECKPOINT_PAUSE_FACTOR: u64 = 10;
/// Rate at which a member sends its listings through the Raft log, in bytes per millisecond.
pub const LISTING_BYTES_PER_MS: u64 = 8 << 10;
/// A larger message of a gang's member is split over several keys, in bytes.
pub const MESSAGE_PART_BYTES: usize = 1 << 20;
/// A folder without announced changes is scanned after at least this time, in milliseconds.
pub const CHECKPOINT_RESCAN_MS: u64 = 10_000;
/// That time is at least so many times as long as the scan took.
pub const CHECKPOINT_RESCAN_FACTOR: u64 = 300;
/// Chunks that a member uploads or downloads at the same time.
pub const CHUNK_TRANSFERS: usize = 4;
/// How long the working folder of a task with checkpoints stays for its next attempt, in
/// milliseconds.
pub const WORKSPACE_KEPT_MS: u64 = 60 * 60 * 1_000;

const _: () = assert!(STDOUT_TAIL_BYTES_MAX < RESULT_BYTES_MAX);
const _: () = assert!(
    HEARTBEAT_RETRY_FIRST_MS < HEARTBEAT_DEFAULT_MS
        && HEARTBEAT_DEFAULT_MS < HEARTBEAT_RETRY_MAX_MS
);
const _: () = assert!(HEARTBEAT_TIMEOUT_MS_MIN < HEARTBEAT_TIMEOUT_MS_MAX);
const _: () = assert!(POLL_PROMPT_MS < POLL_PAUSE_MS);

/// Files of a trainer that one state of a shard may keep open. A state with more is copied.
pub const STATE_FILES_MAX: usize = 32;
/// Pause after a failed upload of a state, and between two looks at its attempt, in milliseconds.
pub const STATE_POLL_MS: u64 = 250;
/// How long after a call for a slice the sync may still need the worker's link, in milliseconds.
pub const SLICE_QUIET_MS: u64 = 150;
/// How long the worker holds states that aren't stored after their attempt has ended, in
/// milliseconds. The next trainer must start within this time.
pub const STATE_LINGER_MS: u64 = 10 * 60 * 1_000;
/// A pass over a model or gradient gets one thread for so many bytes, up to one for each core.
pub const BYTES_PER_THREAD_MIN: u64 = 2 << 20;
/// Failed reads of a chunk from a working cluster, after which its snapshot counts as damaged.
/// In each, the client tries all replicas for 15 seconds.
pub const SNAPSHOT_READS_MAX: u32 = 2;
/// Pause between two of these reads, in which a replica may return or repair the chunk.
pub const SNAPSHOT_READ_PAUSE_MS: u64 = 1_000;

/// Pause between two questions for the ports of the other members of a gang.
pub const PEER_LOOKUP_MS: u64 = 100;
/// The pause of a gang's member between two steps is this share of its wait, within these bounds.
pub const GANG_POLL_SHARE: u64 = 10;
pub const GANG_POLL_MS: RangeInclusive<u64> = 10..=CHECKPOINT_POLL_MS;

/// Pause between two probes of a neighbor, in milliseconds.
pub const PROBE_INTERVAL_MS: u64 = 100;
/// A neighbor is silent only after so many probes without an answer.
pub const UNANSWERED_PROBES_MIN: u32 = 8;
/// Probes of one neighbor that wait for their answers.
pub const OPEN_PROBES_MAX: usize = 50;

/// The stacks of ranks are dumped after so long without activity, in milliseconds.
pub const DUMP_IDLE_MS: u64 = 20_000;
/// Those of busy ranks are dumped after so long without a sign of work, and then at this interval.
pub const DUMP_STUCK_MS: u64 = 240_000;
pub const DUMP_INTERVAL_MS: u64 = 10_000;
/// A program has a rhythm after so many steps of an optimizer.
pub const RHYTHM_STEPS: u64 = 5;
/// One without an optimizer has it after a save, and so many samples with progress.
pub const RHYTHM_SAMPLES: u64 = 3;
/// Ranks are busy above this share of a core each. Their background threads use less.
pub const BUSY_PERCENT: u64 = 5;
/// All ranks together are busy above this one, so that one among many shows.
pub const BUSY_PERCENT_MAX: u64 = 30;
/// Their other processes work above this share of one core.
pub const HELPERS_PERCENT: u64 = 20;
/// Bytes between two samples that show work. Monitors in the background move fewer.
pub const WORK_WRITTEN_BYTES: u64 = 256;
pub const WORK_READ_BYTES: u64 = 1 << 20;
pub const WORK_RESIDENT_BYTES: u64 = 256 << 10;
/// What ranks do for so long after a request to their flight recorders is no sign of work.
pub const RECORDER_DUMP_MS: u64 = 6_000;
/// The largest dump of a flight recorder that the worker stores.
pub const RECORDING_BYTES_MAX: u64 = 64 << 20;
/// How long the worker reports a fault that the kernel has logged. The cluster then remembers it.
pub const XID_REPORTED_MS: u64 = 60_000;
