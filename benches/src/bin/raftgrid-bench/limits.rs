//! Limits and waiting times of the benchmarks.

use raftgrid_proto::limits::{HEARTBEAT_MAX_MS, KV_INLINE_BYTES_MAX};
use std::time::Duration;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two heartbeats of a simulated worker. It is shorter than in the preset `local`.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for submitting all tasks of `scale`.
pub(crate) const SUBMIT_TIMEOUT: Duration = Duration::from_secs(1_200);
/// Threads that send the heartbeats of idle simulated workers.
pub(crate) const HEARTBEAT_THREADS: usize = 8;
/// How long `scale` watches idle workers. Each sends a heartbeat in that time.
pub(crate) const IDLE_TIME: Duration = Duration::from_millis(HEARTBEAT_MAX_MS);
/// Timeout of one attempt of a write after the leader was killed.
pub(crate) const WRITE_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause between the restart of a server and the next kill.
pub(crate) const SETTLE_PAUSE: Duration = Duration::from_millis(300);
/// Timeout of a training round. The first one includes the upload of the first model.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for writing all keys of a store.
pub(crate) const FILL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Jobs that `many-jobs` runs at once.
pub(crate) const JOBS_AT_ONCE: u32 = 256;
/// Timeout for running them, with all retries.
pub(crate) const JOBS_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for the deletion of ended jobs.
pub(crate) const RETENTION_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Time between two lines of progress.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A cluster is idle if it uses less than this share of a core for this time.
pub(crate) const IDLE_CPU_SHARE: f64 = 0.4;
pub(crate) const IDLE_PROBE: Duration = Duration::from_millis(200);
/// Timeout of an upload or a download.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum size of a model, a gradient or an artifact, in MiB.
pub(crate) const MIB_MAX: u64 = 8 * 1024;
/// Maximum number of concurrent trainers or downloads.
pub(crate) const PARALLEL_MAX: usize = 32;
/// Size of the pieces in which a value is written through the log.
pub(crate) const VALUE_PIECE_BYTES: usize = 62_500;
/// Maximum number of connections that the clients of a benchmark share.
pub(crate) const CONNECTIONS_MAX: usize = 16;

const _: () = assert!(VALUE_PIECE_BYTES <= KV_INLINE_BYTES_MAX);
