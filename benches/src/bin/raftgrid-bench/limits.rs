//! Limits and waiting times of the benchmarks.

use std::time::Duration;

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout of one attempt of a write after the leader was killed.
pub(crate) const WRITE_ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);
/// Pause between the restart of a server and the next kill.
pub(crate) const SETTLE_PAUSE: Duration = Duration::from_millis(300);
/// How much longer than planned a round of a benchmark may take.
pub(crate) const ROUND_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for writing all keys of a store.
pub(crate) const FILL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// A cluster is idle if it uses less than this share of a core for this time.
pub(crate) const IDLE_CPU_SHARE: f64 = 0.4;
pub(crate) const IDLE_PROBE: Duration = Duration::from_millis(200);
/// Maximum number of connections that the clients of a benchmark share.
pub(crate) const CONNECTIONS_MAX: usize = 16;
