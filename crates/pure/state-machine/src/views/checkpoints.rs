//! The status of checkpoint folders.

use raftgrid_proto::v1::{CheckpointStatus, JobRow, TaskRow};

use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns `None` if the task has no checkpoint folder.
pub fn task_checkpoints(
    rows: &dyn Rows,
    task: &TaskRow,
) -> Result<Option<CheckpointStatus>, RowsError> {
    Ok(read::checkpoints_of_task(rows, task)?.map(|mut row| row.take_status()))
}

/// Returns `None` if the job has no checkpoint folder, or one for each of its tasks.
pub fn job_checkpoints(
    rows: &dyn Rows,
    job: &JobRow,
) -> Result<Option<CheckpointStatus>, RowsError> {
    Ok(read::checkpoints_of_job(rows, job)?.map(|mut row| row.take_status()))
}
