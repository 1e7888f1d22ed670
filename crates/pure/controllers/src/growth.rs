//! Lets a gang that runs with fewer members grow. Proposes PreemptTask.
//!
//! A gang is placed as a whole, so it must start again. That costs least right after a checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{CheckpointsRow, Phase, TaskRow};

use crate::limits::{FRESH_CHECKPOINT_MS, GROWTH_RETRY_MS};
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject};
use crate::scheduler::{Scheduler, preempt};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::View;

#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// The jobs that have stored a checkpoint since the last step.
    saved: BTreeSet<u64>,
    /// By job: the size with which it has tried to grow, and when it may try that again.
    tried: BTreeMap<u64, (usize, Millis)>,
}

impl Growth {
    pub(crate) fn on_checkpoints(&mut self, view: &View, row: &CheckpointsRow) {
        let status = row.get_status();
        let Some((job, _)) = view.job_by_id(&status.owner) else { return };
        let is_fresh = row.checkpoint_version == status.version
            && view.cluster_time_ms < status.stored_ms + FRESH_CHECKPOINT_MS;
        let is_its_writer = |task: &TaskRow| task.open_epoch == row.progress_epoch;
        if is_fresh
            && row.progress_epoch != row.final_epoch
            && view.tasks_of_job(job).any(|(_, task)| task.gang.is_some() && is_its_writer(task))
        {
            self.saved.insert(job);
        }
    }

    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        scheduler: &mut Scheduler,
        outbox: &mut Outbox,
    ) {
        self.tried.retain(|_, (_, until)| context.now < *until);
        for job in std::mem::take(&mut self.saved) {
            let members = context.view.tasks_of_job(job).map(|(_, row)| row);
            let (running, waiting): (Vec<_>, Vec<_>) = members.partition(|it| it.open_epoch != 0);
            let Some((first, next)) = running.first().zip(waiting.first()) else { continue };
            let is_calm = running.iter().all(|it| it.get_task().phase == Phase::PHASE_ACTIVE);
            let has_tried = self.tried.get(&job).is_some_and(|(size, _)| *size == running.len());
            let subject = Subject::Task(first.sequence);
            // Other work could take the gang's nodes while it starts again.
            if is_calm
                && !has_tried
                && outbox.is_free(&subject)
                && !running.iter().any(|it| scheduler.is_node_wanted(context.view, it))
                && scheduler.has_room_for_member(context, liveness, next)
            {
                self.tried.insert(job, (running.len(), context.now + GROWTH_RETRY_MS));
                let reason = "a node is free, so its gang starts again with more members";
                outbox.put(subject, preempt(first, first.open_epoch, reason));
            }
        }
    }
}
