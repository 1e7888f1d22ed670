//! Which trainer of a job may compute which shard.

use crate::sites;
use crate::v1::{Job, ShardAssignment, Task, TrainSpec};

/// The shard that evaluates, saves and logs. Its files become the job's outputs.
pub const MAIN_SHARD: u32 = 0;

/// What a task of a train job is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// With pinned shards, it computes the shard with this number.
    Trainer(u32),
    Spare,
    /// The job was scaled down.
    Retired,
}

/// Returns the role of the task `JOB/trainer-N`.
pub fn role(job: &Job, task_id: &str) -> Role {
    let train = job.get_spec().get_train();
    let number = number(task_id);
    match job.roles.get(number as usize).copied().unwrap_or(number) {
        index if index < train.trainers => Role::Trainer(index),
        index if index < train.tasks() => Role::Spare,
        _ => Role::Retired,
    }
}

/// Returns whether a job with pinned shards can't complete without the script of this task.
pub fn is_essential(job: &Job, task_id: &str) -> bool {
    match role(job, task_id) {
        Role::Trainer(shard) => shard == MAIN_SHARD || !job.is_elastic(),
        Role::Spare | Role::Retired => false,
    }
}

/// Returns the N of the task `JOB/trainer-N`.
pub fn number(task_id: &str) -> u32 {
    task_id.rsplit('-').next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// Returns whether this trainer of the job may compute the shard.
pub fn may_compute(job: &Job, trainer: &Task, shard: u32) -> bool {
    if job.pins_shards {
        return role(job, &trainer.task_id) == Role::Trainer(shard);
    }
    let site = sites::of_index(job.get_spec().get_train(), shard);
    site.is_none() || site == sites::of_task(trainer)
}

impl Job {
    /// Whether its rounds wait only for live trainers (decision 0087).
    pub fn is_elastic(&self) -> bool {
        self.get_spec().get_train().elastic
    }

    /// Returns how many of its steps were computed twice.
    pub fn comparisons(&self) -> u64 {
        self.compared + self.within_tolerance + self.mismatches
    }
}

impl TrainSpec {
    /// Returns the number of trainers and spares.
    pub fn tasks(&self) -> u32 {
        self.trainers.saturating_add(self.spares)
    }
}

impl ShardAssignment {
    /// Whether its result is needed even if the shard has a gradient.
    pub fn is_verification(&self) -> bool {
        self.verify && !self.is_backup
    }
}
