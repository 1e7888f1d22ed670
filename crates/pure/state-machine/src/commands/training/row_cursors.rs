//! Counts the rows of its data that a train job has used.
//!
//! A shard uses its part of each epoch in order, so one number says which rows it has used: its
//! cursor. A gradient is accepted only if its rows begin at the cursor, and it advances the cursor.

use raftgrid_proto::v1::{CommitGradient, ContributionRow, JobRow};

use crate::error::Fault;
use crate::limits::DATA_ROWS_MAX;
use crate::reply::invalid;

/// Returns the rows that a shard has in each epoch. The Python package computes the same.
pub(crate) fn part_rows(total: u64, shards: u32, shard: u32) -> u64 {
    let shards = u64::from(shards.max(1));
    total / shards + u64::from(u64::from(shard) < total % shards)
}

/// Returns the number of a shard in `row_cursors` or `pruned_rows`. They are empty at first.
pub(crate) fn of_shard(counts: &[u64], shard: u32) -> u64 {
    counts.get(shard as usize).copied().unwrap_or(0)
}

/// Returns a reason if the rows of a gradient don't begin at the cursor. Then another gradient of
/// the shard was accepted while this one was computed. Refuses impossible rows.
pub(crate) fn check(job_row: &JobRow, command: &CommitGradient) -> Result<Option<String>, Fault> {
    let Some(span) = command.get_description().rows.as_ref() else { return Ok(None) };
    let shard = command.shard;
    let total = span.total;
    if total > DATA_ROWS_MAX
        || span.count == 0
        || span.first.saturating_add(span.count) > DATA_ROWS_MAX
    {
        return Err(invalid("rows", format!("must not be empty, or count beyond {DATA_ROWS_MAX}")));
    }
    if ![0, total].contains(&job_row.row_total) {
        let why =
            format!("total is {total}, but an epoch of this job has {} rows", job_row.row_total);
        return Err(invalid("rows", why));
    }
    if part_rows(total, job_row.get_job().get_spec().get_train().shards, shard) == 0 {
        return Err(invalid("rows", format!("shard {shard} has none of {total} rows")));
    }
    if f64::from_bits(command.get_description().weight_bits) == 0.0 {
        return Err(invalid("rows", "must be unset, because a gradient with weight 0 uses none"));
    }
    let cursor = of_shard(&job_row.row_cursors, shard);
    Ok((span.first != cursor)
        .then(|| format!("shard {shard} has used {cursor} rows, not {}", span.first)))
}

/// Counts the rows of a contribution that is accepted.
pub(crate) fn advance(job_row: &mut JobRow, contribution: &ContributionRow) {
    if let Some(span) = contribution.get_description().rows.as_ref() {
        job_row.row_total = span.total;
        add(&mut job_row.row_cursors, contribution.shard, span.count);
    }
}

/// Undoes `advance` for the newest contribution of a shard.
pub(crate) fn rewind(job_row: &mut JobRow, contribution: &ContributionRow) {
    let cursor = job_row.row_cursors.get_mut(contribution.shard as usize);
    if let Some((cursor, span)) = cursor.zip(contribution.get_description().rows.as_ref()) {
        *cursor = span.first;
    }
}

/// Counts the rows of a contribution that leaves the ledger. The audit begins at these sums.
pub(crate) fn count_pruned(job_row: &mut JobRow, contribution: &ContributionRow) {
    if let Some(span) = contribution.get_description().rows.as_ref() {
        add(&mut job_row.pruned_rows, contribution.shard, span.count);
    }
}

fn add(counts: &mut Vec<u64>, shard: u32, count: u64) {
    let at = shard as usize;
    if counts.len() <= at {
        counts.resize(at + 1, 0);
    }
    counts[at] = counts[at].saturating_add(count);
}
