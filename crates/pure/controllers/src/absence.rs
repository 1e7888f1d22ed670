//! Decides for which trainers a round waits, in an elastic job or in one with sites.

use raftgrid_proto::trainers::{MAIN_SHARD, Role, role};
use raftgrid_proto::v1::{Command_oneof_kind, SealRound, TaskRow};
use raftgrid_state_machine::{RoundPolicy, is_opening};

use crate::limits::HANG_FACTOR;
use crate::liveness::Liveness;
use crate::step_context::StepContext;
use crate::trainers::{Trainer, is_live};
use crate::types::Millis;
use crate::view::{JobView, RoundView};

/// Removes the trainers that must wait for the next round of an elastic job. If one joined in the
/// middle of a round, all others would wait for it.
pub(crate) fn admit(job: &JobView, head: &RoundView, trainers: &mut Vec<Trainer<'_>>) {
    let policy = RoundPolicy::from_job(&job.row);
    if !policy.is_elastic || is_opening(&job.row, head.row.round) || head.assignments.is_empty() {
        return;
    }
    let members = trainers.iter().filter(|trainer| trainer.row.has_step).count() as u32;
    if members.max(head.row.accepted) >= policy.minimum {
        let is_needed = |it: &Trainer<'_>| head.row.needs_main && it.may_compute(MAIN_SHARD);
        trainers.retain(|trainer| trainer.row.has_step || is_needed(trainer));
    }
}

/// Removes the trainers of an elastic job that restart, because they have missed the round.
pub(crate) fn admit_after(job: &JobView, closed: &RoundView, trainers: &mut Vec<Trainer<'_>>) {
    if job.train().elastic {
        trainers.retain(|trainer| !trainer.row.has_step || took_part(closed, trainer));
    }
}

/// Returns when the round closes without its missing shards, or `None` if it waits for them.
pub(crate) fn closes_at(
    context: &StepContext<'_>,
    liveness: &Liveness,
    job: &JobView,
    head: &RoundView,
    trainers: &[Trainer<'_>],
) -> Option<Millis> {
    let policy = RoundPolicy::from_job(&job.row);
    let may_close = policy.is_elastic || !job.train().sites.is_empty();
    if !may_close || policy.counted(&head.row) < policy.minimum {
        return None;
    }
    let tasks = context.view.tasks_of_job(job.row.sequence).map(|(_, row)| row);
    let mut starting = tasks.filter(|row| !row.ready || row.has_verification());
    if starting.any(|row| awaits_start(job, head, row) && is_live(context, liveness, row)) {
        return None;
    }
    let missing = Vec::from_iter((0..policy.shards).filter(|it| !head.has_contribution(*it)));
    let is_awaited = |it: &&Trainer<'_>| missing.iter().any(|shard| it.may_compute(*shard));
    let awaited = Vec::from_iter(trainers.iter().filter(is_awaited));
    if awaited.is_empty() {
        return Some(context.now);
    }
    // A new process may need any time to find its place in the data.
    let may_hang = policy.is_elastic
        && awaited.len() <= head.row.accepted as usize
        && awaited.iter().all(|trainer| took_part(&job.before, trainer));
    may_hang.then(|| hangs_at(context, head))
}

pub(crate) fn seal(job: &JobView, head: &RoundView) -> Command_oneof_kind {
    Command_oneof_kind::seal_round(SealRound {
        job_id: job.row.get_job().job_id.clone(),
        round: head.row.round,
        trainers_are_away: true,
        ..SealRound::default()
    })
}

fn awaits_start(job: &JobView, head: &RoundView, row: &TaskRow) -> bool {
    if !job.train().elastic {
        return row.user_failures == 0 && row.infrastructure_failures == 0;
    }
    let has_shard = matches!(role(job.row.get_job(), &row.get_task().task_id), Role::Trainer(_));
    has_shard && is_opening(&job.row, head.row.round)
}

fn took_part(round: &RoundView, trainer: &Trainer<'_>) -> bool {
    round.submitted.values().any(|row| row.epoch == trainer.epoch && row.task_id == trainer.task_id)
}

fn hangs_at(context: &StepContext<'_>, head: &RoundView) -> Millis {
    let began_ms = head.row.opened_at_ms;
    let pushed_ms = head.submitted.values().map(|row| row.accepted_at_ms).fold(began_ms, u64::max);
    let allowed_ms = HANG_FACTOR * (pushed_ms - began_ms) + 2 * context.config.lease_ttl_ms;
    let waited_ms = context.elapsed_ms(began_ms.max(head.row.deadline_from_ms));
    context.now + allowed_ms.saturating_sub(waited_ms)
}
