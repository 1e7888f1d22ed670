//! Finds the state from which a shard returns to an elastic job (decision 0087).

use raftgrid_proto::trainers::MAIN_SHARD;
use raftgrid_proto::v1::{ContributionRow, JobRow};

use crate::limits::LEDGER_ROUNDS;
use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns whether the job is elastic, and the shard has missed the round before `round`.
pub fn was_absent(
    rows: &dyn Rows,
    job_row: &JobRow,
    round: u64,
    shard: u32,
) -> Result<bool, RowsError> {
    let job = job_row.get_job();
    if !job.is_elastic() {
        return Ok(false);
    }
    if round <= job.first_round {
        let origin = read::origin(rows, job_row)?.unwrap_or_default();
        return Ok(origin.shards.get(shard as usize).is_some_and(|kept| kept.is_absent));
    }
    let row = read::contribution(rows, job_row.sequence, round - 1, shard)?;
    Ok(row.is_none_or(|row| row.digest.is_empty()))
}

/// Returns the newest contribution before `round` with a stored state that isn't outdated. If
/// there is none, the row has only a state of the job's origin.
pub fn donor(rows: &dyn Rows, job_row: &JobRow, round: u64) -> Result<ContributionRow, RowsError> {
    for before in (round.saturating_sub(LEDGER_ROUNDS)..round).rev() {
        let mut found = read::contributions(rows, job_row.sequence, before)?;
        found.retain(|row| !row.digest.is_empty() && !row.newest_state().is_outdated);
        // The state of the main shard has its output files too.
        let cost = |row: &ContributionRow| (row.newest_state().age, row.shard == MAIN_SHARD);
        if let Some(best) = found.into_iter().min_by_key(cost) {
            return Ok(best);
        }
    }
    let origin = read::origin(rows, job_row)?.unwrap_or_default();
    let kept = origin.shards.into_iter().rfind(|kept| !kept.is_absent).unwrap_or_default();
    let mut row = ContributionRow { round: origin.round.saturating_sub(1), ..Default::default() };
    row.mut_description().shard_state_artifact = kept.state_artifact;
    Ok(row)
}
