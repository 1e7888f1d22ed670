//! Finds the other members of a gang, or shards of a training, when they have stored their outputs.
//! Rank 0 adds their files to its own folders, which become those of the job.

use std::collections::BTreeMap;
use std::time::Duration;

use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::trainers::{self, MAIN_SHARD, Role};
use raftgrid_proto::v1::{
    Job, NextShardsRequest, NextShardsResponse, StopTrainingRequest, Task, TaskStatus,
};

use crate::control_plane::ControlPlane;
use crate::executor::LeaseId;
use crate::process::control::Control;
use crate::process::task_data::SetupError;

const POLL: Duration = Duration::from_millis(100);

pub(super) struct OtherRanks<'a> {
    /// That of the attempt.
    pub(super) control_plane: &'a dyn ControlPlane,
    pub(super) control: &'a Control,
    pub(super) lease: &'a LeaseId,
    pub(super) task: &'a Task,
}

impl OtherRanks<'_> {
    /// Returns the ids of those that have completed, by rank. It returns none unless this task is
    /// rank 0.
    pub(super) fn wait(&self) -> Result<BTreeMap<u32, String>, SetupError> {
        let place = self.task.get_gang_place();
        if self.task.task_type != TRAIN {
            let is_member = |other: &&Task| other.get_gang_place().generation == place.generation;
            let rank =
                |other: &Task| Some(other).filter(is_member).map(|it| it.get_gang_place().rank);
            let is_first = place.rank == 0 && place.world_size > 1;
            return if is_first { self.wait_for(&rank) } else { Ok(BTreeMap::new()) };
        }
        let job = self.control.retry(|| self.control_plane.job(&self.task.job_id))?;
        if shard(&job, self.task) != Some(MAIN_SHARD)
            || job.get_spec().get_train().trainers < 2
            || job.rounds_committed == 0
        {
            return Ok(BTreeMap::new());
        }
        let LeaseId { task_id, epoch: lease_epoch } = self.lease.clone();
        let job_id = job.job_id.clone();
        let ask = NextShardsRequest { job_id, task_id, lease_epoch, ..Default::default() };
        if is_replaced(&self.control.retry(|| self.control_plane.next_shards(&ask))?) {
            return Ok(BTreeMap::new());
        }
        // The end of this task would tell the others that the training is over.
        let stop = StopTrainingRequest { task_id: ask.task_id, lease_epoch, ..Default::default() };
        self.control.retry(|| self.control_plane.stop_training(&stop))?;
        self.wait_for(&|other| shard(&job, other))
    }

    fn wait_for(
        &self,
        rank: &dyn Fn(&Task) -> Option<u32>,
    ) -> Result<BTreeMap<u32, String>, SetupError> {
        loop {
            let all = self.control.retry(|| self.control_plane.members(&self.task.job_id))?;
            let others =
                all.iter().filter_map(|other| Some((rank(other).filter(|it| *it > 0)?, other)));
            let has_ended =
                |it: &Task| matches!(it.status, TaskStatus::COMPLETED | TaskStatus::FAILED);
            if others.clone().all(|(_, other)| has_ended(other)) {
                let completed = others.filter(|(_, other)| other.status == TaskStatus::COMPLETED);
                return Ok(completed.map(|(rank, other)| (rank, other.task_id.clone())).collect());
            }
            if !self.control.pause(POLL) {
                let why = "it was stopped before the other ranks had stored their outputs";
                return Err(SetupError::new(raftgrid_proto::exit_code::CANCELLED, why));
            }
        }
    }
}

/// A process also exits with 0 when it has verified a step, or must give way to a new one. Its
/// script hasn't ended then.
fn is_replaced(next: &NextShardsResponse) -> bool {
    next.must_restart || next.steps.iter().any(|step| !step.gradient_digest.is_empty())
}

fn shard(job: &Job, task: &Task) -> Option<u32> {
    match trainers::role(job, &task.task_id) {
        Role::Trainer(shard) if job.pins_shards => Some(shard),
        Role::Trainer(_) | Role::Spare | Role::Retired => None,
    }
}
