//! Finds another task for a pinned shard that has lost its trainer. Proposes MoveShard.
//!
//! A spare takes any shard. Without one, a trainer of an elastic job gives up its own shard for the
//! main one (decision 0086).

use std::cmp::Reverse;

use raftgrid_proto::trainers::{MAIN_SHARD, Role, role};
use raftgrid_proto::v1::{Command_oneof_kind, JobPhase, MoveShard, TaskRow};

use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::stragglers::heartbeat_window;
use crate::trainers::{is_live, on_healthy_node};
use crate::types::Millis;
use crate::view::JobView;

/// Proposes at most one move. Returns when to run again.
pub(crate) fn step(
    context: &StepContext<'_>,
    liveness: &Liveness,
    job_view: &JobView,
    outbox: &mut Outbox,
) -> Option<Millis> {
    let job = job_view.row.get_job();
    let subject = Subject::Job(job_view.row.sequence);
    let may_move = job.pins_shards && (job.is_elastic() || job_view.train().spares > 0);
    if !may_move || job.phase != JobPhase::JOB_RUNNING || !outbox.is_free(&subject) {
        return None;
    }
    let tasks = || context.view.tasks_of_job(job_view.row.sequence).map(|(_, row)| row);
    let role_of = |row: &TaskRow| role(job, &row.get_task().task_id);
    let is_lost = |row: &&TaskRow| row.open_epoch == 0 || !on_healthy_node(context, liveness, row);
    let old = tasks().filter(is_lost).min_by_key(|row| role_of(row))?;
    let Role::Trainer(shard) = role_of(old) else { return None };

    let live = || tasks().filter(|row| is_live(context, liveness, row));
    let spare = live().find(|row| role_of(row) == Role::Spare && row.ready && is_idle(row));
    let new = match spare {
        Some(spare) => spare,
        None if job.is_elastic() && shard == MAIN_SHARD && old.open_epoch == 0 => {
            let due_at = lacks_a_node_at(context, old);
            if context.now < due_at {
                return Some(due_at);
            }
            live().min_by_key(|row| (!is_idle(row), Reverse(role_of(row))))?
        }
        None => return None,
    };
    let command = MoveShard {
        job_id: job.job_id.clone(),
        shard,
        from_task_id: old.get_task().task_id.clone(),
        from_epoch: old.open_epoch,
        task_id: new.get_task().task_id.clone(),
        epoch: new.open_epoch,
        ..MoveShard::default()
    };
    outbox.put(subject, Command_oneof_kind::move_shard(command));
    None
}

/// Whether its process can take any shard without a restart.
fn is_idle(row: &TaskRow) -> bool {
    !row.has_step && !row.has_verification()
}

/// Returns when the scheduler would have placed a waiting task, if any node had room for it.
fn lacks_a_node_at(context: &StepContext<'_>, row: &TaskRow) -> Millis {
    let ended_ms = row.attempts.last().map_or(0, |attempt| attempt.ended_ms);
    let waits_from_ms = row.submitted_at_ms.max(ended_ms).max(row.not_before_ms);
    context.local(waits_from_ms + heartbeat_window(context))
}
