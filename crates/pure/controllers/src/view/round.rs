//! The view of one round: its row, its contributions and its assignments.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{AssignmentRow, ContributionRow, RoundRow};

/// A round and its contributions.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoundView {
    pub(crate) row: RoundRow,
    /// Contributions by shard. An empty digest means that all results so far were refused.
    pub(crate) submitted: BTreeMap<u32, ContributionRow>,
    /// By shard and key of the row.
    pub(crate) assignments: BTreeMap<(u32, Vec<u8>), AssignmentRow>,
}

impl RoundView {
    pub(crate) fn assignments_of(&self, shard: u32) -> impl Iterator<Item = &AssignmentRow> {
        self.assignments.range((shard, Vec::new())..(shard + 1, Vec::new())).map(|(_, held)| held)
    }

    /// `None` removes the assignment.
    pub(super) fn put_assignment(&mut self, shard: u32, key: &[u8], held: Option<AssignmentRow>) {
        match held {
            Some(held) => self.assignments.insert((shard, key.to_vec()), held),
            None => self.assignments.remove(&(shard, key.to_vec())),
        };
    }

    pub(crate) fn has_contribution(&self, shard: u32) -> bool {
        self.submitted.get(&shard).is_some_and(|submitted| !submitted.digest.is_empty())
    }

    /// Adds a contribution, which answers the assignment of its sender.
    pub(super) fn accept(&mut self, row: ContributionRow) {
        for (_, held) in
            self.assignments.range_mut((row.shard, Vec::new())..(row.shard + 1, Vec::new()))
        {
            let assignment = held.get_assignment();
            held.answered |= assignment.task_id == row.task_id && assignment.epoch == row.epoch;
        }
        self.submitted.insert(row.shard, row);
    }
}
