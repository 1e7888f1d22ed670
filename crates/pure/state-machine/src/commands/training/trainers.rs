//! TrainerReady and AssignShards: which trainer computes which shard of a round.

use protobuf::SingularPtrField;
use raftgrid_proto::trainers::may_compute;
use raftgrid_proto::v1::{
    AssignShards, AssignmentRow, ContributionRow, JobRow, RoundPhase, RoundRow, ShardAssignment,
    TaskRow, TrainerReady,
};

use super::assignment_holder::{is_same_attempt, is_working_on};
use super::{assignments, disputes, rounds, verifications};
use crate::attempts;
use crate::commands::jobs::job_phase::require_running;
use crate::commands::jobs::job_types::TRAIN;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::ROUND_ASSIGNMENTS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, stale_lease};
use crate::tables::{JobTable, TaskTable};

/// Records that a trainer asked for work. A legacy client also got a model, and computes its next
/// gradient from it.
pub(crate) fn ready(machine: &mut Machine<'_>, command: &TrainerReady) -> Handled {
    let mut row = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    if row.job_sequence == 0 || row.get_task().task_type != TRAIN {
        return Err(precondition(format!("task {} is not a trainer", command.task_id)));
    }
    if row.ready && !command.model_given {
        return Ok(machine.existing(row.get_task().revision));
    }
    if !row.ready {
        row.verification = verifications::before_first_return(machine, &row)?.into();
    }
    row.ready = true;
    attempts::ready(machine, &mut row);
    if command.model_given {
        row.model_given = true;
        row.model_given_version = command.model_version;
        // Even for the same model: a gradient that comes later is new, and not a retry of an
        // earlier one.
        row.model_given_position = machine.position.get();
    }
    TaskTable::put(machine, row)?;
    Ok(machine.ok())
}

/// Assigns shards of a round to trainers: all shards of the command, or none.
///
/// A shard is free until a result is accepted, while no trainer with an open lease works on it. An
/// assignment with `verify` is a second computation, which is compared with another attempt's.
pub(crate) fn assign_shards(machine: &mut Machine<'_>, command: &AssignShards) -> Handled {
    let mut job_row = lookup::job(machine, &command.job_id)?;
    require_running(job_row.get_job().phase, &command.job_id)?;
    if command.assignments.is_empty() {
        return Err(invalid("assignments", "must not be empty"));
    }
    let mut round =
        read::round(&machine.rows, job_row.sequence, command.round)?.ok_or_else(|| {
            precondition(format!("round {} of job {} is not open", command.round, command.job_id))
        })?;
    let mut kept = Vec::new();
    for assignment in assignments::take(machine, job_row.sequence, &mut round)? {
        if assignment.answered || is_open(machine, assignment.get_assignment())? {
            kept.push(assignment);
        }
    }
    for assignment in command.get_assignments() {
        if command.moves_waiting {
            remove_waiting(&mut kept, assignment.shard)?;
        }
        assign_one(machine, &job_row, &round, &mut kept, assignment)?;
        if job_row.get_job().pins_shards {
            bind_process(machine, &assignment.task_id)?;
        }
    }
    if kept.len() > ROUND_ASSIGNMENTS_MAX {
        return Err(invalid("assignments", format!("a round has at most {ROUND_ASSIGNMENTS_MAX}")));
    }
    for held in kept {
        assignments::add(machine, job_row.sequence, &mut round, held);
    }
    rounds::put(machine, job_row.sequence, &round);
    let decides = |it: &&ShardAssignment| disputes::is_disputed(&job_row, round.round, it.shard);
    if let Some(third) = command.assignments.iter().find(decides) {
        job_row.mut_dispute().set_third(third.clone());
        JobTable::put(machine, job_row);
    }
    Ok(machine.ok())
}

/// Takes a shard from its trainer. The trainer must still work on an earlier step, so it loses no
/// work.
fn remove_waiting(assignments: &mut Vec<AssignmentRow>, shard: u32) -> Result<(), Fault> {
    let not_waiting = || precondition(format!("shard {shard} doesn't wait for a trainer"));
    let at = assignments.iter().position(|held| is_working_on(held, shard));
    let at = at.ok_or_else(not_waiting)?;
    let task_id = &assignments[at].get_assignment().task_id;
    let is_earlier_step = |held: &AssignmentRow| {
        held.get_assignment().task_id == *task_id && !held.answered && !held.taken
    };
    if !assignments[..at].iter().any(is_earlier_step) {
        return Err(not_waiting());
    }
    assignments.remove(at);
    Ok(())
}

/// Records that the process of a trainer has its pinned shard.
fn bind_process(machine: &mut Machine<'_>, task_id: &str) -> Result<(), Fault> {
    let trainer = lookup::task(machine, task_id)?;
    if trainer.has_verification() {
        return Err(precondition(format!("{task_id} verifies a step")));
    }
    if !trainer.has_step {
        TaskTable::put(machine, TaskRow { has_step: true, ..trainer })?;
    }
    Ok(())
}

fn is_open(machine: &Machine<'_>, assignment: &ShardAssignment) -> Result<bool, Fault> {
    Ok(read::task_by_id(&machine.rows, &assignment.task_id)?
        .is_some_and(|row| row.open_epoch == assignment.epoch))
}

fn assign_one(
    machine: &Machine<'_>,
    job_row: &JobRow,
    round: &RoundRow,
    assignments: &mut Vec<AssignmentRow>,
    assignment: &ShardAssignment,
) -> Result<(), Fault> {
    let shard = assignment.shard;
    let shards = job_row.get_job().get_spec().get_train().shards;
    if shard >= shards {
        return Err(invalid("assignments.shard", format!("must be below {shards}, is {shard}")));
    }
    let trainer = trainer_of(machine, job_row, &assignment.task_id, assignment.epoch)?;
    if !may_compute(job_row.get_job(), trainer.get_task(), shard) {
        return Err(precondition(format!(
            "shard {shard} belongs to another site or trainer than {}",
            assignment.task_id
        )));
    }
    let held =
        assignments.iter().position(|held| is_same_attempt(held.get_assignment(), assignment));
    if held.is_some_and(|at| !assignments[at].answered && !assignments[at].taken) {
        return Ok(());
    }
    let contribution = read::contribution(&machine.rows, job_row.sequence, round.round, shard)?;
    let winner = contribution.filter(|row| !row.digest.is_empty());
    if assignment.verify && held.is_some() && !disputes::is_disputed(job_row, round.round, shard) {
        return Err(precondition(format!(
            "{} has answered for round {} shard {shard} already",
            assignment.task_id, round.round
        )));
    } else if assignment.verify {
        check_verify(round, assignments, assignment, winner.as_ref())?;
    } else if round.phase != RoundPhase::ROUND_OPEN {
        return Err(precondition(format!("round {} is closed", round.round)));
    } else if winner.is_some() {
        return Err(precondition(format!(
            "round {} shard {shard} is accepted already",
            round.round
        )));
    } else if let Some(held) = assignments.iter().find(|held| is_working_on(held, shard)) {
        let why = format!(
            "round {} shard {shard} is assigned to {}",
            round.round,
            held.get_assignment().task_id
        );
        return Err(precondition(why));
    }
    if let Some(at) = held {
        // The attempt gets the shard again, after a refused answer or an extension of the round.
        assignments.remove(at);
    }
    assignments.push(AssignmentRow {
        assignment: SingularPtrField::some(assignment.clone()),
        assigned_at_ms: machine.now_ms(),
        ..AssignmentRow::default()
    });
    Ok(())
}

/// Checks that a second computation has another attempt to be compared with.
fn check_verify(
    round: &RoundRow,
    assignments: &[AssignmentRow],
    assignment: &ShardAssignment,
    winner: Option<&ContributionRow>,
) -> Result<(), Fault> {
    let shard = assignment.shard;
    let by_winner = winner.is_some_and(|row| {
        (row.task_id.as_str(), row.epoch) != (assignment.task_id.as_str(), assignment.epoch)
    });
    let by_assignment = assignments.iter().any(|held| {
        is_working_on(held, shard) && held.get_assignment().task_id != assignment.task_id
    });
    if !by_winner && !by_assignment {
        return Err(precondition(format!(
            "round {} shard {shard} has no other attempt to compare with",
            round.round
        )));
    }
    Ok(())
}

/// Returns the task of a trainer that belongs to this job and has an open lease with this epoch.
pub(crate) fn trainer_of(
    machine: &Machine<'_>,
    job_row: &JobRow,
    task_id: &str,
    epoch: u64,
) -> Result<TaskRow, Fault> {
    let row = lookup::task(machine, task_id)?;
    if row.job_sequence != job_row.sequence {
        return Err(precondition(format!(
            "task {task_id} is not a trainer of job {}",
            job_row.get_job().job_id
        )));
    }
    if epoch == 0 || row.open_epoch != epoch {
        return Err(stale_lease(task_id, epoch));
    }
    Ok(row)
}
