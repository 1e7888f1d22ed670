//! The settings of a storm.

use std::time::Duration;

pub(super) const JOB: &str = "storm";

/// The size of a storm. `Tools::rounds` decides its length.
pub struct Storm {
    pub seed: u64,
    /// Number of workers, of trainers and of shards.
    pub trainers: usize,
    /// Faults of trainers and workers.
    pub faults_per_hour: u64,
    /// Stalls and partitions are this many times shorter than the published ones.
    pub shortening: u64,
    /// Time between two kills of the leader.
    pub leader_interval: Duration,
    /// The script finds it in the variable `STEP_SECONDS`. Ours waits that long in each step.
    pub step: Duration,
}
