//! Types of jobs and tasks.

pub(crate) use raftgrid_proto::task_types::{TORCHRUN, TRAIN, TRAINING};

use crate::error::Fault;
use crate::reply::invalid;

/// A program.
pub(crate) const COMMAND: &str = "command";
/// Its tasks run a Python script.
pub(crate) const PYTHON: &str = "python";
/// Its tasks are listed one by one, with dependencies.
pub(crate) const DAG: &str = "dag";
/// Types of tasks that aren't trainers.
pub(crate) const TASK_TYPES: [&str; 5] = [COMMAND, PYTHON, "matmul", TORCHRUN, TRAINING];

pub(crate) fn check_task_type(field: &str, task_type: &str) -> Result<(), Fault> {
    if !TASK_TYPES.contains(&task_type) {
        return Err(invalid(
            field,
            format!("must be one of {}, is \"{task_type}\"", TASK_TYPES.join(", ")),
        ));
    }
    Ok(())
}
