//! Limits of the positions at which new clusters begin.

/// Smallest distance between the end of the old log and the base of a new cluster. It covers
/// everything that the lost replicas may have written after that end.
pub const BASE_GAP: u64 = 1 << 32;
/// Most indexes that a cluster uses per second. It keeps apart the bases of two clusters that were
/// made from the same state at different times.
pub const BASE_STEP_PER_SECOND: u64 = 1 << 14;
/// 2026-01-01T00:00:00Z in Unix seconds. [`BASE_STEP_PER_SECOND`] counts from here.
pub const BASE_EPOCH_UNIX_S: u64 = 1_767_225_600;
/// Highest index of a base. Positions have 48 bits for the index.
pub const BASE_INDEX_MAX: u64 = 1 << 47;
