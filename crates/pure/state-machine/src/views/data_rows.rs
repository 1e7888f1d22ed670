//! Which rows of its data a train job has used. `commands/training/row_cursors.rs` counts them.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{ContributionRow, EpochRows, JobRow, RowAudit, RowSpan};

use crate::commands::training::row_cursors::{of_shard, part_rows};
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// The cursor that a shard had before `round`, as an empty span. So a verification gets the same
/// rows as the gradient that it repeats.
pub fn row_cursor(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
    shard: u32,
) -> Result<RowSpan, RowsError> {
    let mut cursor = RowSpan {
        total: job.row_total,
        first: of_shard(&job.row_cursors, shard),
        ..RowSpan::default()
    };
    if cursor.first == 0 {
        return Ok(cursor);
    }
    for later in round..=job.get_job().rounds_committed {
        if let Some(row) = read::contribution(rows, job.sequence, later, shard)?
            .filter(|row| row.get_description().has_rows())
        {
            cursor.first = row.get_description().get_rows().first;
            break;
        }
    }
    Ok(cursor)
}

/// Checks the ledger from `first_round` on against the cursors. Returns `None` if the job doesn't
/// count rows.
pub(super) fn audit(
    rows: &dyn Rows,
    job: &JobRow,
    first_round: u64,
) -> Result<Option<RowAudit>, RowsError> {
    if job.row_total == 0 {
        return Ok(None);
    }
    let mut audit = RowAudit { total: job.row_total, ..RowAudit::default() };
    audit.set_epochs(epochs(job).into());
    audit.set_fault(first_fault(rows, job, first_round)?.unwrap_or_default());
    Ok(Some(audit))
}

/// The spans of each shard must lead from its pruned rows to its cursor, without gap or overlap.
fn first_fault(
    rows: &dyn Rows,
    job: &JobRow,
    first_round: u64,
) -> Result<Option<String>, RowsError> {
    let shards = job.get_job().get_spec().get_train().shards;
    let mut ends: Vec<u64> = (0..shards).map(|shard| of_shard(&job.pruned_rows, shard)).collect();
    let mut fault = None;
    let from = keys::pair(job.sequence, first_round);
    let to = keys::after_prefix(&keys::number(job.sequence));
    read::each(rows, Table::Contribution, &from, &to, |row: ContributionRow| {
        let (Some(span), Some(end)) =
            (row.get_description().rows.as_ref(), ends.get_mut(row.shard as usize))
        else {
            return true;
        };
        let why = if span.total == job.row_total {
            misfit(*end, span.first)
        } else {
            Some(format!("an epoch has {} rows instead of {}", span.total, job.row_total))
        };
        fault = why.map(|why| format!("round {} shard {}: {why}", row.round, row.shard));
        *end = span.first.saturating_add(span.count);
        fault.is_none()
    })?;
    let at_cursor = |(shard, end): (u32, u64)| {
        misfit(end, of_shard(&job.row_cursors, shard))
            .map(|why| format!("at the cursor of shard {shard}: {why}"))
    };
    Ok(fault.or_else(|| (0..shards).zip(ends).find_map(at_cursor)))
}

/// Describes what lies between the end of one span and the beginning of the next.
fn misfit(end: u64, next: u64) -> Option<String> {
    let kind = if next > end { "a gap" } else { "an overlap" };
    (next != end).then(|| format!("{kind} of {} rows", next.abs_diff(end)))
}

/// Returns how many rows of each epoch are used. The number changes only at the epoch of a cursor
/// and after it, so there are at most two entries for each shard.
fn epochs(job: &JobRow) -> Vec<EpochRows> {
    let shards = job.get_job().get_spec().get_train().shards;
    let parts: Vec<(u64, u64)> = (0..shards)
        .map(|shard| (part_rows(job.row_total, shards, shard), of_shard(&job.row_cursors, shard)))
        .filter(|(part, _)| *part > 0)
        .collect();
    let around_cursors =
        parts.iter().flat_map(|(part, cursor)| [cursor / part, cursor.div_ceil(*part)]);
    let bounds: BTreeSet<u64> = around_cursors.chain([0]).collect();
    let mut epochs: Vec<EpochRows> = Vec::new();
    for (&first, &next) in bounds.iter().zip(bounds.iter().skip(1)) {
        let used: u64 = parts
            .iter()
            .map(|&(part, cursor)| cursor.saturating_sub(first.saturating_mul(part)).min(part))
            .sum();
        epochs.push(EpochRows { first, last: next - 1, used, ..EpochRows::default() });
    }
    epochs
}
