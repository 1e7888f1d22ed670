//! The metrics of a job's rounds, from which curves are drawn after the ledger has dropped the
//! rounds.
//!
//! Each commit adds one row and deletes at most one. The older the rounds, the fewer of them are
//! kept. A job of R rounds has about 4,096 + 2,048 log2(R / 4,096) rows.

use protobuf::Message;
use raftgrid_proto::v1::{CurvePointRow, JobRow, RoundRow};

use crate::keys;
use crate::limits::{COPIED_POINTS_MAX, CURVE_ROUNDS};
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows as _, RowsError, Table};

/// Adds a round that was committed. The caller writes the job.
pub(crate) fn add_round(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    round: &RoundRow,
) -> Result<(), RowsError> {
    let row = CurvePointRow {
        round: round.round,
        contributions: round.accepted,
        metrics_json: round.metrics_json.clone(),
        committed_at_ms: round.committed_at_ms,
        ..CurvePointRow::default()
    };
    machine.put(Table::CurvePoint, keys::pair(job_row.sequence, round.round), &row);
    job_row.ledger_bytes += u64::from(row.compute_size());
    if let Some(key) =
        obsolete_round(round.round).map(|deleted| keys::pair(job_row.sequence, deleted))
    {
        let bytes = machine.rows.get(Table::CurvePoint, &key)?.map_or(0, |row| row.len() as u64);
        job_row.ledger_bytes = job_row.ledger_bytes.saturating_sub(bytes);
        machine.delete(Table::CurvePoint, key);
    }
    Ok(())
}

/// Gives a job points of another one's curve before `round`, evenly spaced. The caller writes the
/// job.
pub(super) fn copy(
    machine: &mut Machine<'_>,
    from_job: u64,
    round: u64,
    to: &mut JobRow,
) -> Result<(), RowsError> {
    let spacing = round.div_ceil(COPIED_POINTS_MAX).next_power_of_two();
    let mut points = Vec::new();
    let first = keys::pair(from_job, 0);
    let end = keys::pair(from_job, round);
    read::each(&machine.rows, Table::CurvePoint, &first, &end, |point: CurvePointRow| {
        points.extend(point.round.is_multiple_of(spacing).then_some(point));
        true
    })?;
    for point in points {
        machine.put(Table::CurvePoint, keys::pair(to.sequence, point.round), &point);
        to.ledger_bytes += u64::from(point.compute_size());
    }
    Ok(())
}

/// Returns the round whose row is deleted when `round` is added. A round that is divisible by 2^k,
/// but not by 2^(k+1), is kept for `CURVE_ROUNDS` * 2^k rounds.
fn obsolete_round(round: u64) -> Option<u64> {
    // The distance is a multiple of a higher power of 2, so the other round is divisible by the
    // same power.
    let distance = CURVE_ROUNDS.checked_mul(1_u64.checked_shl(round.trailing_zeros())?)?;
    round.checked_sub(distance)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_newest_rounds_are_all_kept_and_fewer_of_the_older_ones() {
        let mut kept = BTreeSet::new();
        let rounds = 10 * CURVE_ROUNDS;
        for round in 0..rounds {
            kept.insert(round);
            if let Some(deleted) = obsolete_round(round) {
                assert!(kept.remove(&deleted), "{deleted} was deleted twice");
            }
            assert!(kept.len() as u64 <= CURVE_ROUNDS * 5);
        }
        assert!((rounds - CURVE_ROUNDS..rounds).all(|round| kept.contains(&round)));
        let age = |round: u64| rounds - 1 - round;
        for round in 1..rounds {
            let span = CURVE_ROUNDS << round.trailing_zeros();
            assert_eq!(kept.contains(&round), age(round) < span, "round {round}");
        }
        assert!(kept.contains(&0), "the first one is kept");
    }
}
