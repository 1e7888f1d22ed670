//! MoveShard: gives a pinned shard to another task (decision 0086).
//!
//! A process learns its shard with its first step. So it can take any role until then, and must
//! restart for a new role afterwards.

use raftgrid_base::mutant;
use raftgrid_proto::trainers::{self, Role};
use raftgrid_proto::v1::{ContributionRow, Job, JobRow, MoveShard, Phase, StopFor, TaskRow};

use super::trainers::trainer_of;
use super::{assignments, rounds};
use crate::commands::jobs::job_phase::require_running;
use crate::commands::lookup;
use crate::commands::tasks::lifecycle;
use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;
use crate::tables::JobTable;

pub(crate) fn move_shard(machine: &mut Machine<'_>, command: &MoveShard) -> Handled {
    let mut job_row = rounds::train_job(machine, &command.job_id)?;
    let job = job_row.get_job();
    require_running(job.phase, &command.job_id)?;
    let shard = command.shard;
    let new = trainer_of(machine, &job_row, &command.task_id, command.epoch)?;
    let old = lookup::task(machine, &command.from_task_id)?;
    let has_shard = job.pins_shards
        && old.job_sequence == job_row.sequence
        && old.open_epoch == command.from_epoch
        && trainers::role(job, &command.from_task_id) == Role::Trainer(shard);
    if !has_shard || old.sequence == new.sequence || is_stopping(&new) {
        return Err(precondition(format!("the trainers of shard {shard} have changed since")));
    }
    swap_roles(job_row.mut_job(), &command.from_task_id, &command.task_id);
    let job_row = JobTable::put_and_count(machine, job_row)?;
    let reason = format!("shard {shard} has moved to {}", command.task_id);
    for trainer in [old, new] {
        leave_shard(machine, &job_row, trainer, &reason)?;
    }
    Ok(machine.ok())
}

fn swap_roles(job: &mut Job, one_task_id: &str, other_task_id: &str) {
    let one = trainers::number(one_task_id);
    let other = trainers::number(other_task_id);
    let listed = job.roles.len() as u32;
    job.roles.extend(listed..=one.max(other));
    job.roles.swap(one as usize, other as usize);
}

/// Frees the shard of a task that has got another role, and restarts its process.
pub(crate) fn leave_shard(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    trainer: TaskRow,
    reason: &str,
) -> Result<(), Fault> {
    let sequence = job_row.sequence;
    let open = read::round(&machine.rows, sequence, job_row.get_job().rounds_committed)?;
    let Some(mut round) = open.filter(|_| trainer.has_step) else { return Ok(()) };
    for mut held in assignments::take(machine, sequence, &mut round)? {
        held.taken |= !held.answered && held.get_assignment().task_id == trainer.get_task().task_id;
        assignments::add(machine, sequence, &mut round, held);
    }
    rounds::put(machine, sequence, &round);
    if mutant::on("moved_shard_keeps_process") {
        return Ok(());
    }
    restart(machine, trainer, reason)
}

/// Stops the process of a trainer. If its worker confirms that, a new one starts there.
pub(super) fn restart(
    machine: &mut Machine<'_>,
    trainer: TaskRow,
    reason: &str,
) -> Result<(), Fault> {
    if !is_stopping(&trainer) {
        let trainer = TaskRow { must_restart: true, ..trainer };
        lifecycle::stop_for(machine, trainer, StopFor::STOP_FOR_REQUEUE, reason)?;
    }
    Ok(())
}

/// Returns whether the running process of the trainer has made this contribution.
pub(super) fn is_from(row: &ContributionRow, trainer: &TaskRow) -> bool {
    row.epoch == trainer.open_epoch && row.task_id == trainer.get_task().task_id
}

fn is_stopping(trainer: &TaskRow) -> bool {
    trainer.get_task().phase == Phase::PHASE_STOPPING
}
