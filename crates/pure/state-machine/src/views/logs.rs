//! The pieces of an attempt's log.

use raftgrid_proto::v1::{ArtifactState, LogPieceRow, TaskRow};

use crate::rows::{Rows, RowsError, Table};
use crate::text_limits::parse_number;
use crate::{keys, read};

/// Returns the piece with the byte at `offset`, or the first one after a gap there.
pub fn log_piece_from(
    rows: &dyn Rows,
    task: &TaskRow,
    attempt: u32,
    offset: u64,
) -> Result<Option<LogPieceRow>, RowsError> {
    let before = log_piece_before(rows, task, attempt, offset.saturating_add(1))?;
    let mut found = before.filter(|piece| offset < piece.offset + piece.bytes);
    if found.is_none() {
        let key = |offset| keys::log_piece(task, attempt, offset);
        read::each(rows, Table::LogPiece, &key(offset), &key(u64::MAX), |piece| {
            found = Some(piece);
            false
        })?;
    }
    Ok(found)
}

/// Returns the last piece that begins before `offset`.
pub fn log_piece_before(
    rows: &dyn Rows,
    task: &TaskRow,
    attempt: u32,
    offset: u64,
) -> Result<Option<LogPieceRow>, RowsError> {
    if offset == 0 {
        return Ok(None);
    }
    match read::log_piece_before(rows, task, attempt, offset)? {
        None => reported_log(rows, task, attempt),
        found => Ok(found),
    }
}

/// Before cluster version 4, a log is one artifact, which the attempt's report names. It expires.
fn reported_log(
    rows: &dyn Rows,
    task: &TaskRow,
    attempt: u32,
) -> Result<Option<LogPieceRow>, RowsError> {
    let record = task.attempts.iter().find(|record| record.attempt == attempt);
    let Some(artifact_id) = record.and_then(|record| parse_number(&record.log_artifact)) else {
        return Ok(None);
    };
    let artifact = read::artifact(rows, artifact_id)?
        .filter(|row| row.total_bytes > 0 && row.state == ArtifactState::ARTIFACT_COMMITTED);
    Ok(artifact.map(|row| LogPieceRow {
        bytes: row.total_bytes,
        artifact_id,
        ..Default::default()
    }))
}
