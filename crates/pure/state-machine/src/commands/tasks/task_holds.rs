//! SuspendTask, ResumeTask, RequeueTask and SetPriority: how people change the place of a task in
//! its queue. None of them counts as a failure.

use raftgrid_proto::limits::PRIORITY_MAX;
use raftgrid_proto::v1::{
    CommandReply, Phase, RequeueTask, ResumeTask, SetPriority, StopFor, SuspendTask, TaskRow,
    TaskStatus,
};

use super::lifecycle::{queued, stop_for};
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::reply::{invalid, precondition};
use crate::tables::{TaskTable, is_over};

/// Returns the row of a task that hasn't ended.
fn open_task(machine: &Machine<'_>, task_id: &str) -> Result<TaskRow, Fault> {
    let row = lookup::task(machine, task_id)?;
    let task = row.get_task();
    if is_over(task) {
        return Err(precondition(format!("task {task_id} has ended already")));
    }
    if !task.train.is_empty() {
        return Err(precondition(format!(
            "task {task_id} stands for a train job, and no node runs it"
        )));
    }
    Ok(row)
}

fn done(machine: &Machine<'_>, row: &TaskRow) -> CommandReply {
    CommandReply { id: row.get_task().task_id.clone(), ..machine.ok() }
}

fn unchanged(machine: &Machine<'_>, row: &TaskRow) -> CommandReply {
    let task = row.get_task();
    CommandReply { id: task.task_id.clone(), ..machine.existing(task.revision) }
}

fn is_stopping_for(row: &TaskRow, end: StopFor) -> bool {
    row.get_task().phase == Phase::PHASE_STOPPING && row.stop_for == end
}

fn refuse_while_cancelled(row: &TaskRow) -> Result<(), Fault> {
    if is_stopping_for(row, StopFor::STOP_FOR_CANCEL) {
        return Err(precondition(format!("task {} is being cancelled", row.get_task().task_id)));
    }
    Ok(())
}

/// Suspends a task. If it may have a process, it is STOPPING first.
pub(crate) fn suspend(machine: &mut Machine<'_>, command: &SuspendTask) -> Handled {
    let row = open_task(machine, &command.task_id)?;
    refuse_while_cancelled(&row)?;
    let is_suspended = row.get_task().phase == Phase::PHASE_SUSPENDED;
    if is_suspended || is_stopping_for(&row, StopFor::STOP_FOR_SUSPEND) {
        return Ok(unchanged(machine, &row));
    }
    let row = stop_for(machine, row, StopFor::STOP_FOR_SUSPEND, &command.reason)?;
    Ok(done(machine, &row))
}

/// Queues a suspended task. One that is still stopping will be queued when it has stopped. Other
/// tasks aren't changed.
pub(crate) fn resume(machine: &mut Machine<'_>, command: &ResumeTask) -> Handled {
    let row = open_task(machine, &command.task_id)?;
    refuse_while_cancelled(&row)?;
    if row.get_task().phase == Phase::PHASE_SUSPENDED {
        let row = queued(machine, row)?;
        return Ok(done(machine, &row));
    }
    if is_stopping_for(&row, StopFor::STOP_FOR_SUSPEND) {
        let row = stop_for(machine, row, StopFor::STOP_FOR_REQUEUE, "")?;
        return Ok(done(machine, &row));
    }
    Ok(unchanged(machine, &row))
}

/// Takes a task off its node and queues it again. One that waits after a failure is queued at once.
pub(crate) fn requeue(machine: &mut Machine<'_>, command: &RequeueTask) -> Handled {
    let row = open_task(machine, &command.task_id)?;
    refuse_while_cancelled(&row)?;
    let task = row.get_task();
    let is_queued = task.status == TaskStatus::PENDING && task.phase == Phase::PHASE_QUEUED;
    if is_queued || is_stopping_for(&row, StopFor::STOP_FOR_REQUEUE) {
        return Ok(unchanged(machine, &row));
    }
    if task.phase == Phase::PHASE_SUSPENDED {
        return Err(precondition(format!("task {} is suspended; resume it", task.task_id)));
    }
    if task.phase == Phase::PHASE_BLOCKED {
        return Err(precondition(format!(
            "task {} waits for other tasks, and is queued when they have ended",
            task.task_id
        )));
    }
    let row = stop_for(machine, row, StopFor::STOP_FOR_REQUEUE, &command.reason)?;
    Ok(done(machine, &row))
}

/// Sets the priority for the next placement. A running task keeps its node.
pub(crate) fn set_priority(machine: &mut Machine<'_>, command: &SetPriority) -> Handled {
    if !(0..=PRIORITY_MAX).contains(&command.priority) {
        return Err(invalid(
            "priority",
            format!("must be 0 to {PRIORITY_MAX}, is {}", command.priority),
        ));
    }
    let mut row = open_task(machine, &command.task_id)?;
    if row.get_task().get_spec().priority == command.priority {
        return Ok(unchanged(machine, &row));
    }
    row.mut_task().mut_spec().priority = command.priority;
    let row = TaskTable::put(machine, row)?;
    Ok(done(machine, &row))
}
