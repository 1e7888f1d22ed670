//! Limits of this crate.

use std::time::Duration;

/// A snapshot that is still being sent after this time counts as failed. The next attempt resumes
/// it.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// Ticks of Raft in one election timeout.
pub(crate) const ELECTION_TICKS: u64 = 20;
/// Shortest election timeout. Below it, one slow fsync would cause an election.
pub(crate) const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(100);
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// Election timeouts for which a single founder without data listens for replicas that joined it
/// earlier.
pub(crate) const LISTEN_ELECTION_TIMEOUTS: u32 = 3;
