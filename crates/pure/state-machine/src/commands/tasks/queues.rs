//! PutQueue and DeleteQueue: the weights and limits of queues. `QueueTable` counts what the tasks
//! of a queue use.

use protobuf::SingularPtrField;
use raftgrid_proto::limits::{JOB_NAME_BYTES_MAX, PRIORITY_MAX};
use raftgrid_proto::v1::{
    CommandReply, DeleteQueue, JobRow, PutQueue, Queue, QueueRow, ScheduleRow,
};

use crate::commands::jobs::arrays::is_array;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{QUEUE_WEIGHT_MAX, QUEUES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::rows::{Rows, RowsError, Table};
use crate::tables::QueueTable;
use crate::text_limits::check_name;

fn check(queue: &Queue) -> Result<(), Fault> {
    check_name("queue.name", &queue.name, JOB_NAME_BYTES_MAX, b"")?;
    if queue.weight == 0 || queue.weight > QUEUE_WEIGHT_MAX {
        return Err(invalid(
            "queue.weight",
            format!("must be 1 to {QUEUE_WEIGHT_MAX}, is {}", queue.weight),
        ));
    }
    if !(0..=PRIORITY_MAX).contains(&queue.default_priority) {
        let why = format!("must be 0 to {PRIORITY_MAX}, is {}", queue.default_priority);
        return Err(invalid("queue.default_priority", why));
    }
    Ok(())
}

/// Creates or changes a queue. Running tasks keep running, even if they exceed a smaller quota.
pub(crate) fn put(machine: &mut Machine<'_>, command: &PutQueue) -> Handled {
    let requested = command.get_queue();
    check(requested)?;
    let current = read::queue(&machine.rows, &requested.name)?;
    if current.is_none() {
        let mut queues = 0;
        machine.rows.scan(Table::Queue, &[], &[], &mut |_, _| {
            queues += 1;
            true
        })?;
        if queues >= QUEUES_MAX {
            return Err(precondition(format!(
                "there are {QUEUES_MAX} queues, and no more are allowed; delete some"
            )));
        }
    }
    let current = current.and_then(|row| row.queue.into_option()).unwrap_or_default();
    let queue = Queue {
        name: requested.name.clone(),
        weight: requested.weight,
        quota: requested.quota.clone(),
        max_running: requested.max_running,
        default_priority: requested.default_priority,
        usage: current.usage.clone(),
        running_tasks: current.running_tasks,
        open_tasks: current.open_tasks,
        revision: current.revision,
        ..Queue::default()
    };
    if queue == current {
        return Ok(CommandReply { id: queue.name, ..machine.existing(current.revision) });
    }
    let id = queue.name.clone();
    QueueTable::put(
        machine,
        QueueRow { queue: SingularPtrField::some(queue), ..QueueRow::default() },
    );
    Ok(CommandReply { id, ..machine.ok() })
}

/// Deletes a queue. All its tasks must have ended, and nothing may submit further ones to it.
pub(crate) fn delete(machine: &mut Machine<'_>, command: &DeleteQueue) -> Handled {
    let name = &command.name;
    let row = lookup::queue(machine, name)?;
    let open = row.get_queue().open_tasks;
    if open > 0 {
        return Err(precondition(format!(
            "queue {name} has {open} tasks that are not over; cancel them or wait for them"
        )));
    }
    if let Some(user) = find_user(&machine.rows, name)? {
        return Err(precondition(format!(
            "{user} submits tasks to queue {name}; cancel or delete it first"
        )));
    }
    machine.delete(Table::Queue, keys::queue(name));
    Ok(CommandReply { id: name.clone(), ..machine.ok() })
}

/// Returns what will submit tasks to the queue: an array that hasn't ended, or a schedule. Reads
/// all their rows.
fn find_user(rows: &dyn Rows, queue: &str) -> Result<Option<String>, RowsError> {
    let mut found = None;
    read::each(rows, Table::Job, &[], &[], |row: JobRow| {
        let job = row.get_job();
        if is_array(job.get_spec())
            && !job.phase.is_over()
            && job.get_spec().get_task().queue == queue
        {
            found = Some(format!("job {}", job.job_id));
        }
        found.is_none()
    })?;
    if found.is_some() {
        return Ok(found);
    }
    read::each(rows, Table::Schedule, &[], &[], |row: ScheduleRow| {
        let schedule = row.get_schedule();
        let job = row.get_schedule().get_job();
        let dag = job.dag.iter().map(|task| task.get_spec());
        let mut specs = dag.chain([job.get_task(), schedule.get_task().get_spec()]);
        if specs.any(|spec| spec.queue == queue) {
            found = Some(format!("schedule {}", schedule.schedule_id));
        }
        found.is_none()
    })?;
    Ok(found)
}
