//! The scripts of `job.rounds()` go on after the last round. They may test the model, so the job
//! waits for them, and fails with them.

use raftgrid_proto::v1::{AttemptEnd, JobRow, Phase, TaskRow, TaskStatus};

use super::outputs::is_trusted;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::text_limits::cut;
use crate::versions::WHOLE_RESULTS;

/// Returns whether a script is running.
pub(super) fn are_awaited(machine: &Machine<'_>, job_row: &JobRow) -> Result<bool, Fault> {
    if job_row.get_job().pins_shards || !machine.has_version(WHOLE_RESULTS) {
        return Ok(false);
    }
    Ok(read::tasks_of_job(&machine.rows, job_row.sequence)?.iter().any(|row| row.open_epoch != 0))
}

/// Records the end of a trainer. The caller writes the job.
pub(super) fn note(trainer: &TaskRow, job_row: &mut JobRow, has_outputs: bool) {
    let task = trainer.get_task();
    // A faulty node may have tested a wrong model.
    if !is_trusted(job_row.get_job(), trainer) {
        return;
    }
    job_row.has_finished_trainer |= task.status == TaskStatus::COMPLETED && has_outputs;
    // A script that never starts on its machine says nothing about the model.
    let has_trained = trainer.attempts.iter().any(|attempt| attempt.ready_ms != 0);
    let is_alone = job_row.open_tasks == 0 && !job_row.has_finished_trainer;
    let counts = match task.phase {
        Phase::PHASE_ERROR | Phase::PHASE_DEADLINE | Phase::PHASE_RETRIES_EXHAUSTED => {
            has_trained || is_alone
        }
        Phase::PHASE_LOST => is_alone,
        _ => false,
    };
    if counts && job_row.failed_tasks == 0 {
        let cause = &task.failure_reason;
        job_row.failed_tasks = 1;
        job_row.first_failure =
            cut(&format!("{} failed after the last round: {cause}", task.task_id));
    }
}

/// Once the job's end is known, only a script that has failed gets its retries.
pub(super) fn is_needless(job_row: &JobRow, waiting: &TaskRow) -> bool {
    let awaits_retry =
        waiting.attempts.last().is_some_and(|it| it.end == AttemptEnd::ATTEMPT_FAILED);
    job_row.failed_tasks > 0 || (job_row.has_finished_trainer && !awaits_retry)
}
