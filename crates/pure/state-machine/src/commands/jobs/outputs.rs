//! The outputs of trainings and gangs. Any of their tasks may write one, so only the job can miss it.

use raftgrid_proto::outputs::{FOLDER_SUFFIX, MISSING, artifact_of};
use raftgrid_proto::v1::Job;

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;

/// Returns a reason that names the first required output that no task of the job has stored.
pub(super) fn missing(machine: &Machine<'_>, job: &Job) -> Result<Option<String>, Fault> {
    'outputs: for output in &job.get_spec().get_task().outputs {
        for name in job.task_ids.iter().map(|task_id| artifact_of(task_id, output)) {
            let is_stored = |name: &str| read::artifact_by_name(&machine.rows, name).map(|row| row.is_some());
            if is_stored(&name)? || is_stored(&format!("{name}{FOLDER_SUFFIX}"))? {
                continue 'outputs;
            }
        }
        return Ok(Some(format!("{MISSING} {output}; write it, or list it in optional_outputs")));
    }
    Ok(None)
}
