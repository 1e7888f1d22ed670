//! Which steps of pinned shards are computed twice (decision 0086). Each needs a new process.
//!
//! The main shard isn't verified, because a second process would save and log beside it.

use raftgrid_proto::trainers::{self, MAIN_SHARD, Role};
use raftgrid_proto::v1::{ContributionRow, JobPhase, JobRow, TaskRow, Verification};

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::tables::{JobTable, TaskTable};

/// Lets a spare verify the job's share of steps. Without one, a trainer repeats the job's first
/// round. `contributions` are those of the committed round. The caller writes the job.
pub(super) fn after_commit(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let job = job_row.get_job();
    let train = job.get_spec().get_train();
    let is_first_round = job.rounds_committed == job.first_round + 1;
    let is_due = (job.comparisons() as f64) < train.verify * job.accepted as f64;
    if !job.pins_shards || !is_due || !(is_first_round || train.spares > 0) {
        return Ok(());
    }
    let tasks = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    if tasks.iter().any(TaskRow::has_verification) {
        return Ok(());
    }
    let is_idle_spare = |row: &TaskRow| {
        row.ready && !row.has_step && trainers::role(job, &row.get_task().task_id) == Role::Spare
    };
    if let Some(mut spare) = tasks.into_iter().find(is_idle_spare) {
        spare.verification = newest_step(machine, job_row, job.first_round)?.into();
        TaskTable::put(machine, spare)?;
    } else if is_first_round {
        repeat_first_round(machine, job_row, contributions)?;
    }
    Ok(())
}

/// The new process replays the round from the state with which the old one began. So a script
/// loses nothing, even if it has forgotten to declare a part of its state.
fn repeat_first_round(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contributions: &[ContributionRow],
) -> Result<(), Fault> {
    let Some(last) = contributions.iter().rfind(|row| is_repeatable(job_row, row)) else {
        return Ok(());
    };
    let trainer = read::task_by_id(&machine.rows, &last.task_id)?;
    if let Some(trainer) = trainer.filter(|row| row.open_epoch == last.epoch) {
        TaskTable::put(machine, TaskRow { must_restart: true, ..trainer })?;
        // For the same reason, a difference is only a matter for the audit.
        job_row.divergence_position = machine.position.get();
    }
    Ok(())
}

/// Returns the step that a new process verifies before its task joins an elastic job. A shard that
/// returns replays nothing, so nothing else would show that the script's state is incomplete.
pub(super) fn before_first_return(
    machine: &Machine<'_>,
    trainer: &TaskRow,
) -> Result<Option<Verification>, Fault> {
    let job_row = JobTable::get(machine, trainer.job_sequence)?;
    let job = job_row.get_job();
    let tested_position = job_row.restore_position.max(job_row.verifier_position);
    let is_tested = tested_position > job_row.program_position;
    if !job.is_elastic() || is_tested || job.phase != JobPhase::JOB_RUNNING {
        return Ok(None);
    }
    let tasks = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    if tasks.iter().any(TaskRow::has_verification) {
        return Ok(None);
    }
    newest_step(machine, &job_row, job.first_round + 1)
}

/// Call it when a process has ended by itself. A verification isn't tried again and again.
pub(crate) fn note_end(machine: &mut Machine<'_>, trainer: &TaskRow) -> Result<(), Fault> {
    let Some(step) = trainer.verification.as_ref() else { return Ok(()) };
    let mut job_row = JobTable::get(machine, trainer.job_sequence)?;
    if step.round > job_row.get_job().first_round {
        job_row.verifier_position = machine.position.get();
        JobTable::put(machine, job_row);
    }
    Ok(())
}

/// Returns the newest step that a new process can repeat, from `oldest_round` on. The shards take
/// turns.
fn newest_step(
    machine: &Machine<'_>,
    job_row: &JobRow,
    oldest_round: u64,
) -> Result<Option<Verification>, Fault> {
    let job = job_row.get_job();
    for round in (oldest_round.max(job_row.retained_from_round)..job.rounds_committed).rev() {
        let mut rows = read::contributions(&machine.rows, job_row.sequence, round)?;
        rows.retain(|row| is_repeatable(job_row, row) && has_updates(row));
        if let Some(turn) = job.comparisons().checked_rem(rows.len() as u64) {
            let shard = rows[turn as usize].shard;
            return Ok(Some(Verification { round, shard, ..Verification::default() }));
        }
    }
    Ok(None)
}

fn is_repeatable(job_row: &JobRow, row: &ContributionRow) -> bool {
    let state = row.first_state();
    let has_same_program = row.position > job_row.program_position;
    row.shard != MAIN_SHARD && has_same_program && state.age > 0 && !state.is_outdated
}

fn has_updates(row: &ContributionRow) -> bool {
    f64::from_bits(row.get_description().weight_bits) >= 1.0
}
