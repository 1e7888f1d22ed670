//! WriteLog: the log of an attempt grows by pieces, and is deleted with its task.
//!
//! New output arrives inline, which costs one command and no file. Before the inline bytes reach
//! their limit, the worker replaces them with one artifact. So the rows stay small.

use protobuf::Message as _;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{
    LOG_HEAD_BYTES, LOG_INLINE_BYTES_MAX, LOG_PIECE_BYTES_MAX, LOG_TAIL_BYTES, LOG_WRITE_BYTES_MAX,
};
use raftgrid_proto::v1::{
    ArtifactRow, CommandReply, LogExtent, LogPieceRow, LogWrite, TaskRow, WriteLog,
};

use crate::commands::access::groups;
use crate::commands::artifacts::artifact_deletion::{LOG_KIND, release_log};
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::LOG_ROW_BYTES;
use crate::machine::Machine;
use crate::reply::{invalid, precondition};
use crate::rows::{Rows as _, Table};
use crate::tables::ArtifactTable;
use crate::text_limits::check_bytes;
use crate::{keys, read};

/// No log gets this long, and sums of offsets don't overflow below it.
const OFFSET_MAX: u64 = 1 << 62;

pub(crate) fn write(machine: &mut Machine<'_>, command: &WriteLog) -> Handled {
    let write = command.get_write();
    check_bytes("write.data", write.data.len(), LOG_WRITE_BYTES_MAX)?;
    if write.offset > OFFSET_MAX {
        return Err(invalid("write.offset", format!("must be at most {OFFSET_MAX}")));
    }
    let task = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    let log = OpenLog { task: &task };
    let last = log.last_piece(machine)?;
    let new = match write.artifact_id {
        0 => inline_piece(&last, write)?,
        _ => log.take_artifact(machine, &last, write)?,
    };
    if let Some(piece) = &new {
        let row = LogPieceRow { lease_epoch: command.epoch, ..piece.clone() };
        machine.put(Table::LogPiece, log.key(piece.offset), &row);
        log.delete_middle(machine, end_of(piece))?;
    }
    let last = new.unwrap_or(last);
    let extent =
        LogExtent { end: end_of(&last), inline_from: last.inline_from, ..LogExtent::default() };
    let data = extent.write_to_bytes().expect("it has no required field");
    Ok(CommandReply { data, ..machine.ok() })
}

fn end_of(piece: &LogPieceRow) -> u64 {
    piece.offset + piece.bytes
}

/// Returns the piece with the bytes of `write` that the log lacks. That may be `last`, made longer.
fn inline_piece(last: &LogPieceRow, write: &LogWrite) -> Result<Option<LogPieceRow>, Fault> {
    let offset = write.offset.max(end_of(last));
    let known = usize::try_from(offset - write.offset).unwrap_or(usize::MAX);
    let Some(new) = write.data.get(known..).filter(|new| !new.is_empty()) else { return Ok(None) };
    let inline_bytes = last.inline_bytes + new.len() as u64;
    if inline_bytes > LOG_INLINE_BYTES_MAX {
        return Err(precondition(format!(
            "a log has at most {LOG_INLINE_BYTES_MAX} inline bytes; replace them with an artifact"
        )));
    }
    let has_room = last.artifact_id == 0 && last.data.len() < LOG_ROW_BYTES;
    let (offset, data) = if has_room && offset == end_of(last) {
        (last.offset, [&last.data, new].concat())
    } else {
        (offset, new.to_vec())
    };
    let bytes = data.len() as u64;
    let inline_from = last.inline_from;
    Ok(Some(LogPieceRow { offset, bytes, data, inline_from, inline_bytes, ..Default::default() }))
}

/// The log of a task's open attempt.
struct OpenLog<'a> {
    task: &'a TaskRow,
}

impl OpenLog<'_> {
    fn key(&self, offset: u64) -> Vec<u8> {
        keys::log_piece(self.task, self.task.get_task().attempt, offset)
    }

    /// Returns an empty piece for an empty log.
    fn last_piece(&self, machine: &Machine<'_>) -> Result<LogPieceRow, Fault> {
        let attempt = self.task.get_task().attempt;
        Ok(read::log_piece_before(&machine.rows, self.task, attempt, u64::MAX)?.unwrap_or_default())
    }

    /// Keeps the artifact of `write` from expiring, deletes the inline pieces that it replaces, and
    /// returns its piece. Returns `None` if it doesn't fit, as when a write is repeated.
    fn take_artifact(
        &self,
        machine: &mut Machine<'_>,
        last: &LogPieceRow,
        write: &LogWrite,
    ) -> Result<Option<LogPieceRow>, Fault> {
        let artifact = self.artifact(machine, write.artifact_id)?;
        let LogWrite { offset, artifact_id, .. } = *write;
        let bytes = artifact.total_bytes;
        let replaces_inline = offset == last.inline_from && offset + bytes >= end_of(last);
        if offset < end_of(last) && !replaces_inline {
            return Ok(None);
        }
        delete_pieces(machine, &self.key(offset), &self.key(u64::MAX), |_| true)?;
        ArtifactTable::put(machine, &ArtifactRow { expires_ms: 0, ..artifact })?;
        let inline_from = offset + bytes;
        Ok(Some(LogPieceRow { offset, bytes, artifact_id, inline_from, ..Default::default() }))
    }

    fn artifact(&self, machine: &Machine<'_>, artifact_id: u64) -> Result<ArtifactRow, Fault> {
        let id = artifact_id.to_string();
        let row = lookup::committed_artifact(machine, "write.artifact_id", &id)?;
        if !machine.is_trusted() {
            groups::check_artifact(machine, group_of(&self.task.get_task().principal), &id)?;
        }
        if row.kind != LOG_KIND || !(1..=LOG_PIECE_BYTES_MAX).contains(&row.total_bytes) {
            let why = format!("must be a log of 1 to {LOG_PIECE_BYTES_MAX} bytes");
            return Err(invalid("write.artifact_id", why));
        }
        Ok(row)
    }

    /// Deletes the pieces between the head and the tail of a log that ends at `end`.
    fn delete_middle(&self, machine: &mut Machine<'_>, end: u64) -> Result<(), Fault> {
        let tail_from = end.saturating_sub(LOG_TAIL_BYTES);
        if tail_from > LOG_HEAD_BYTES {
            let is_before_tail = |piece: &LogPieceRow| end_of(piece) <= tail_from;
            delete_pieces(machine, &self.key(LOG_HEAD_BYTES), &self.key(end), is_before_tail)?;
        }
        Ok(())
    }
}

/// Deletes the logs of all attempts. Subtracts the rows that it deletes from `left`. Returns false
/// if another command must go on.
pub(crate) fn remove(
    machine: &mut Machine<'_>,
    task: &TaskRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let from = keys::number(keys::log_sequence(task));
    let most = (*left).max(1);
    let mut seen = 0;
    delete_pieces(machine, &from, &keys::after_prefix(&from), |_| {
        seen += 1;
        seen <= most
    })?;
    *left = left.saturating_sub(seen);
    Ok(seen <= most)
}

/// Deletes the pieces of a range of keys with their artifacts, as long as `is_wanted` accepts them.
fn delete_pieces(
    machine: &mut Machine<'_>,
    from: &[u8],
    to: &[u8],
    mut is_wanted: impl FnMut(&LogPieceRow) -> bool,
) -> Result<(), Fault> {
    let mut found = Vec::new();
    machine.rows.scan(Table::LogPiece, from, to, &mut |key, value| {
        let piece = read::decode::<LogPieceRow>(Table::LogPiece, value);
        let goes_on = piece.as_ref().map_or(true, &mut is_wanted);
        found.extend(goes_on.then(|| (key.to_vec(), piece.map(|piece| piece.artifact_id))));
        goes_on
    })?;
    for (key, artifact_id) in found {
        machine.delete(Table::LogPiece, key);
        if let id @ 1.. = artifact_id? {
            release_log(machine, &id.to_string())?;
        }
    }
    Ok(())
}
