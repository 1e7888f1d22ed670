//! Records the attempts of a task in its row: where and when each one ran, and how it ended. Only
//! the newest `ATTEMPTS_KEPT_MAX` are kept.

use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, Measurement, TaskRow};

use crate::compute_hours::{self, Stay};
use crate::limits::{ATTEMPT_REASON_BYTES_MAX, ATTEMPTS_KEPT_MAX};
use crate::machine::Machine;
use crate::rows::{Rows, RowsError};
use crate::text_limits::cut_to;
use crate::{failures, read};

/// Adds a record for the attempt that was just assigned. Returns the records that it displaces.
pub(crate) fn opened(machine: &Machine<'_>, row: &mut TaskRow) -> Vec<AttemptRecord> {
    measured(row, None);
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

/// Records that the trainer of the open attempt has asked for a step.
pub(crate) fn ready(machine: &Machine<'_>, row: &mut TaskRow) {
    if let Some(record) = open_record(row).filter(|record| record.ready_ms == 0) {
        record.ready_ms = machine.now_ms();
    }
}

/// Records the log of the open attempt.
pub(crate) fn logged(row: &mut TaskRow, artifact: &str) {
    artifact.clone_into(&mut row.mut_task().log_artifact);
    if let Some(record) = open_record(row) {
        artifact.clone_into(&mut record.log_artifact);
    }
}

/// Records what the processes of the open attempt have used.
pub(crate) fn measured(row: &mut TaskRow, measurement: Option<&Measurement>) {
    let anonymous =
        |found: &Measurement| Measurement { task_id: String::new(), epoch: 0, ..found.clone() };
    row.mut_task().measurement = measurement.map(anonymous).into();
}

/// Returns the newest measurement of the open attempt that its node has reported.
pub(crate) fn newest_measurement(
    rows: &dyn Rows,
    row: &TaskRow,
) -> Result<Option<Measurement>, RowsError> {
    let task = row.get_task();
    let Some(mut node) = read::node(rows, &task.assigned_node_id)? else { return Ok(None) };
    let is_its =
        |found: &Measurement| found.epoch == row.open_epoch && found.task_id == task.task_id;
    Ok(node.take_node().measurements.into_iter().find(is_its))
}

/// Records the end of the open attempt, also in the usage of its group and in the failures of its
/// job.
pub(crate) fn ended(
    machine: &mut Machine<'_>,
    row: &mut TaskRow,
    end: AttemptEnd,
    reason: &str,
) -> Result<(), RowsError> {
    let Some(record) = open_record(row) else { return Ok(()) };
    record.ended_ms = machine.now_ms();
    record.end = end;
    record.reason = cut_to(reason, ATTEMPT_REASON_BYTES_MAX);
    let record = record.clone();
    if row.get_last_report().epoch != row.open_epoch {
        let measurement = newest_measurement(&machine.rows, row)?;
        measured(row, measurement.as_ref());
    }
    failures::attempt_ended(machine, row, &record);
    let task = row.get_task();
    let from_ms = record.assigned_ms;
    let to_ms = record.ended_ms;
    compute_hours::record(
        machine,
        &Stay { task, from_ms, to_ms, cpu_ms: task.get_measurement().cpu_ms },
    )
}
