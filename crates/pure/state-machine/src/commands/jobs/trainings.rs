//! Starts and ends the train jobs that tasks stand for (decision 0074).

use protobuf::Message;
use raftgrid_proto::v1::{JobChanges, JobPhase, JobSpec, Phase, ResumeJob, TaskRow, TrainSpec};

use super::job_types::TRAIN;
use super::{job_end, resumption, submission};
use crate::commands::access::group_quotas;
use crate::commands::tasks::{lifecycle, stand_ins};
use crate::error::{Fault, Handled};
use crate::machine::{Machine, TrainingEvent};
use crate::read;
use crate::reply::precondition;
use crate::rows::RowsError;
use crate::tables::{self, ArtifactReferences, JobTable, Reference};

pub(crate) fn handle(machine: &mut Machine<'_>, event: TrainingEvent) -> Result<(), Fault> {
    let task = |sequence| read::task(&machine.rows, sequence);
    match event {
        TrainingEvent::TaskReady(sequence) => {
            task(sequence)?.map_or(Ok(()), |row| start_or_fail(machine, row))
        }
        TrainingEvent::TaskEnded(sequence) => {
            task(sequence)?.map_or(Ok(()), |row| cancel_job(machine, &row))
        }
        TrainingEvent::JobChanged(sequence) => pass_on_end(machine, sequence),
    }
}

/// A refusal fails only the task, and not the command that has ended the task before it.
fn start_or_fail(machine: &mut Machine<'_>, row: TaskRow) -> Result<(), Fault> {
    let start = |inner: &mut Machine<'_>| group_quotas::enforce(inner, |inner| start(inner, &row));
    if !tables::is_over(row.get_task())
        && let Err(refusal) = machine.try_as(&row.get_task().principal, start)?
    {
        lifecycle::fail(machine, row, Phase::PHASE_ERROR, &refusal.message)?;
    }
    Ok(())
}

/// Submits the job, or resumes it with its pipeline.
fn start(machine: &mut Machine<'_>, row: &TaskRow) -> Handled {
    let task = row.get_task();
    let mut own = task.get_spec().clone();
    own.depends_on.clear();
    let Some(old) = read::job_of_name(&machine.rows, &task.task_id)? else {
        let train = TrainSpec::parse_from_bytes(&task.train)
            .map_err(|cause| RowsError(cause.to_string()))?;
        let name = task.task_id.clone();
        let field_type = TRAIN.to_owned();
        let task_data = task.task_data.clone();
        let task = Some(own).into();
        let train = Some(train).into();
        let spec = JobSpec { name, field_type, task_data, task, train, ..JobSpec::default() };
        let models = ArtifactReferences::models_of(
            submission::create(machine, &spec, row.job_sequence)?.sequence,
        );
        let mut parent = JobTable::get(machine, row.job_sequence)?;
        if row.dependents > 0 {
            // Later steps may need its model.
            ArtifactReferences::add(machine, models, Reference::Job(parent.sequence));
            parent.inputs.push(models);
            JobTable::put(machine, parent);
        }
        return Ok(machine.ok());
    };
    if old.parent_sequence != row.job_sequence || old.deleting {
        return Err(precondition(format!("job {} exists already; remove it", task.task_id)));
    }
    // A user may have resumed it by itself.
    if [JobPhase::JOB_FAILED, JobPhase::JOB_CANCELLED, JobPhase::JOB_REJECTED]
        .contains(&old.get_job().phase)
    {
        let has_new_code =
            own.bundle_artifact != old.get_job().get_spec().get_task().bundle_artifact;
        let changes =
            JobChanges { task: has_new_code.then_some(own).into(), ..JobChanges::default() };
        let resume = ResumeJob {
            job_id: task.task_id.clone(),
            changes: Some(changes).into(),
            ..ResumeJob::default()
        };
        return resumption::resume(machine, &resume);
    }
    pass_on_end(machine, old.sequence)?;
    Ok(machine.ok())
}

/// Cancels the job of a task that has ended before it.
fn cancel_job(machine: &mut Machine<'_>, row: &TaskRow) -> Result<(), Fault> {
    match stand_ins::job_of(machine, row)?.filter(|job| !job.get_job().phase.is_over()) {
        Some(job) => job_end::end_job(
            machine,
            job.sequence,
            JobPhase::JOB_CANCELLED,
            &row.get_task().failure_reason,
        ),
        None => Ok(()),
    }
}

/// Ends the task that stands for a job, once the job and its trainers have ended. Only then are its
/// outputs stored.
fn pass_on_end(machine: &mut Machine<'_>, job_sequence: u64) -> Result<(), Fault> {
    let job_row = JobTable::get(machine, job_sequence)?;
    let job = job_row.get_job();
    if !job.phase.is_over() || job_row.open_tasks > 0 {
        return Ok(());
    }
    let waits = |row: &TaskRow| {
        row.job_sequence == job_row.parent_sequence
            && row.unmet == 1
            && !tables::is_over(row.get_task())
    };
    let Some(row) = read::task_by_id(&machine.rows, &job.job_id)?.filter(waits) else {
        return Ok(());
    };
    let result = if job.result_json.is_empty() { &job.metrics_json } else { &job.result_json };
    match job.phase {
        JobPhase::JOB_COMPLETED => lifecycle::complete(machine, row, result)?,
        JobPhase::JOB_CANCELLED => {
            lifecycle::fail(machine, row, Phase::PHASE_CANCELLED, &job.reason)?
        }
        _ => lifecycle::fail(machine, row, Phase::PHASE_ERROR, &job.reason)?,
    };
    Ok(())
}
