//! Finds a stored state from which a client can compute a committed step again.

use std::collections::BTreeSet;
use std::ops::Range;

use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::shard_states::StoredState;
use raftgrid_proto::v1::{
    ContributionRow, JobReplayRequest, JobReplayResponse, JobRow, RowSpan, ShardStep,
};

use super::artifacts::find_artifact;
use super::data_rows::row_cursor;
use super::jobs::{previous_contribution, sync_messages};
use crate::commands::training::row_cursors::of_shard;
use crate::limits::LEDGER_ROUNDS;
use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns `None` if the job doesn't exist.
pub fn job_replay(
    rows: &dyn Rows,
    request: &JobReplayRequest,
) -> Result<Option<JobReplayResponse>, RowsError> {
    let Some(job_row) = read::job_by_id(rows, &request.job_id)? else { return Ok(None) };
    let history = ShardHistory { rows, job_row: &job_row, shard: request.shard };
    if let Some(replay) = history.replay(request.round)? {
        return Ok(Some(replay));
    }
    let kept = job_row.get_job().kept_rounds.iter().copied();
    let others: BTreeSet<u64> = kept.chain(history.recent_rounds()).collect();
    let before = history.first_with_replay(others.range(..request.round).rev().copied())?;
    let after = history.first_with_replay(others.range(request.round..).copied())?;
    let nearest_rounds = before.into_iter().chain(after).collect();
    Ok(Some(JobReplayResponse { nearest_rounds, ..JobReplayResponse::default() }))
}

/// A state of a shard.
struct Start {
    /// The first one that a trainer computes from the state.
    round: u64,
    /// "": the empty state.
    artifact: String,
}

impl Start {
    fn named_by(row: &ContributionRow, state: StoredState<'_>) -> Option<Self> {
        let round = (row.round + 1).saturating_sub(state.age.into());
        (!state.is_outdated).then(|| Self { round, artifact: state.artifact.to_owned() })
    }
}

struct ShardHistory<'a> {
    rows: &'a dyn Rows,
    job_row: &'a JobRow,
    shard: u32,
}

impl ShardHistory<'_> {
    /// Returns the committed rounds that still have their contributions.
    fn recent_rounds(&self) -> Range<u64> {
        let job = self.job_row.get_job();
        let first = job.rounds_committed.saturating_sub(LEDGER_ROUNDS).max(job.first_round);
        first..job.rounds_committed
    }

    fn first_with_replay(
        &self,
        rounds: impl Iterator<Item = u64>,
    ) -> Result<Option<u64>, RowsError> {
        for round in rounds {
            if self.replay(round)?.is_some() {
                return Ok(Some(round));
            }
        }
        Ok(None)
    }

    /// Returns `None` if the job doesn't keep the step.
    fn replay(&self, round: u64) -> Result<Option<JobReplayResponse>, RowsError> {
        let recent = self.recent_rounds();
        let accepted = self.accepted(round)?;
        if round >= recent.end || (recent.contains(&round) && accepted.is_none()) {
            return Ok(None);
        }
        let description = accepted.unwrap_or_default().take_description();
        let platform_fingerprint = if description.platform_fingerprint.is_empty() {
            self.job_row.platform_fingerprint.clone()
        } else {
            description.platform_fingerprint
        };
        for start in self.starts(round)? {
            if let Some(steps) = self.steps(&start, round)? {
                return Ok(Some(JobReplayResponse {
                    steps: steps.into(),
                    shard_state_artifact: start.artifact,
                    platform_fingerprint,
                    sketch: description.sketch,
                    ..JobReplayResponse::default()
                }));
            }
        }
        Ok(None)
    }

    fn accepted(&self, round: u64) -> Result<Option<ContributionRow>, RowsError> {
        let row = read::contribution(self.rows, self.job_row.sequence, round, self.shard)?;
        Ok(row.filter(|row| !row.digest.is_empty()))
    }

    /// Returns the states that may lead to a round, the best first.
    fn starts(&self, round: u64) -> Result<Vec<Start>, RowsError> {
        let mut starts = Vec::new();
        // The state that the step itself names is first, because a restart takes it too. A later
        // one may be from behind the script's loop.
        if let Some(own) = self.accepted(round)? {
            starts.extend(Start::named_by(&own, own.first_state()));
            let previous = previous_contribution(self.rows, self.job_row, round, self.shard)?;
            if !previous.digest.is_empty() {
                let states = [
                    previous.newest_state(),
                    previous.first_state(),
                    previous.state_for_other_program(),
                ];
                starts.extend(
                    states.into_iter().filter_map(|state| Start::named_by(&previous, state)),
                );
            }
        }
        if let Some(kept) = self.job_row.get_job().kept_rounds.iter().rfind(|it| **it <= round) {
            let row = read::kept_round(self.rows, self.job_row.sequence, *kept)?;
            let row = row.unwrap_or_default();
            if let Some(shard) = row.shards.get(self.shard as usize).filter(|it| !it.is_absent) {
                starts.push(Start { round: *kept, artifact: shard.state_artifact.clone() });
            }
        }
        starts.push(Start { round: 0, artifact: String::new() });
        Ok(starts)
    }

    /// Returns `None` if the state or a model is gone, or if the way is too long.
    fn steps(&self, start: &Start, last: u64) -> Result<Option<Vec<ShardStep>>, RowsError> {
        let leads_there =
            start.round == last || (self.recent_rounds().start..last).contains(&start.round);
        let has_state = start.artifact.is_empty() || self.exists(&start.artifact)?;
        if !leads_there || !has_state {
            return Ok(None);
        }
        let mut steps = Vec::new();
        for round in start.round..=last {
            if round < last && self.accepted(round)?.is_none() {
                if self.job_row.get_job().is_elastic() {
                    // The shard has returned with the state of another one.
                    return Ok(None);
                }
                continue;
            }
            let model = format!("{}/model@{round}", self.job_row.get_job().job_id);
            if steps.len() > REPLAYED_ROUNDS_MAX as usize || !self.exists(&model)? {
                return Ok(None);
            }
            steps.push(ShardStep {
                round,
                rows: Some(self.cursor(round)?).into(),
                sync_messages: sync_messages(self.rows, self.job_row, round)?.into(),
                ..ShardStep::default()
            });
        }
        Ok(Some(steps))
    }

    fn exists(&self, artifact: &str) -> Result<bool, RowsError> {
        Ok(find_artifact(self.rows, artifact)?.is_some())
    }

    fn cursor(&self, round: u64) -> Result<RowSpan, RowsError> {
        if self.recent_rounds().contains(&round) {
            return row_cursor(self.rows, self.job_row, round, self.shard);
        }
        let kept = read::kept_round(self.rows, self.job_row.sequence, round)?.unwrap_or_default();
        let first = of_shard(&kept.row_cursors, self.shard);
        Ok(RowSpan { total: kept.row_total, first, ..RowSpan::default() })
    }
}
