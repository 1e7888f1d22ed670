//! CancelTask and RetryTask.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{
    CancelTask, CommandReply, Outcome, Phase, RetryTask, StopFor, TaskSpec, TaskStatus,
};

use super::launch::{NewTask, create};
use super::lifecycle::stop;
use crate::commands::access::{group_quotas, groups};
use crate::commands::lookup;
use crate::error::Handled;
use crate::limits::MANUAL_RETRIES_MAX;
use crate::machine::Machine;
use crate::quota_usage::Resource;
use crate::read;
use crate::reply::{precondition, refuse};
use crate::tables::{TaskTable, is_over};

/// Cancels a task. If it may have a process, it is STOPPING until its worker reports, or its
/// lease expires.
pub(crate) fn cancel(machine: &mut Machine<'_>, command: &CancelTask) -> Handled {
    let task_id = &command.task_id;
    let mut row = lookup::task(machine, task_id)?;
    let task = row.get_task();
    if is_over(task) {
        if task.phase == Phase::PHASE_CANCELLED || row.timed_out {
            return Ok(CommandReply { id: task_id.clone(), ..machine.existing(task.revision) });
        }
        return Err(precondition(format!("task {task_id} has ended already")));
    }
    let cancelling =
        task.phase == Phase::PHASE_STOPPING && row.stop_for == StopFor::STOP_FOR_CANCEL;
    if cancelling {
        return Ok(CommandReply { id: task_id.clone(), ..machine.existing(task.revision) });
    }
    row.timed_out |= command.timed_out;
    stop(machine, row, &command.reason)?;
    Ok(CommandReply { id: task_id.clone(), ..machine.ok() })
}

/// Queues a task that waits after a failure. A task that has failed never changes, so a copy
/// `<id>/retry-<n>` is made, with the failed task as its parent.
pub(crate) fn retry(machine: &mut Machine<'_>, command: &RetryTask) -> Handled {
    let task_id = &command.task_id;
    let mut row = lookup::task(machine, task_id)?;
    match row.get_task().status {
        TaskStatus::PENDING => match row.get_task().phase {
            Phase::PHASE_BACKOFF => {
                row.not_before_ms = 0;
                let task = row.mut_task();
                task.phase = Phase::PHASE_QUEUED;
                task.pending_reason.clear();
                TaskTable::put(machine, row)?;
                Ok(CommandReply { id: task_id.clone(), ..machine.ok() })
            }
            Phase::PHASE_QUEUED => Ok(CommandReply {
                id: task_id.clone(),
                ..machine.existing(row.get_task().revision)
            }),
            phase => Err(precondition(format!(
                "task {task_id} is {phase:?}, and only a task in BACKOFF is retried"
            ))),
        },
        TaskStatus::FAILED => retry_failed(machine, task_id),
        _ => Err(precondition(format!("task {task_id} has not failed, so it can't be retried"))),
    }
}

fn retry_failed(machine: &mut Machine<'_>, task_id: &str) -> Handled {
    let row = lookup::task(machine, task_id)?;
    let task = row.get_task();
    if row.job_sequence != 0 {
        let why = format!(
            "task {task_id} belongs to job {}; submit the job again under another name",
            task.job_id
        );
        return Err(precondition(why));
    }
    for n in 1..=MANUAL_RETRIES_MAX {
        let copy = format!("{task_id}/retry-{n}");
        if copy.len() > ID_BYTES_MAX {
            break;
        }
        if read::task_by_id(&machine.rows, &copy)?.is_some() {
            continue;
        }
        let mut spec = task.spec.clone();
        if let Some(spec) = spec.as_mut() {
            // The dependencies of the failed task have ended.
            spec.depends_on.clear();
        }
        let group = group_of(&task.principal);
        let no_spec = TaskSpec::default();
        groups::check_task_spec(
            machine,
            group,
            &task.task_type,
            &task.task_data,
            spec.as_ref().unwrap_or(&no_spec),
        )?;
        group_quotas::check(machine, group, Resource::OpenTasks, 1)?;
        let new = NewTask {
            task_id: copy.clone(),
            task_type: task.task_type.clone(),
            task_data: task.task_data.clone(),
            spec,
            parent_task_id: task_id.to_owned(),
            principal: task.principal.clone(),
            job: (String::new(), 0),
            element: None,
            predecessor: None,
        };
        create(machine, new)?;
        return Ok(CommandReply { id: copy, ..machine.ok() });
    }
    Err(refuse(
        Outcome::EXHAUSTED,
        format!("task {task_id} was retried {MANUAL_RETRIES_MAX} times; submit a new one"),
    ))
}
