//! Which trainer of a job may compute which shard.

use crate::sites;
use crate::v1::{Job, ShardAssignment, Task};

/// Returns the N of the task `JOB/trainer-N`.
pub fn number(task_id: &str) -> u32 {
    task_id.rsplit('-').next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Returns whether this trainer of the job may compute the shard.
pub fn may_compute(job: &Job, trainer: &Task, shard: u32) -> bool {
    if job.pins_shards {
        return number(&trainer.task_id) == shard;
    }
    let site = sites::of_index(job.get_spec().get_train(), shard);
    site.is_none() || site == sites::of_task(trainer)
}

impl ShardAssignment {
    /// Whether its result is needed even if the shard has a gradient.
    pub fn is_verification(&self) -> bool {
        self.verify && !self.is_backup
    }
}
