//! Which attempts may contribute to a shard of a round: those that hold or held its assignment. A
//! trainer that replays the round may compare its result.

use raftgrid_proto::v1::{AssignmentRow, ContributionRow, JobRow, ShardAssignment};

use crate::rows::{Rows, RowsError};
use crate::{read, views};

/// Returns why `attempt` may not contribute to its shard, or `None` if it may.
///
/// A shard without an assignment is free for all.
pub(crate) fn refusal(
    rows: &dyn Rows,
    job_row: &JobRow,
    contribution: &ContributionRow,
    attempt: &ShardAssignment,
) -> Result<Option<String>, RowsError> {
    let number = contribution.round;
    let shard = attempt.shard;
    if read::assignment(rows, job_row.sequence, number, attempt)?.is_some() {
        return Ok(None);
    }
    if !contribution.digest.is_empty() {
        let same = contribution.task_id == attempt.task_id && contribution.epoch == attempt.epoch;
        let first = &contribution.task_id;
        let why = format!(
            "round {number} shard {shard} was given by {first}, and was never assigned to you"
        );
        return Ok((!same && !may_replay(rows, job_row, number, attempt)?).then_some(why));
    }
    let assignments = read::assignments(rows, job_row.sequence, number)?;
    let holder = assignments
        .iter()
        .find(|held| is_working_on(held, shard))
        .map(|held| &held.get_assignment().task_id);
    Ok(holder
        .map(|holder| format!("round {number} shard {shard} is assigned to {holder}, not to you")))
}

/// Whether the attempt has a later step of the shard, which may need a replay of round `number`.
/// The trainer of a pinned shard also replays after the last round.
fn may_replay(
    rows: &dyn Rows,
    job_row: &JobRow,
    number: u64,
    attempt: &ShardAssignment,
) -> Result<bool, RowsError> {
    if job_row.get_job().pins_shards {
        return Ok(true);
    }
    let open = job_row.get_job().rounds_committed;
    for later in (number + 1).max(open.saturating_sub(1))..=open {
        let last = views::previous_contribution(rows, job_row, later, attempt.shard)?;
        let is_replayed = number <= last.round
            && last.round < number + u64::from(last.get_description().replayed_rounds);
        if is_replayed && read::assignment(rows, job_row.sequence, later, attempt)?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether this is an open assignment of the shard, and not a second computation for comparison.
pub(crate) fn is_working_on(held: &AssignmentRow, shard: u32) -> bool {
    !held.answered
        && !held.taken
        && !held.get_assignment().verify
        && held.get_assignment().shard == shard
}

/// Whether both assignments are of the same shard to the same attempt.
pub(crate) fn is_same_attempt(a: &ShardAssignment, b: &ShardAssignment) -> bool {
    (a.shard, a.epoch, &a.task_id) == (b.shard, b.epoch, &b.task_id)
}
