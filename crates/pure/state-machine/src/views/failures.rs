//! What has interrupted a train job.

use raftgrid_proto::v1::{JobFailure, JobFailuresResponse};

use super::page_rows;
use crate::limits::FAILURES_KEPT_MAX;
use crate::rows::{Rows, RowsError, Table};
use crate::{keys, read};

/// The newest failures of a job, oldest first. Returns `None` if the job doesn't exist.
pub fn job_failures(
    rows: &dyn Rows,
    job_id: &str,
) -> Result<Option<JobFailuresResponse>, RowsError> {
    let Some(job) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let prefix = keys::number(job.sequence);
    let mut all = Vec::new();
    read::each(
        rows,
        Table::Failure,
        &prefix,
        &keys::after_prefix(&prefix),
        |failure: JobFailure| {
            all.push(failure);
            true
        },
    )?;
    all.sort_by_key(|failure| failure.at_ms);
    let elections = all.iter().filter(|failure| failure.attempt == 0).count() as u64;
    let has_wrapped = elections == FAILURES_KEPT_MAX
        || all.iter().any(|it| u64::from(it.attempt) > FAILURES_KEPT_MAX);
    let newest = all.split_off(all.len().saturating_sub(page_rows(0)));
    let is_incomplete = has_wrapped || !all.is_empty();
    Ok(Some(JobFailuresResponse { failures: newest.into(), is_incomplete, ..Default::default() }))
}
