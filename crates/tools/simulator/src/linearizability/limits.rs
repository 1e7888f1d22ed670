//! Limits of the checkers.

/// Maximum number of search steps for one key. If the search needs more, the key is undecided.
/// Callers must treat that as a failure.
pub const SEARCH_STEPS_MAX: u64 = 20_000_000;
/// Maximum number of operations that a violation names.
pub const NAMED_OPS_MAX: usize = 8;
