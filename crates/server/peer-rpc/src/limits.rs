//! Limits and timeouts of this crate.

use std::time::Duration;

/// Proposals that wait for an answer of the leader.
pub const PROPOSALS_OPEN_MAX: usize = 1_024;
/// Fragment streams served at once, in both directions together.
pub const FRAGMENT_STREAMS_MAX: usize = 64;
/// Time from the last chunk of a fragment until its receipt, in addition to the time for its size.
pub const FRAGMENT_TIME_MIN: Duration = Duration::from_secs(3);
/// Time without a chunk after which a fragment transfer is abandoned. A large one gets more,
/// because it would begin again.
pub const FRAGMENT_STALL: Duration = Duration::from_secs(2);
pub const FRAGMENT_STALL_MAX: Duration = Duration::from_secs(45);
/// Bytes of a fragment for each second that is added to `FRAGMENT_STALL`.
pub const FRAGMENT_BYTES_PER_STALL_SECOND: u64 = 16 << 20;
/// A fragment of this size is sent over the connection that outlasts a short outage.
pub const LARGE_FRAGMENT_BYTES: u64 = 128 << 20;
/// Time without a chunk after which a replica stops to receive a fragment. It is long, because the
/// sender may wait for a slow worker that uploads the artifact.
pub const FRAGMENT_RECEIVE_STALL: Duration = Duration::from_secs(600);
/// Attempts that run at once, each on its own thread. Further ones run on the caller's thread.
pub const ATTEMPTS_MAX: usize = 64;
/// Slowest disk for which the wait for a receipt leaves enough time, in bytes per second.
pub const FRAGMENT_BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

const _: () = assert!(FRAGMENT_STALL.as_millis() < FRAGMENT_TIME_MIN.as_millis());
