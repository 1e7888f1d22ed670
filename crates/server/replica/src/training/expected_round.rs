//! A round as it will be sealed, if the gradients that this replica has at hand are accepted.
//!
//! The leader sums such a round before it is sealed (decision 0061). A wrong guess does no harm:
//! the state machine accepts a model only with the hash of the inputs that the ledger really has.

use raftgrid_proto::v1::{CommitGradient, ContributionRow, JobPhase, JobRow, RoundPhase, RoundRow};
use raftgrid_state_machine::{RoundPolicy, Rows, RowsError, views};

use crate::artifacts::sources::SpooledFile;

/// A valid gradient that isn't in the ledger yet.
#[derive(Clone)]
pub(crate) struct Arrival {
    /// What the sum and the controllers need of its future row.
    pub row: ContributionRow,
    pub file: SpooledFile,
}

impl Arrival {
    pub(crate) fn new(commit: &CommitGradient, file: SpooledFile) -> Self {
        let row = ContributionRow {
            round: commit.round,
            shard: commit.shard,
            task_id: commit.task_id.clone(),
            epoch: commit.epoch,
            digest: commit.digest.clone(),
            description: commit.description.clone(),
            ..ContributionRow::default()
        };
        Self { row, file }
    }
}

/// Returns the round's row if the leader can foresee its inputs. The job must be running, and the
/// round must be open and wait for all shards.
pub(crate) fn foreseeable(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
) -> Result<Option<RoundRow>, RowsError> {
    let policy = RoundPolicy::from_job(job);
    if policy.quorum != policy.shards || job.get_job().phase != JobPhase::JOB_RUNNING {
        return Ok(None);
    }
    Ok(views::round_of(rows, job.sequence, round)?
        .filter(|row| row.phase == RoundPhase::ROUND_OPEN))
}

pub(crate) struct ExpectedRound {
    pub job: JobRow,
    pub round: RoundRow,
    /// One contribution for each shard, sorted by shard.
    pub ledger: Vec<ContributionRow>,
    /// The gradients that are no artifacts yet.
    pub files: Vec<SpooledFile>,
}

impl ExpectedRound {
    /// Returns `None` if a shard is neither in the ledger nor among the `arrivals`, or if a worker
    /// holds one. Of two arrivals for one shard, the first counts.
    pub(crate) fn new(
        rows: &dyn Rows,
        job: &JobRow,
        round: u64,
        arrivals: &[Arrival],
    ) -> Result<Option<Self>, RowsError> {
        let shards = RoundPolicy::from_job(job).shards as usize;
        let may_be_complete = |row: &RoundRow| row.accepted as usize + arrivals.len() >= shards;
        let Some(round) = foreseeable(rows, job, round)?.filter(may_be_complete) else {
            return Ok(None);
        };
        let mut ledger = match round.accepted {
            0 => Vec::new(),
            _ => views::contributions(rows, &job.get_job().job_id, round.round)?,
        };
        ledger.retain(|row| !row.digest.is_empty());
        if ledger.iter().any(ContributionRow::has_holder) {
            return Ok(None);
        }
        let mut files = Vec::new();
        let mut position = ledger.iter().map(|row| row.position).max().unwrap_or(0);
        for arrival in arrivals {
            if let Err(place) = ledger.binary_search_by_key(&arrival.row.shard, |row| row.shard) {
                position += 1;
                ledger.insert(place, ContributionRow { position, ..arrival.row.clone() });
                files.push(arrival.file.clone());
            }
        }
        Ok((ledger.len() == shards).then(|| Self { job: job.clone(), round, ledger, files }))
    }
}
