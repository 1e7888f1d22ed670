//! Finds the failures of running gangs before their leases or collectives time out.
//!
//! * `losses`: a machine has lost its power or its network.
//! * `hangs`: the ranks are alive, and make no progress.

mod hangs;
mod losses;
mod stacks;

use raftgrid_proto::v1::{AttemptEnd, Phase, TaskRow};

use self::hangs::Hangs;
use self::losses::{Loss, Losses, is_watched};
use crate::outbox::Outbox;
use crate::step_context::StepContext;
use crate::types::{Heartbeat, HeartbeatAnswer, Millis};
use crate::view::View;

#[derive(Debug, Default)]
pub(crate) struct Gangs {
    losses: Losses,
    hangs: Hangs,
}

impl Gangs {
    /// Call it at the arrival of a heartbeat from a registered process.
    pub(crate) fn hear(&mut self, context: &StepContext<'_>, heartbeat: &Heartbeat) {
        self.losses.hear(context, heartbeat);
        self.hangs.hear(context, heartbeat);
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
        self.losses.instruct(context, node_id, answer);
        let is_hopeless = |(task_id, _): &&(String, u64)| {
            context.view.task_by_id(task_id).is_some_and(|(_, row)| is_broken(context.view, row))
        };
        answer.aborting = answer.stopping.iter().filter(is_hopeless).cloned().collect();
    }

    /// Returns the lost members, whose leases must end, and when to call it again.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        outbox: &mut Outbox,
    ) -> (Vec<Loss>, Option<Millis>) {
        let (losses, wake) = self.losses.find(context);
        (losses, wake.into_iter().chain(self.hangs.step(context, outbox)).min())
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

/// Whether the member's gang has lost a machine, or hangs. Its ranks then wait in a collective, and
/// would only use up their grace period.
fn is_broken(view: &View, member: &TaskRow) -> bool {
    if member.gang.is_none() {
        return false;
    }
    let generation = member.get_task().get_gang_place().generation;
    let job = view.jobs.get(&member.job_sequence).map(|job| job.row.get_job());
    let is_lost = |row: &TaskRow| {
        row.get_task().lease_epoch == member.open_epoch
            && row.attempts.last().is_some_and(|attempt| attempt.end == AttemptEnd::ATTEMPT_LOST)
    };
    let has_hung = job.is_some_and(|job| job.get_hang().restarted_generation == generation);
    (has_hung && generation != 0)
        || (is_watched(member) && view.tasks_of_job(member.job_sequence).any(|(_, it)| is_lost(it)))
}
