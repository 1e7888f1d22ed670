//! The cluster versions. Each is also the number of a format of what the cluster stores.

/// From this version on, a job belongs to its user, and a job with results has a class of its own
/// in the table `Retention`.
pub const OWNERS_AND_RESULTS: u64 = 2;

/// From this version on, a job completes only with whole and current results.
pub const WHOLE_RESULTS: u64 = 3;

/// From this version on, the log of an attempt is stored in pieces while it grows.
pub const WHOLE_LOGS: u64 = 4;

/// From this version on, the row of a snapshot has the size of its files.
pub const TREE_SIZES: u64 = 4;

/// From this version on, folders are stored as trees, and a training's spec has its mode.
pub const TREES: u64 = 5;

/// From this version on, a checkpoint gives retries back, a gang's failure names its first cause,
/// and hangs are recorded.
pub const QUICK_RESTARTS: u64 = 6;

/// From this version on, a checkpoint folder has a goodput, and a gang has a standby node.
pub const RESTART_COSTS: u64 = 7;

/// The newest cluster version that this binary knows.
///
/// The feature `next-version` adds an artificial one, so that tests can upgrade a cluster.
pub const CLUSTER_VERSION: u64 =
    if cfg!(feature = "next-version") { crate::next_version::SINCE } else { RESTART_COSTS };
