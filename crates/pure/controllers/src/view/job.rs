//! The view of one job: its row and its newest rounds.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{AssignmentRow, ContributionRow, JobRow, RoundPhase, RoundRow, TrainSpec};
use raftgrid_state_machine::RowsError;

use super::decode;
use super::round::RoundView;
use crate::limits::USUAL_ROUNDS;

/// A live job, or one that ended but still has open tasks.
#[derive(Debug, Default)]
pub(crate) struct JobView {
    pub(crate) row: JobRow,
    head: Option<RoundView>,
    /// How long the newest committed rounds took, by number.
    round_ms: BTreeMap<u64, u64>,
    /// The median of these times. `None` before the first commit.
    pub(crate) usual_round_ms: Option<u64>,
    /// The trainers that had unanswered assignments when the round before `head` was committed.
    /// A trainer stays here after it has answered, because it began its work on `head` late. So
    /// this set can't be derived from `before`.
    pub(crate) behind: BTreeSet<String>,
    /// The round before `head`. Its own row is not kept up to date.
    pub(crate) before: RoundView,
}

impl JobView {
    /// Returns the open or sealed round, or the last round after it was committed. `None` before
    /// model 0.
    pub(crate) fn head(&self) -> Option<&RoundView> {
        self.head.as_ref()
    }

    pub(crate) fn train(&self) -> &TrainSpec {
        self.row.get_job().get_spec().get_train()
    }

    fn note_round_time(&mut self, row: &RoundRow) {
        self.round_ms.insert(row.round, row.committed_at_ms.saturating_sub(row.opened_at_ms));
        if self.round_ms.len() > USUAL_ROUNDS {
            self.round_ms.pop_first();
        }
        let mut times: Vec<u64> = self.round_ms.values().copied().collect();
        times.sort_unstable();
        self.usual_round_ms = Some(times[(times.len() - 1) / 2]);
    }

    pub(super) fn put_round(&mut self, row: RoundRow) {
        if self.head().is_some_and(|head| row.round < head.row.round) {
            return;
        }
        if row.phase == RoundPhase::ROUND_COMMITTED && row.opened_at_ms != 0 {
            self.note_round_time(&row);
        }
        if let Some(committed) = self.head.take_if(|head| head.row.round < row.round) {
            self.before = committed;
            self.find_behind();
        }
        self.head.get_or_insert_default().row = row;
    }

    pub(super) fn put_contribution(&mut self, row: ContributionRow) {
        // The round's row came before it, in the same entry or an earlier one.
        if let Some(round) = self.head.as_mut().filter(|head| head.row.round == row.round) {
            round.submitted.insert(row.shard, row);
        } else if self.before.row.round == row.round && !self.before.has_contribution(row.shard) {
            // The same entry has committed the round, so the sender isn't behind.
            self.before.accept(row);
            self.find_behind();
        } else if self.before.row.round == row.round {
            self.before.submitted.insert(row.shard, row);
        }
    }

    /// `None` removes the assignment. The value is decoded only if the view keeps its round.
    pub(super) fn put_assignment(
        &mut self,
        round: u64,
        shard: u32,
        key: &[u8],
        value: Option<&[u8]>,
    ) -> Result<(), RowsError> {
        // As for a contribution, the round's row came first.
        if let Some(round) = self.head.as_mut().filter(|head| head.row.round == round) {
            round.put_assignment(shard, key, decode::<AssignmentRow>(value)?);
        } else if self.head().is_some_and(|head| head.row.round == round + 1) {
            // A new leader loads the rows of all rounds before their assignments.
            let held = decode::<AssignmentRow>(value)?;
            let unanswered = held.as_ref().filter(|held| !held.answered);
            self.behind.extend(unanswered.map(|held| held.get_assignment().task_id.clone()));
            self.before.put_assignment(shard, key, held);
        }
        Ok(())
    }

    fn find_behind(&mut self) {
        let unanswered = self.before.assignments.values().filter(|held| !held.answered);
        self.behind = unanswered.map(|held| held.get_assignment().task_id.clone()).collect();
    }
}
