//! Checks that no task is cancelled without a request.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{Phase, TaskStatus};
use raftgrid_state_machine::{Rows, RowsError, views};

/// Returns a violation for each cancelled task that is not in `requested`. The tasks of a job are
/// cancelled when it ends, and the next run of a schedule may replace a task. So those don't count.
pub fn unrequested(
    requested: &BTreeSet<String>,
    rows: &dyn Rows,
) -> Result<Vec<String>, RowsError> {
    let mut found = Vec::new();
    views::task_rows(rows, TaskStatus::FAILED, |row| {
        let task = row.get_task();
        let is_single = row.job_sequence == 0 && !task.task_id.starts_with("sched/");
        if is_single && task.phase == Phase::PHASE_CANCELLED && !requested.contains(&task.task_id) {
            found.push(format!("task {} was cancelled without a request", task.task_id));
        }
        true
    })?;
    Ok(found)
}
