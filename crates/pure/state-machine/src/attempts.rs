//! Records the attempts of a task in its row: where and when each one ran, and how it ended. Only
//! the newest `ATTEMPTS_KEPT_MAX` are kept.

use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, TaskRow};

use crate::limits::{ATTEMPT_REASON_BYTES_MAX, ATTEMPTS_KEPT_MAX};
use crate::machine::Machine;
use crate::text::cut_to;

/// Adds a record for the attempt that was just assigned. Returns the records that it displaces.
pub(crate) fn opened(machine: &Machine<'_>, row: &mut TaskRow) -> Vec<AttemptRecord> {
    let task = row.get_task();
    let record = AttemptRecord {
        attempt: task.attempt,
        node_id: task.assigned_node_id.clone(),
        assigned_ms: machine.now_ms(),
        ..AttemptRecord::default()
    };
    let excess = (row.attempts.len() + 1).saturating_sub(ATTEMPTS_KEPT_MAX);
    let mut attempts = row.take_attempts().into_vec();
    let displaced = attempts.drain(..excess).collect();
    attempts.push(record);
    row.attempts = attempts.into();
    displaced
}

/// The record of the open attempt, or `None` if no attempt is open.
fn open_record(row: &mut TaskRow) -> Option<&mut AttemptRecord> {
    row.attempts.last_mut().filter(|record| record.end == AttemptEnd::ATTEMPT_OPEN)
}

/// Records the start of the open attempt.
pub(crate) fn started(machine: &Machine<'_>, row: &mut TaskRow) {
    if let Some(record) = open_record(row) {
        record.started_ms = machine.now_ms();
    }
}

/// Records the log of the open attempt.
pub(crate) fn logged(row: &mut TaskRow, artifact: &str) {
    artifact.clone_into(&mut row.mut_task().log_artifact);
    if let Some(record) = open_record(row) {
        artifact.clone_into(&mut record.log_artifact);
    }
}

/// Records the end of the open attempt.
pub(crate) fn ended(machine: &Machine<'_>, row: &mut TaskRow, end: AttemptEnd, reason: &str) {
    if let Some(record) = open_record(row) {
        record.ended_ms = machine.now_ms();
        record.end = end;
        record.reason = cut_to(reason, ATTEMPT_REASON_BYTES_MAX);
    }
}
