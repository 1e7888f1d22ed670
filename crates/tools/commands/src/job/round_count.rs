//! Formats a count of rounds with the limit of its job.

use raftgrid_proto::limits::ROUNDS_MAX;

/// Returns `3/60` or `3 of 60`, by the separator. Returns `3` if the job has no limit.
pub(crate) fn with_limit(count: u64, separator: &str, limit: u64) -> String {
    if limit == ROUNDS_MAX { count.to_string() } else { format!("{count}{separator}{limit}") }
}
