//! StopJob: ends a training early, as a success.

use raftgrid_proto::v1::{CommandReply, StopJob};

use super::job_end::{done, has_final_model};
use super::job_phase::phase_name;
use super::outputs::Outputs;
use super::resumption;
use crate::commands::lookup;
use crate::commands::training::rounds;
use crate::error::Handled;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::tables::JobTable;

/// Completes a train job with its newest model. The gradients of its open round stay in the ledger,
/// and count if the job is resumed.
pub(crate) fn stop(machine: &mut Machine<'_>, command: &StopJob) -> Handled {
    let job_id = match command.task_id.as_str() {
        "" => command.job_id.clone(),
        task_id => lookup::leased_task(machine, task_id, command.epoch)?.take_task().job_id,
    };
    let mut row = rounds::train_job(machine, &job_id)?;
    let job = row.get_job();
    // A trainer learns from its next steps how the job has ended.
    if has_final_model(job.phase) || (job.phase.is_over() && !command.task_id.is_empty()) {
        return Ok(CommandReply { id: job_id, ..machine.existing(job.revision) });
    }
    if job.phase.is_over() {
        return Err(precondition(format!(
            "job {job_id} has ended already: it is {}",
            phase_name(job.phase)
        )));
    }
    if !job.has_model {
        return Err(precondition(format!("job {job_id} has no model yet; cancel it instead")));
    }
    resumption::check_has_halted(machine, &row)?;
    if row.open_tasks == 0 && Outputs::of_job(&machine.rows, &row)?.missing(job).is_some() {
        resumption::restart_tasks(machine, &row, &job.get_spec().get_task().bundle_artifact)?;
        row = JobTable::get(machine, row.sequence)?;
    }
    row.mut_job().stopped = true;
    row.mut_job().reason.clear();
    done(machine, row)?;
    Ok(CommandReply { id: job_id, ..machine.ok() })
}
