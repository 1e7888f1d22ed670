//! A task that stores checkpoints makes progress. So its failures are accidents: it gets its
//! retries back, and starts again without a delay.

use raftgrid_proto::v1::{CheckpointsRow, TaskRow};

use crate::error::Fault;
use crate::limits::LASTING_ATTEMPT_MS;
use crate::machine::Machine;
use crate::read;
use crate::tables::{JobTable, TaskTable, is_over};
use crate::versions::QUICK_RESTARTS;

/// Call it before `folder` names the new checkpoint `newest`.
///
/// A program may save its last step again and then fail, in each attempt. So a short attempt that
/// only overwrites a checkpoint gets the retries of a day back, but not those of the whole job.
pub(super) fn give_back(
    machine: &mut Machine<'_>,
    task: &TaskRow,
    folder: &CheckpointsRow,
    newest: &str,
) -> Result<(), Fault> {
    if !machine.has_version(QUICK_RESTARTS) {
        return Ok(());
    }
    let began_ms = task.attempts.last().map_or(0, |attempt| attempt.assigned_ms);
    let has_lasted = machine.now_ms().saturating_sub(began_ms) >= LASTING_ATTEMPT_MS;
    let is_certain = has_lasted || folder.get_status().newest != newest;
    let members = match task.gang.is_some() {
        true => read::tasks_of_job(&machine.rows, task.job_sequence)?,
        false => vec![task.clone()],
    };
    for before in members.into_iter().filter(|row| !is_over(row.get_task())) {
        let mut row = before.clone();
        row.retry_window.clear();
        if is_certain {
            row.user_failures = 0;
            row.infrastructure_failures = 0;
            row.node_faults = 0;
        }
        if row != before {
            TaskTable::put(machine, row)?;
        }
    }
    if task.gang.is_some() {
        give_back_to_gang(machine, task.job_sequence, is_certain)?;
    }
    Ok(())
}

fn give_back_to_gang(machine: &mut Machine<'_>, job: u64, is_certain: bool) -> Result<(), Fault> {
    let before = JobTable::get(machine, job)?;
    let mut row = before.clone();
    row.retry_window.clear();
    if is_certain {
        row.mut_job().gang_user_failures = 0;
    }
    if row != before {
        JobTable::put(machine, row);
    }
    Ok(())
}

/// Whether the task's newest attempt has stored a checkpoint.
pub(super) fn has_progressed(machine: &Machine<'_>, task: &TaskRow) -> Result<bool, Fault> {
    let folder = read::checkpoints_of_task(&machine.rows, task)?;
    Ok(folder.is_some_and(|folder| folder.progress_epoch == task.get_task().lease_epoch))
}

/// Returns the delay before the next attempt. The leader has drawn `drawn_ms`.
pub(super) fn delay_ms(machine: &Machine<'_>, task: &TaskRow, drawn_ms: u64) -> Result<u64, Fault> {
    let has_none = machine.has_version(QUICK_RESTARTS) && has_progressed(machine, task)?;
    Ok(if has_none { 0 } else { drawn_ms })
}
