//! The parts of a round's time, as people see them.

use crate::v1::RoundTimes;

/// Returns the name and the milliseconds of each part, in the order in which they begin.
pub fn parts(times: &RoundTimes) -> [(&'static str, u64); 5] {
    [
        ("computing", times.computing_ms),
        ("sending", times.sending_ms),
        ("waiting", times.waiting_ms),
        ("summing", times.summing_ms),
        ("storing", times.storing_ms),
    ]
}
