//! MaterializeElements and RetryElements: elements of an array become tasks.
//!
//! The leader proposes MaterializeElements while fewer elements are open than the array's window
//! allows.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{
    CommandReply, JobPhase, JobRow, MaterializeElements, Outcome, RetryElements,
};

use super::arrays::{
    element, element_count, element_data, is_array, is_marked, mark, tasks_of_element, window,
};
use super::job_end::end_job;
use super::job_phase::{phase_name, require_running};
use crate::commands::access::group_quotas;
use crate::commands::lookup;
use crate::commands::tasks::launch::{NewTask, create};
use crate::commands::tasks::placement_spec::check_placement;
use crate::commands::tasks::stand_ins;
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{
    ARRAY_CHUNK, ARRAY_RETRIES_MAX, CHUNKS_PER_COMMAND_MAX, ELEMENTS_PER_COMMAND_MAX,
};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::rows::Table;
use crate::tables::JobTable;
use crate::text_limits::encode;

/// Creates the tasks of the next elements: as many as the command requests and the window allows.
pub(crate) fn materialize(machine: &mut Machine<'_>, command: &MaterializeElements) -> Handled {
    if command.count == 0 || command.count > ELEMENTS_PER_COMMAND_MAX {
        return Err(invalid(
            "count",
            format!("must be 1 to {ELEMENTS_PER_COMMAND_MAX}, is {}", command.count),
        ));
    }
    let row = find_array(machine, &command.job_id)?;
    require_running(row.get_job().phase, &command.job_id)?;
    let retrying = row.retry_left > 0;
    let cursor = if retrying { row.retry_from } else { row.next_element };
    if command.generation != row.retry_generation || command.from != cursor {
        return Err(refuse(
            Outcome::STALE,
            format!("the next element of job {} is {cursor}", command.job_id),
        ));
    }
    let open = u32::try_from(row.open_tasks).unwrap_or(u32::MAX);
    let most = window(row.get_job().get_spec()).saturating_sub(open).min(command.count);
    if most == 0 {
        return Err(precondition(format!(
            "job {} has as many open tasks as its window allows",
            command.job_id
        )));
    }
    let group = group_of(&row.get_job().principal);
    let most = most.min(
        group_quotas::tasks_left(machine, group)? / tasks_of_element(row.get_job().get_spec()),
    );
    if most == 0 {
        return Err(precondition(format!("group {group} has as many tasks as its quota allows")));
    }
    let made =
        if retrying { make_retries(machine, &row, most)? } else { make_next(machine, &row, most)? };
    Ok(CommandReply { id: command.job_id.clone(), number: u64::from(made), ..machine.ok() })
}

/// Creates the tasks of elements that never ran.
fn make_next(machine: &mut Machine<'_>, row: &JobRow, most: u32) -> Result<u32, Fault> {
    let job_id = &row.get_job().job_id;
    let from = row.next_element;
    let to = element_count(row.get_job().get_spec()).min(from.saturating_add(most));
    for index in from..to {
        if !make_element(machine, row, index, format!("{job_id}/{index}"))? {
            return Ok(index - from);
        }
    }
    let mut row = JobTable::get(machine, row.sequence)?;
    row.next_element = to;
    JobTable::put(machine, row);
    Ok(to - from)
}

/// Creates new tasks for failed elements.
fn make_retries(machine: &mut Machine<'_>, row: &JobRow, most: u32) -> Result<u32, Fault> {
    let sequence = row.sequence;
    let generation = row.retry_generation;
    let count = element_count(row.get_job().get_spec());
    let mut index = row.retry_from;
    let mut made = 0;
    for _ in 0..CHUNKS_PER_COMMAND_MAX {
        let chunk_number = u64::from(index / ARRAY_CHUNK);
        let end = count.min((index / ARRAY_CHUNK + 1).saturating_mul(ARRAY_CHUNK));
        let mut chunk =
            read::array_chunk(&machine.rows, sequence, chunk_number)?.unwrap_or_default();
        while index < end && made < most {
            if is_marked(&chunk.failed, index) {
                mark(&mut chunk.failed, index, false);
                let task_id = format!("{}/{index}/retry-{generation}", row.get_job().job_id);
                if !make_element(machine, row, index, task_id)? {
                    return Ok(made);
                }
                made += 1;
            }
            index += 1;
        }
        machine.put(Table::ArrayChunk, keys::pair(sequence, chunk_number), &chunk);
        if index >= count || made == most {
            break;
        }
    }
    let mut row = JobTable::get(machine, sequence)?;
    row.retry_from = index;
    row.elements_failed = row.elements_failed.saturating_sub(u64::from(made));
    row.retry_left = row.retry_left.saturating_sub(u64::from(made));
    JobTable::put(machine, row);
    Ok(made)
}

/// Creates the task of an element. If a task outside the job has its id, fails the job and returns
/// false.
fn make_element(
    machine: &mut Machine<'_>,
    row: &JobRow,
    index: u32,
    task_id: String,
) -> Result<bool, Fault> {
    if read::task_by_id(&machine.rows, &task_id)?.is_some() {
        let reason = format!("the id {task_id} of an element belongs to a task outside this job");
        end_job(machine, row.sequence, JobPhase::JOB_FAILED, &reason)?;
        return Ok(false);
    }
    let spec = row.get_job().get_spec();
    let element = element(spec, index);
    let new = NewTask {
        task_id,
        task_type: spec.field_type.clone(),
        task_data: element_data(spec, &element),
        spec: spec.task.clone(),
        parent_task_id: String::new(),
        principal: row.get_job().principal.clone(),
        job: (row.get_job().job_id.clone(), row.sequence),
        element: Some(element),
        predecessor: None,
    };
    let task_row = create(machine, new)?;
    stand_ins::attach(
        machine,
        task_row,
        spec.get_array().train.as_ref().map(encode).unwrap_or_default(),
    )?;
    Ok(true)
}

fn find_array(machine: &Machine<'_>, job_id: &str) -> Result<JobRow, Fault> {
    let row = lookup::job(machine, job_id)?;
    if !is_array(row.get_job().get_spec()) {
        return Err(precondition(format!("job {job_id} is not an array")));
    }
    Ok(row)
}

/// Runs the failed elements of an ended array again. They get new task ids, because a task that has
/// ended never changes.
pub(crate) fn retry(machine: &mut Machine<'_>, command: &RetryElements) -> Handled {
    let mut row = find_array(machine, &command.job_id)?;
    let count = u64::from(element_count(row.get_job().get_spec()));
    let all_ended = row.elements_completed + row.elements_failed == count;
    if row.get_job().phase != JobPhase::JOB_FAILED || !all_ended {
        let phase = phase_name(row.get_job().phase);
        let why = format!(
            "job {} is {phase}; elements can be retried when all have ended and some failed",
            command.job_id
        );
        return Err(precondition(why));
    }
    if row.retry_generation >= ARRAY_RETRIES_MAX {
        return Err(refuse(
            Outcome::EXHAUSTED,
            format!(
                "job {} was retried {ARRAY_RETRIES_MAX} times already; submit it as a new job",
                command.job_id
            ),
        ));
    }
    // Its queue may have been deleted since.
    check_placement(machine, row.get_job().get_spec().get_task())?;
    row.retry_generation += 1;
    row.retry_from = 0;
    row.retry_left = row.elements_failed;
    row.first_failure.clear();
    let job = row.mut_job();
    job.phase = JobPhase::JOB_RUNNING;
    job.reason.clear();
    job.finished_at_ms = 0;
    let row = JobTable::put_and_count(machine, row)?;
    Ok(CommandReply { id: command.job_id.clone(), number: row.retry_left, ..machine.ok() })
}
