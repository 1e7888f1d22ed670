//! Finds the failures of running gangs before their leases or collectives time out.
//!
//! * `losses`: a machine has lost its power or its network.
//! * `hangs`: the ranks are alive, and make no progress.
//! * `standbys`: an idle node prepares to replace a machine.

mod hangs;
mod losses;
mod stacks;
mod standbys;

use raftgrid_proto::v1::{AttemptEnd, CheckpointsRow, Phase, TaskRow};

use self::hangs::Hangs;
use self::losses::{Loss, Losses, is_watched};
use self::standbys::Standbys;
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject};
use crate::scheduler::preempt;
use crate::step_context::StepContext;
use crate::types::{Heartbeat, HeartbeatAnswer, Millis};
use crate::view::View;

#[derive(Debug, Default)]
pub(crate) struct Gangs {
    losses: Losses,
    hangs: Hangs,
    standbys: Standbys,
}

impl Gangs {
    /// Call it at the arrival of a heartbeat from a registered process.
    pub(crate) fn hear(
        &mut self,
        context: &StepContext<'_>,
        heartbeat: &Heartbeat,
        outbox: &mut Outbox,
    ) {
        self.losses.hear(context, heartbeat);
        self.hangs.hear(context, heartbeat);
        pass_on_notice(context.view, heartbeat, outbox);
    }

    /// Call it when the row of a task has changed.
    pub(crate) fn on_task(&mut self, view: &View, task: u64) {
        self.standbys.on_task(view, task);
    }

    pub(crate) fn on_checkpoints(&mut self, view: &View, row: &CheckpointsRow) {
        self.standbys.on_checkpoints(view, row);
    }

    /// Call it when the row of a node has changed.
    pub(crate) fn on_node(&mut self, view: &View, node_id: &str) {
        if view.nodes.get(node_id).is_none_or(|row| row.open_tasks == 0) {
            self.losses.forget(node_id);
        }
    }

    /// Adds what a node must do for its gangs.
    pub(crate) fn instruct(
        &self,
        context: &StepContext<'_>,
        node_id: &str,
        answer: &mut HeartbeatAnswer,
    ) {
        self.losses.instruct(context, &self.standbys, node_id, answer);
        let member = self.standbys.member_for(context.view, node_id);
        answer.standby_for = member.map(|row| (row.get_task().task_id.clone(), row.open_epoch));
        let is_hopeless = |(task_id, _): &&(String, u64)| {
            context.view.task_by_id(task_id).is_some_and(|(_, row)| is_broken(context.view, row))
        };
        answer.aborting = answer.stopping.iter().filter(is_hopeless).cloned().collect();
    }

    /// Returns the lost members, whose leases must end, and when to call it again.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        outbox: &mut Outbox,
    ) -> (Vec<Loss>, Option<Millis>) {
        self.standbys.step(context, liveness, outbox);
        let (losses, wake) = self.losses.find(context, &self.standbys);
        (losses, wake.into_iter().chain(self.hangs.step(context, outbox)).min())
    }
}

/// Stops a whole gang when one of its workers leaves, because the ranks can only save together.
fn pass_on_notice(view: &View, heartbeat: &Heartbeat, outbox: &mut Outbox) {
    let node_id = &heartbeat.node_id;
    for (task_id, epoch) in &heartbeat.returning {
        let Some((task, row)) = view.task_by_id(task_id) else { continue };
        let is_own = row.open_epoch == *epoch && row.get_task().assigned_node_id == *node_id;
        let has_peers = row.get_task().get_gang_place().world_size > 1;
        if is_own && has_peers && !is_stopping(row) && outbox.is_free(&Subject::Task(task)) {
            let reason = format!("node {node_id} is leaving");
            outbox.put(Subject::Task(task), preempt(row, *epoch, &reason));
        }
    }
}

/// Returns the members with a lease, in the order of their ranks.
fn open_members(view: &View, job: u64) -> Vec<&TaskRow> {
    let all = view.tasks_of_job(job).map(|(_, row)| row);
    let mut members = Vec::from_iter(all.filter(|row| row.gang.is_some() && row.open_epoch != 0));
    members.sort_by_key(|row| row.get_task().get_gang_place().rank);
    members
}

fn is_stopping(member: &TaskRow) -> bool {
    member.get_task().phase == Phase::PHASE_STOPPING
}

/// Whether the member's gang has lost a machine or a rank, or hangs. Its ranks then wait in a
/// collective, and would only use up their grace period.
fn is_broken(view: &View, member: &TaskRow) -> bool {
    if member.gang.is_none() {
        return false;
    }
    let generation = member.get_task().get_gang_place().generation;
    let Some(job) = view.jobs.get(&member.job_sequence).map(|job| &job.row) else { return false };
    let is_lost = |row: &TaskRow| {
        row.get_task().lease_epoch == member.open_epoch
            && row.attempts.last().is_some_and(|attempt| attempt.end == AttemptEnd::ATTEMPT_LOST)
    };
    let has_hung = generation != 0 && job.get_job().get_hang().restarted_generation == generation;
    let has_lost_one = || view.tasks_of_job(member.job_sequence).any(|(_, it)| is_lost(it));
    has_hung || (is_watched(member) && (job.has_gang_failure() || has_lost_one()))
}
