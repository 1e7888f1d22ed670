//! StopJob: ends a training early, as a success.

use raftgrid_proto::v1::{
    CommandReply, Eligibility, JobPhase, JobRow, NodeRow, NodeStatus, StopJob,
};

use super::job_end::{complete, done, has_final_model, stop_tasks};
use super::job_phase::phase_name;
use super::outputs::Outputs;
use super::resumption;
use crate::commands::lookup;
use crate::commands::training::rounds;
use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;
use crate::rows::Table;
use crate::tables::JobTable;
use crate::text_limits::cut;
use crate::versions::WHOLE_RESULTS;

/// Completes a train job with its newest model. The gradients of its open round stay in the ledger,
/// and count if the job is resumed.
pub(crate) fn stop(machine: &mut Machine<'_>, command: &StopJob) -> Handled {
    let job_id = match command.task_id.as_str() {
        "" => command.job_id.clone(),
        task_id => lookup::leased_task(machine, task_id, command.epoch)?.take_task().job_id,
    };
    let mut row = rounds::train_job(machine, &job_id)?;
    let job = row.get_job();
    if command.task_id.is_empty() && lacks_machines(machine, &row)? {
        complete_without_trainers(machine, row)?;
        return Ok(CommandReply { id: job_id, ..machine.ok() });
    }
    let awaits_others = job.phase == JobPhase::JOB_STORING && row.has_finished_trainer;
    if command.task_id.is_empty() && awaits_others && !row.awaits_model {
        stop_tasks(machine, row.sequence, "another script has finished the job", true)?;
        return Ok(CommandReply { id: job_id, ..machine.ok() });
    }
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

/// Whether a job with a model has no running trainer, and no node is there to start one.
fn lacks_machines(machine: &Machine<'_>, row: &JobRow) -> Result<bool, Fault> {
    let job = row.get_job();
    let is_open = job.has_model && !job.phase.is_over() && !row.awaits_model;
    if !is_open || !machine.has_version(WHOLE_RESULTS) {
        return Ok(false);
    }
    let mut has_node = false;
    read::each(&machine.rows, Table::Node, &[], &[], |row: NodeRow| {
        let node = row.get_node();
        has_node = node.status == NodeStatus::HEALTHY && node.eligibility == Eligibility::ELIGIBLE;
        !has_node
    })?;
    let trainers = read::tasks_of_job(&machine.rows, row.sequence)?;
    Ok(!has_node && trainers.iter().all(|trainer| trainer.open_epoch == 0))
}

fn complete_without_trainers(machine: &mut Machine<'_>, mut row: JobRow) -> Result<(), Fault> {
    let outputs = Outputs::of_job(&machine.rows, &row)?;
    let missing = outputs.missing_paths(row.get_job()).join(", ");
    let job = row.mut_job();
    job.stopped = true;
    job.reason = match missing.as_str() {
        "" => String::new(),
        _ => cut(&format!("it was stopped without a machine, and lacks the outputs {missing}")),
    };
    complete(machine, row, outputs)
}
