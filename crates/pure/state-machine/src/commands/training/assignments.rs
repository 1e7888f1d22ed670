//! Writes the assignments of a round. Each has its own row, so a gradient changes only one of them.
//!
//! The round's row counts them. The caller writes that row.

use raftgrid_proto::v1::{AssignmentRow, RoundRow, ShardAssignment};

use crate::error::Fault;
use crate::keys;
use crate::limits::ROUND_ASSIGNMENTS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::rows::Table;

/// Deletes the assignments of a round and returns them, the oldest first. An assignment that `add`
/// puts back unchanged at its old place causes no write.
pub(crate) fn take(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
) -> Result<Vec<AssignmentRow>, Fault> {
    let list = read::assignments(&machine.rows, job_sequence, round.round)?;
    for held in &list {
        machine.delete(
            Table::Assignment,
            keys::assignment(job_sequence, round.round, held.get_assignment()),
        );
    }
    round.assignments = 0;
    Ok(list)
}

/// Adds an assignment that the round doesn't have, as its newest one.
pub(crate) fn add(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
    mut held: AssignmentRow,
) {
    held.place = round.assignments;
    round.assignments += 1;
    machine.put(
        Table::Assignment,
        keys::assignment(job_sequence, round.round, held.get_assignment()),
        &held,
    );
}

/// Records that the attempt has answered for its shard. Returns whether this was its first answer.
/// An attempt without an assignment gets one, so that its retry is recognized.
pub(crate) fn record_answer(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    round: &mut RoundRow,
    attempt: &ShardAssignment,
) -> Result<bool, Fault> {
    if let Some(mut held) = read::assignment(&machine.rows, job_sequence, round.round, attempt)? {
        let first = !std::mem::replace(&mut held.answered, true);
        if first {
            held.answered_at_ms = machine.now_ms();
        }
        machine.put(Table::Assignment, keys::assignment(job_sequence, round.round, attempt), &held);
        return Ok(first);
    }
    if round.assignments as usize >= ROUND_ASSIGNMENTS_MAX {
        return Ok(false);
    }
    let held = AssignmentRow {
        assignment: Some(attempt.clone()).into(),
        answered: true,
        ..AssignmentRow::default()
    };
    add(machine, job_sequence, round, held);
    Ok(true)
}
