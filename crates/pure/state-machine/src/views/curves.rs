//! The metrics of a job's committed rounds.

use protobuf::Message;
use raftgrid_proto::v1::{CurvePointRow, JobCurvesResponse, RoundSummary};

use super::{PageSize, page_rows};
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// A page of at most `limit` rounds from round `from` on, oldest first. 0 means the maximum. A page
/// has about `PAGE_BYTES_MAX` bytes at most. Returns `None` if the job doesn't exist.
pub fn job_curves(
    rows: &dyn Rows,
    job_id: &str,
    from: u64,
    limit: usize,
) -> Result<Option<JobCurvesResponse>, RowsError> {
    let Some(job) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let begin = keys::pair(job.sequence, from);
    let end = keys::after_prefix(&keys::number(job.sequence));
    let most = page_rows(limit);
    let mut page = JobCurvesResponse::new();
    let mut size = PageSize::default();
    read::each(rows, Table::CurvePoint, &begin, &end, |row: CurvePointRow| {
        let summary = RoundSummary {
            round: row.round,
            contributions: row.contributions,
            metrics_json: row.metrics_json,
            committed_at_ms: i64::try_from(row.committed_at_ms).unwrap_or(i64::MAX),
            ..RoundSummary::default()
        };
        if !size.add(summary.compute_size() as usize, most) {
            page.next_round = summary.round;
            return false;
        }
        page.rounds.push(summary);
        true
    })?;
    Ok(Some(page))
}
