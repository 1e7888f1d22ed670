//! Steps whose gradients weren't finite. Their trainers send a contribution that changes nothing.

use raftgrid_proto::limits::SKIPPED_IN_A_ROW_MAX;
use raftgrid_proto::v1::{ContributionRow, JobPhase, JobRow};

/// Counts those of a committed round. The caller writes the job.
pub(super) fn count(job_row: &mut JobRow, contributions: &[ContributionRow]) {
    let skipped = contributions.iter().filter(|row| row.get_description().skipped).count();
    job_row.mut_job().skipped += skipped as u64;
    job_row.skipping_rounds = if skipped == 0 { 0 } else { job_row.skipping_rounds + 1 };
}

/// Pauses a job after too many rounds in a row with one. The caller writes the job.
pub(super) fn pause_if_many(job_row: &mut JobRow) {
    if job_row.skipping_rounds >= SKIPPED_IN_A_ROW_MAX {
        job_row.skipping_rounds = 0;
        let job = job_row.mut_job();
        job.phase = JobPhase::JOB_PAUSED;
        job.reason = format!(
            "{SKIPPED_IN_A_ROW_MAX} rounds in a row had a gradient that wasn't finite; cancel \
             the job, correct the data or the learning rate, and resume it from an earlier round"
        );
    }
}
