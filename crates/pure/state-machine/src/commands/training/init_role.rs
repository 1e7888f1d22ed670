//! Which trainer makes the first model of a job: its init task, or another trainer while the init
//! task has no lease. Otherwise, trainers that use all slots would wait forever for an init task
//! that waits for a slot. See docs/internals/decisions/0004-init-task-and-verify-leases.md.

use raftgrid_proto::v1::JobRow;

use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns the task that must send the first model now, or `None` if no trainer has a lease.
pub(crate) fn current(rows: &dyn Rows, job_row: &JobRow) -> Result<Option<String>, RowsError> {
    let leased = |row: &&raftgrid_proto::v1::TaskRow| row.open_epoch != 0;
    let trainers = read::tasks_of_job(rows, job_row.sequence)?;
    let init =
        trainers.iter().filter(leased).find(|row| row.get_task().task_id == job_row.init_task);
    Ok(init.or_else(|| trainers.iter().find(leased)).map(|row| row.get_task().task_id.clone()))
}
