//! The outputs of trainings and gangs. Any of their tasks may write one, so only the job can miss
//! it.
//!
//! Only attempts that completed count. The file of another one may be a part, or from an earlier
//! round.

use raftgrid_proto::v1::{JobPhase, JobRow, TaskRow, TaskStatus};

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;

/// Returns a reason that names the first required output that no task of the job has stored.
pub(super) fn missing(machine: &Machine<'_>, job: &JobRow) -> Result<Option<String>, Fault> {
    let outputs = &job.get_job().get_spec().get_task().outputs;
    if outputs.is_empty() {
        return Ok(None);
    }
    let mut tasks = read::tasks_of_job(&machine.rows, job.sequence)?;
    tasks.retain(|row| row.get_task().status == TaskStatus::COMPLETED);
    let missing =
        outputs.iter().find(|output| tasks.iter().all(|row| row.missing_outputs.contains(output)));
    let hint = if tasks.is_empty() { "" } else { "; write it, or list it in optional_outputs" };
    Ok(missing.map(|output| format!("no task has stored the output {output}{hint}")))
}

/// Updates a training that awaits its outputs, because a trainer has ended. The caller writes the
/// row.
pub(super) fn settle(
    machine: &Machine<'_>,
    row: &mut JobRow,
    trainer: Option<&TaskRow>,
) -> Result<(), Fault> {
    if !row.get_job().awaits_outputs {
        return Ok(());
    }
    // All trainers run one script. So after one has completed, no other is started for the outputs.
    row.restarts_trainers &= trainer.is_none_or(|it| it.get_task().status != TaskStatus::COMPLETED);
    let missing = missing(machine, row)?;
    let is_last = row.open_tasks == 0;
    let job = row.mut_job();
    job.awaits_outputs = missing.is_some() && !is_last;
    if let Some(missing) = missing.filter(|_| is_last) {
        job.phase = JobPhase::JOB_FAILED;
        job.reason = if job.reason.is_empty() {
            missing
        } else {
            crate::text_limits::cut(&format!("{missing}; {}", job.reason))
        };
    }
    row.restarts_trainers &= row.get_job().awaits_outputs;
    Ok(())
}
