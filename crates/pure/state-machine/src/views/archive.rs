//! The archives of train jobs. `commands/training/archive.rs` writes them.

use std::ops::Range;

use protobuf::Message;
use raftgrid_proto::v1::{
    ArchiveRow, Finding, FindingKind, JobLedgerResponse, JobRow, LedgerRound, LedgerRounds,
};

use crate::limits::{ARCHIVED_PER_COMMAND_MAX, PAGE_BYTES_MAX, SEGMENT_BYTES_MAX};
use crate::rows::{Rows, RowsError, Table};
use crate::{keys, read};

/// The content of the next segment of an archive: the bytes of `merged`, then the encoded `rows`.
#[derive(Clone, Debug)]
pub struct NextSegment {
    /// All rounds that it has.
    pub rounds: Range<u64>,
    /// Artifact ids of the segments that it replaces, oldest first.
    pub merged: Vec<u64>,
    /// The rounds that no segment has yet.
    pub rows: LedgerRounds,
}

/// Returns `None` if the archive has no rows to move.
pub fn next_segment(rows: &dyn Rows, job_sequence: u64) -> Result<Option<NextSegment>, RowsError> {
    let Some(archive) = read::archive(rows, job_sequence)? else { return Ok(None) };
    let first = first_archived_row(&archive);
    let wanted = first..first + ARCHIVED_PER_COMMAND_MAX;
    let moved = archived_rows(rows, job_sequence, wanted, SEGMENT_BYTES_MAX)?;
    let Some(last) = moved.rounds.last() else { return Ok(None) };
    let mut bytes = u64::from(moved.compute_size());
    let mut next = NextSegment { rounds: first..last.round + 1, merged: Vec::new(), rows: moved };
    // Each segment is at least twice as large as the next, so there are few of them.
    for older in archive.segments.iter().rev() {
        if older.total_bytes >= 2 * bytes || older.total_bytes + bytes > SEGMENT_BYTES_MAX {
            break;
        }
        bytes += older.total_bytes;
        next.rounds.start = older.first_round;
        next.merged.insert(0, older.artifact_id);
    }
    Ok(Some(next))
}

/// Returns the first round that no segment has.
pub(crate) fn first_archived_row(archive: &ArchiveRow) -> u64 {
    archive.segments.last().map_or(archive.first_round, |segment| segment.end_round)
}

/// Reads rows of an archive until they have `bytes_max`.
pub(crate) fn archived_rows(
    rows: &dyn Rows,
    job_sequence: u64,
    rounds: Range<u64>,
    bytes_max: u64,
) -> Result<LedgerRounds, RowsError> {
    let mut found = LedgerRounds::default();
    if rounds.is_empty() {
        return Ok(found);
    }
    let from = keys::pair(job_sequence, rounds.start);
    let to = keys::pair(job_sequence, rounds.end);
    let mut bytes = 0;
    read::each(rows, Table::ArchivedRound, &from, &to, |row: LedgerRound| {
        bytes += u64::from(row.compute_size());
        found.rounds.push(row);
        bytes < bytes_max
    })?;
    Ok(found)
}

/// Returns the archives that a job's model comes from, newest first. Each comes with the first of
/// its rounds that doesn't belong to this job.
fn ancestry(rows: &dyn Rows, job_row: &JobRow) -> Result<Vec<(ArchiveRow, u64)>, RowsError> {
    let mut found = Vec::new();
    let mut next = job_row.archive;
    let mut end_round = u64::MAX;
    while let Some(archive) = read::archive(rows, next)? {
        next = archive.parent;
        let own_end = std::mem::replace(&mut end_round, archive.first_round);
        found.push((archive, own_end));
    }
    Ok(found)
}

/// Returns the page of a job's ledger that has `from_round`. `None` if the job or that round
/// doesn't exist.
pub fn job_ledger(
    rows: &dyn Rows,
    job_id: &str,
    from_round: u64,
) -> Result<Option<JobLedgerResponse>, RowsError> {
    let Some(job_row) = read::job_by_id(rows, job_id)? else { return Ok(None) };
    let mut archives = ancestry(rows, &job_row)?.into_iter();
    let Some((archive, end_round)) = archives.find(|(it, _)| it.first_round <= from_round) else {
        return Ok(None);
    };
    let mut page = JobLedgerResponse::default();
    if let Some(segment) = archive.segments.iter().find(|it| from_round < it.end_round) {
        page.artifact = segment.artifact_id.to_string();
        page.end_round = segment.end_round.min(end_round);
        return Ok(Some(page));
    }
    let wanted = from_round..end_round;
    page.rounds = archived_rows(rows, archive.job_sequence, wanted, PAGE_BYTES_MAX as u64)?.rounds;
    let Some(last) = page.rounds.last() else { return Ok(None) };
    page.end_round = last.round + 1;
    Ok(Some(page))
}

/// Returns the findings against all rounds that a job's model comes from, oldest first.
pub(super) fn findings(rows: &dyn Rows, job_row: &JobRow) -> Result<Vec<Finding>, RowsError> {
    let mut found = Vec::new();
    for (archive, end_round) in ancestry(rows, job_row)? {
        for mut finding in archive.findings {
            let is_earlier = finding.round < end_round;
            finding.is_in_model &= is_earlier;
            // A node may have been wrong long before it was found out.
            if is_earlier || finding.kind == FindingKind::FINDING_FAULTY_NODE {
                found.push(finding);
            }
        }
    }
    found.sort_by_key(|finding| finding.round);
    Ok(found)
}
