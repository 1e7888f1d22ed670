//! Limits and waiting times of a dev cluster.

use std::time::Duration;

/// Replicas of a dev cluster.
pub const REPLICAS_MAX: u32 = 7;
/// Workers of a dev cluster.
pub const WORKERS_MAX: u32 = 64;
/// One question to one replica, which may be dead.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two looks of a loop that waits.
pub const PROBE_PAUSE: Duration = Duration::from_millis(10);
/// Timeout until every replica answers and knows a leader.
pub const READY_TIMEOUT: Duration = Duration::from_secs(20);
/// `dev kill leader` waits for a running election for this long.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between SIGTERM and SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(4);
/// A process must be gone this long after a SIGKILL.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Lines of a log that a failed test prints.
pub const LOG_LINES_SHOWN: usize = 40;
