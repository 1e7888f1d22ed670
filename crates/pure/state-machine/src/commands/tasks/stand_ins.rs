//! Tasks that stand for train jobs: steps of a pipeline, and elements of a sweep (decision 0074).
//!
//! No worker runs such a task. It is BLOCKED by its job as by one more dependency.
//! `jobs::trainings` starts and ends that job, which has the task's id.

use raftgrid_proto::v1::{JobRow, Phase, TaskRow};

use super::dependencies;
use crate::error::Fault;
use crate::machine::{Machine, TrainingEvent};
use crate::read;
use crate::rows::RowsError;
use crate::tables::{JobTable, TaskTable};

/// Lets a new task stand for a job with this encoded spec, unless that is empty.
pub(crate) fn attach(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    train: Vec<u8>,
) -> Result<(), Fault> {
    if train.is_empty() {
        return Ok(());
    }
    let parent = JobRow { has_trainings: true, ..JobTable::get(machine, row.job_sequence)? };
    JobTable::put(machine, parent);
    row.mut_task().train = train;
    row.unmet += 1;
    row.mut_task().phase = Phase::PHASE_BLOCKED;
    put(machine, row)
}

/// Writes such a task after a change of its dependencies.
pub(crate) fn put(machine: &mut Machine<'_>, mut row: TaskRow) -> Result<(), Fault> {
    row.mut_task().pending_reason = match row.unmet {
        1 => format!("runs as job {}", row.get_task().task_id),
        unmet => dependencies::pending_reason(unmet - 1),
    };
    machine
        .training_events
        .extend((row.unmet == 1).then_some(TrainingEvent::TaskReady(row.sequence)));
    TaskTable::put(machine, row).map(drop)
}

/// Returns the job that a task stands for, if it has started.
pub(crate) fn job_of(machine: &Machine<'_>, row: &TaskRow) -> Result<Option<JobRow>, RowsError> {
    if row.get_task().train.is_empty() {
        return Ok(None);
    }
    Ok(read::job_of_name(&machine.rows, &row.get_task().task_id)?
        .filter(|job| job.parent_sequence == row.job_sequence))
}
