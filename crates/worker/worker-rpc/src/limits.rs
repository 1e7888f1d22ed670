//! Limits of the task API.

use std::time::Duration;

use raftgrid_base::Backoff;

/// Bytes of all gradients and models that are held in memory while they are uploaded. Further ones
/// go to files.
pub const SPOOL_MEMORY_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Concurrent calls of one attempt's processes.
pub const CALLS_PER_TASK_MAX: usize = 64;
/// How long the thread of a call waits for another call before it ends.
pub const CALL_THREAD_IDLE: Duration = Duration::from_secs(1);
/// Bytes of acknowledgements in one file. The file before it is kept as well.
pub const ACKS_BYTES_MAX: u64 = 64 * 1024 * 1024;
pub const TOKEN_BYTES_MAX: usize = 128;
/// Bytes of a file's location in the metadata.
pub const PLACE_BYTES_MAX: usize = 128;
/// Bytes of an upload that are hashed at once.
pub const FILE_PIECE_BYTES: usize = 1024 * 1024;
/// Longest wait of one request for shards, in milliseconds.
pub const SHARD_WAIT_MS_MAX: u32 = 5_000;
/// How often a supervised worker checks whether it must drain.
pub const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Pauses between retries.
pub const RETRY: Backoff = Backoff { first_ms: 10, max_ms: 250 };
/// Time that one attempt of a call may take in addition to its own wait.
pub const ATTEMPT_EXTRA: Duration = Duration::from_secs(3);
/// Time for a replica to answer at an address from gossip.
pub const HINT_TIMEOUT: Duration = Duration::from_secs(2);

const _: () = assert!(SHARD_WAIT_MS_MAX >= 1_000);

/// Longest wait of one call for the upload of a state.
pub const STATE_WAIT: Duration = Duration::from_secs(2);
/// Time for another worker to send one chunk of a state.
pub const STATE_CHUNK_TIMEOUT: Duration = Duration::from_secs(15);
/// The replicas store a gradient of fewer bytes. That is quicker than the calls for its slices.
pub const OFFERED_BYTES_MIN: u64 = 128 << 10;

/// After this time without an answer, a member of a gang fetches from the replicas instead.
pub(crate) const PIECES_TIMEOUT: Duration = Duration::from_secs(15);
/// A heartbeat is late after so many times the pause between two questions for a new leader.
pub(crate) const LATE_AFTER_CHECKS: u32 = 3;
