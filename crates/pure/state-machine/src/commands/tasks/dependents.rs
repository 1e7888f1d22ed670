//! ResolveDependents, and the release of tasks that wait for a task that has ended.
//!
//! The command that ends a task also releases the tasks that wait for it, up to
//! `DEPENDENTS_PER_COMMAND`. If more are waiting, it leaves a marker in the table `Dependent`, and
//! the leader proposes ResolveDependents for the rest.
//!
//! A released task is queued when its last dependency is met. If a dependency can't be met any
//! more, the task fails with DEPENDENCY_FAILED. That may end further tasks, which are added to the
//! same queue, so there is no recursion.

use raftgrid_base::mutant;
use raftgrid_proto::v1::{CommandReply, Condition, Phase, ResolveDependents, TaskRow};

use super::dependencies::{Unsatisfiable, Verdict, evaluate, pending_reason};
use super::{lifecycle, stand_ins};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::DEPENDENTS_PER_COMMAND;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows as _, RowsError, Table};
use crate::tables::{TaskTable, is_over};

/// The first number in the key of a marker; the second is the sequence of the task that ended. No
/// task has the sequence 0.
const UNFINISHED: u64 = 0;

/// Releases the tasks that wait for those that this command has ended.
pub(crate) fn release_waiting(machine: &mut Machine<'_>) -> Result<(), Fault> {
    let mut left = DEPENDENTS_PER_COMMAND;
    while !machine.ended.is_empty() {
        let sequence = machine.ended.remove(0);
        if !release_dependents(machine, sequence, &mut left)? {
            machine.put_bytes(Table::Dependent, keys::pair(UNFINISHED, sequence), Vec::new());
        }
    }
    Ok(())
}

/// Releases the tasks that wait for one task, at most `left` of them. Returns whether that was all.
fn release_dependents(
    machine: &mut Machine<'_>,
    sequence: u64,
    left: &mut usize,
) -> Result<bool, Fault> {
    let prefix = keys::number(sequence);
    let mut dependents = Vec::new();
    machine.rows.scan(
        Table::Dependent,
        &prefix,
        &keys::after_prefix(&prefix),
        &mut |key, value| {
            dependents.push((key.to_vec(), value.to_vec()));
            dependents.len() <= *left
        },
    )?;
    let all = dependents.len() <= *left;
    dependents.truncate(if mutant::on("dependents_not_told") { 1 } else { *left });
    *left -= dependents.len();
    let ended = task(machine, sequence)?;
    for (key, value) in dependents {
        let waiting = keys::last_number(&key)
            .ok_or_else(|| RowsError("the key of a dependent is too short".to_owned()))?;
        let condition = value.first().and_then(|code| condition(*code));
        let condition = condition
            .ok_or_else(|| RowsError("a dependent has an unknown condition".to_owned()))?;
        machine.delete(Table::Dependent, key);
        resolve_one(machine, waiting, evaluate(ended.get_task(), &ended, condition))?;
    }
    Ok(all)
}

/// Applies the verdict on one dependency to the waiting task.
fn resolve_one(machine: &mut Machine<'_>, sequence: u64, verdict: Verdict) -> Result<(), Fault> {
    let mut row = task(machine, sequence)?;
    if is_over(row.get_task()) {
        return Ok(());
    }
    match verdict {
        Verdict::Unsatisfiable(unsatisfiable) => {
            fail_unsatisfiable(machine, row, &unsatisfiable)?;
        }
        Verdict::Met => {
            row.unmet = row.unmet.checked_sub(1).expect("`unmet` counts every dependency");
            if !row.get_task().train.is_empty() {
                return stand_ins::put(machine, row);
            }
            if row.get_task().phase == Phase::PHASE_BLOCKED {
                let now = machine.now_ms();
                if row.unmet == 0 {
                    row.submitted_at_ms = now;
                    row.mut_task().phase = Phase::PHASE_QUEUED;
                    row.mut_task().pending_reason.clear();
                } else {
                    row.mut_task().pending_reason = pending_reason(row.unmet);
                }
            }
            TaskTable::put(machine, row)?;
        }
    }
    Ok(())
}

/// Ends a task that can never run.
fn fail_unsatisfiable(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    unsatisfiable: &Unsatisfiable,
) -> Result<TaskRow, Fault> {
    row.unneeded = unsatisfiable.unneeded;
    lifecycle::fail(machine, row, Phase::PHASE_DEPENDENCY_FAILED, &unsatisfiable.reason)
}

/// Continues the release of waiting tasks that an earlier command didn't finish.
pub(crate) fn resolve(machine: &mut Machine<'_>, command: &ResolveDependents) -> Handled {
    let key = keys::pair(UNFINISHED, command.task_sequence);
    if machine.rows.get(Table::Dependent, &key)?.is_none() {
        return Ok(machine.existing(machine.position.get()));
    }
    machine.delete(Table::Dependent, key);
    machine.ended.push(command.task_sequence);
    Ok(CommandReply { number: command.task_sequence, ..machine.ok() })
}

/// Deletes what a task without a process still waits for.
pub(crate) fn stop_waiting(machine: &mut Machine<'_>, row: &TaskRow) -> Result<(), RowsError> {
    for dependency in row.get_task().get_spec().get_depends_on() {
        if let Some(other) = read::task_sequence(&machine.rows, &dependency.task_id)? {
            machine.delete(Table::Dependent, keys::pair(other, row.sequence));
        }
    }
    Ok(())
}

/// Whether tasks that wait for this one have yet to hear of its end.
pub(crate) fn are_unresolved(machine: &Machine<'_>, sequence: u64) -> Result<bool, RowsError> {
    Ok(machine.rows.get(Table::Dependent, &keys::pair(UNFINISHED, sequence))?.is_some())
}

fn task(machine: &Machine<'_>, sequence: u64) -> Result<TaskRow, Fault> {
    Ok(read::task(&machine.rows, sequence)?
        .ok_or_else(|| RowsError(format!("task {sequence} has a dependent but no row")))?)
}

fn condition(code: u8) -> Option<Condition> {
    [Condition::WHEN_COMPLETED, Condition::WHEN_FAILED, Condition::WHEN_ENDED]
        .into_iter()
        .find(|condition| *condition as u8 == code)
}
