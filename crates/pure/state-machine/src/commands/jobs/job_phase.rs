//! The phases of a job, and how one of its tasks ends it.

use raftgrid_proto::v1::{Job, JobPhase};

use crate::error::Fault;
use crate::reply::precondition;

/// How a job ends because of one of its tasks. The strings are reasons.
pub(crate) enum JobEnd {
    Done,
    Failed(String),
    Cancelled(String),
}

/// Whether all tasks of a job share one checkpoint folder, from which it can be resumed.
pub(crate) fn has_checkpoint_folder(job: &Job) -> bool {
    job.get_spec().get_task().has_checkpoints() && !job.task_ids.is_empty()
}

/// Whether a job with a checkpoint folder is paused. All its tasks end then.
pub(crate) fn is_halted(job: &Job) -> bool {
    job.phase == JobPhase::JOB_PAUSED && has_checkpoint_folder(job)
}

pub(crate) fn phase_name(phase: JobPhase) -> &'static str {
    match phase {
        JobPhase::JOB_INIT => "init",
        JobPhase::JOB_RUNNING => "running",
        JobPhase::JOB_STORING => "storing",
        JobPhase::JOB_COMPLETED => "completed",
        JobPhase::JOB_FAILED => "failed",
        JobPhase::JOB_CANCELLED => "cancelled",
        JobPhase::JOB_PAUSED => "paused",
        JobPhase::JOB_REJECTED => "rejected",
    }
}

pub(crate) fn require_running(phase: JobPhase, job_id: &str) -> Result<(), Fault> {
    match phase {
        JobPhase::JOB_RUNNING => Ok(()),
        JobPhase::JOB_INIT
        | JobPhase::JOB_STORING
        | JobPhase::JOB_COMPLETED
        | JobPhase::JOB_FAILED
        | JobPhase::JOB_CANCELLED
        | JobPhase::JOB_PAUSED
        | JobPhase::JOB_REJECTED => {
            Err(precondition(format!("job {job_id} is {}, and must be running", phase_name(phase))))
        }
    }
}
