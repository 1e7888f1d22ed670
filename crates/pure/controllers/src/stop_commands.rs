//! Builds the commands that stop a task or a job. Several controllers propose them.

use raftgrid_proto::v1::{CancelTask, Command_oneof_kind, FailJob, JobPhase, TaskRow};

/// Builds a CancelTask.
pub(crate) fn cancel(row: &TaskRow, reason: &str) -> Command_oneof_kind {
    Command_oneof_kind::cancel_task(CancelTask {
        task_id: row.get_task().task_id.clone(),
        reason: reason.to_owned(),
        ..CancelTask::default()
    })
}

/// Builds a FailJob, which ends or pauses the job.
pub(crate) fn fail(job_id: &str, phase: JobPhase, reason: &str) -> Command_oneof_kind {
    Command_oneof_kind::fail_job(FailJob {
        job_id: job_id.to_owned(),
        phase,
        reason: reason.to_owned(),
        ..FailJob::default()
    })
}
