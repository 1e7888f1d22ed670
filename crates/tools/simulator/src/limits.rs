//! Limits of the simulator. All times are virtual.

/// Shortest time during which faults are injected, in milliseconds.
pub const FAULTS_MS_MIN: u64 = 15_000;
/// Longest time during which faults are injected, in milliseconds.
pub const FAULTS_MS_MAX: u64 = 60_000;
/// How long the cluster may take to converge after the last fault, in milliseconds.
pub const HEAL_MS: u64 = 120_000;
/// Extension of `HEAL_MS`, in milliseconds. It is granted repeatedly while tasks still end.
pub const HEAL_MORE_MS: u64 = 20_000;
/// Trace lines that a failure report includes.
pub const TRACE_TAIL_LINES: usize = 40;
/// Events after which a run is aborted because it probably loops.
pub const EVENTS_MAX: u64 = 40_000_000;
/// Additional events that are allowed for each task of `Options::tasks`.
pub const EVENTS_PER_TASK_MAX: u64 = 2_000;
/// Additional time to converge for each task of `Options::tasks`, in milliseconds.
pub const HEAL_PER_TASK_MS: u64 = 10;
/// Violations after which a run ends.
pub const VIOLATIONS_MAX: usize = 8;
/// How often a replica checks its free disk space, in milliseconds.
pub const DISK_SPACE_CHECK_MS: u64 = 1_000;
/// Unix time at which virtual time begins, in milliseconds.
pub const EPOCH_MS: u64 = 1_700_000_000_000;
