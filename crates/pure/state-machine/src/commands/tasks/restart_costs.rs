//! Keeps the goodput of a checkpoint folder: what its saves and restarts have cost.
//!
//! Work counts as computing when a checkpoint with it is stored. The work after the last one of an
//! attempt counts as repeated when the next attempt begins.

use raftgrid_proto::v1::{
    AttemptTimes, CheckpointGoodput, CheckpointsRow, ProgramProgress, Restart, RestartCost,
    SnapshotCommit, TaskRow,
};

use super::checkpoint_folders;
use crate::error::Fault;
use crate::limits::{ATTEMPT_REASON_BYTES_MAX, REPEATED_MS_MIN, RESTARTS_KEPT_MAX};
use crate::machine::Machine;
use crate::read;
use crate::text_limits::cut_to;
use crate::versions::RESTART_COSTS;

/// Each member calls it. The first one closes the account of the attempt before.
pub(super) fn begin(machine: &Machine<'_>, row: &mut CheckpointsRow, task: &TaskRow) {
    if !machine.has_version(RESTART_COSTS) || row.get_attempt().epoch == task.open_epoch {
        return;
    }
    let assigned_ms = task.attempts.last().map_or(machine.now_ms(), |it| it.assigned_ms);
    let new = AttemptTimes { epoch: task.open_epoch, assigned_ms, ..AttemptTimes::default() };
    let old = row.take_attempt();
    let has_completed = old.epoch == row.final_epoch;
    row.set_attempt(new);
    let goodput = row.mut_status().mut_goodput();
    if old.epoch != 0 && !has_completed {
        add_restart(goodput, old);
    }
}

fn add_restart(goodput: &mut CheckpointGoodput, old: AttemptTimes) {
    let counted_ms = old.counted_ms.max(old.assigned_ms);
    let stopped_ms = old.stopped_ms.max(counted_ms);
    // If no member has survived, the work may have gone on until the end.
    let worked_ms = if old.last_step_ms == 0 { stopped_ms } else { old.last_step_ms };
    let worked_ms = worked_ms.max(counted_ms);
    let repeating_ms = worked_ms - counted_ms;
    let restart = Restart { at_ms: stopped_ms, cause: old.cause, ..Restart::default() };
    if goodput.restarts.len() == RESTARTS_KEPT_MAX {
        goodput.restarts.remove(0);
    }
    goodput.restarts.push(restart);
    goodput.restart_count += 1;
    goodput.failures += u64::from(repeating_ms >= REPEATED_MS_MIN);
    add_cost(goodput, |cost| {
        cost.repeating_ms += repeating_ms;
        cost.finding_ms += stopped_ms.saturating_sub(worked_ms);
        cost.restoring_ms += old.ended_ms.saturating_sub(stopped_ms.max(worked_ms));
    });
}

/// Adds to the sum, and to the newest restart.
fn add_cost(goodput: &mut CheckpointGoodput, add: impl Fn(&mut RestartCost)) {
    add(goodput.mut_lost());
    goodput.restarts.last_mut().into_iter().for_each(|restart| add(restart.mut_cost()));
}

pub(super) fn note_progress(
    machine: &Machine<'_>,
    row: &mut CheckpointsRow,
    task: &TaskRow,
    progress: &ProgramProgress,
) {
    let Some((times, goodput)) = of_attempt(row, task.open_epoch) else { return };
    let at_ms = |age_ms: u64| machine.now_ms().saturating_sub(age_ms);
    if times.program_ms == 0 {
        times.program_ms = at_ms(progress.start_age_ms).max(times.assigned_ms);
        times.counted_ms = times.counted_ms.max(times.program_ms);
        add_cost(goodput, |cost| cost.restoring_ms += times.program_ms - times.assigned_ms);
    }
    if !progress.has_steps {
        return;
    }
    if times.first_step_ms == 0 {
        times.first_step_ms = at_ms(progress.first_step_age_ms).max(times.counted_ms);
        add_cost(goodput, |cost| cost.starting_ms += times.first_step_ms - times.counted_ms);
        times.counted_ms = times.first_step_ms;
    }
    if progress.has_ended {
        times.last_step_ms = times.last_step_ms.max(at_ms(progress.last_step_age_ms));
    }
}

/// Call it for a snapshot with a new checkpoint, or with the result.
pub(super) fn note_save(
    machine: &Machine<'_>,
    row: &mut CheckpointsRow,
    task: &TaskRow,
    snapshot: &SnapshotCommit,
) {
    let Some((times, goodput)) = of_attempt(row, task.open_epoch) else { return };
    let counted_ms = times.counted_ms.max(times.assigned_ms).min(machine.now_ms());
    times.counted_ms = machine.now_ms().saturating_sub(snapshot.age_ms).max(counted_ms);
    let worked_ms = times.counted_ms - counted_ms;
    let pause_ms = snapshot.pause_ms.min(worked_ms);
    goodput.computing_ms += worked_ms - pause_ms;
    goodput.saving_ms += pause_ms;
    goodput.storing_ms += machine.now_ms() - times.counted_ms;
    goodput.saves += u64::from(snapshot.has_new_checkpoint);
}

/// Records that the task's open attempt ends. The first reason stays.
pub(super) fn note_end(machine: &mut Machine<'_>, task: &TaskRow, why: &str) -> Result<(), Fault> {
    let now_ms = machine.now_ms();
    change(machine, task, task.open_epoch, |times| {
        if times.stopped_ms == 0 {
            times.stopped_ms = now_ms;
            times.cause = cut_to(why, ATTEMPT_REASON_BYTES_MAX);
        }
        times.ended_ms = now_ms;
    })
}

/// Replaces the first reason by its cause, which has come later.
pub(super) fn explain(machine: &mut Machine<'_>, task: &TaskRow, why: &str) -> Result<(), Fault> {
    let cause = cut_to(why, ATTEMPT_REASON_BYTES_MAX);
    change(machine, task, task.get_task().lease_epoch, |times| times.cause = cause)
}

fn change(
    machine: &mut Machine<'_>,
    task: &TaskRow,
    epoch: u64,
    change: impl FnOnce(&mut AttemptTimes),
) -> Result<(), Fault> {
    let Some(mut row) = read::checkpoints_of_task(&machine.rows, task)? else { return Ok(()) };
    if let Some((times, _)) = of_attempt(&mut row, epoch) {
        change(times);
        checkpoint_folders::put(machine, &row);
    }
    Ok(())
}

/// Returns `None` if no member has begun this attempt, or the cluster had an older version then.
fn of_attempt(
    row: &mut CheckpointsRow,
    epoch: u64,
) -> Option<(&mut AttemptTimes, &mut CheckpointGoodput)> {
    let times = row.attempt.as_mut().filter(|times| times.epoch == epoch)?;
    Some((times, row.status.as_mut()?.mut_goodput()))
}
