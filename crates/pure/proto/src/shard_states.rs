//! The stored states of a shard that an entry of the ledger names (decision 0069).

use crate::v1::ContributionRow;

/// The kind of their artifacts.
pub const SHARD_STATE_KIND: &str = "shard-state";

/// A stored state, as one contribution sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredState<'a> {
    /// "": the empty state.
    pub artifact: &'a str,
    /// The rounds that a trainer must replay from it, to get the state after the contribution.
    pub age: u32,
    /// The shard has missed rounds since, so no replay leads from it to the contribution. `age`
    /// then counts the rounds since the shard has returned.
    pub is_outdated: bool,
}

impl ContributionRow {
    /// Returns the newest state that was stored when the gradient came.
    pub fn first_state(&self) -> StoredState<'_> {
        let description = self.get_description();
        StoredState {
            artifact: &description.shard_state_artifact,
            age: description.replayed_rounds,
            is_outdated: description.has_outdated_state,
        }
    }

    /// Returns the newest state from which the same program can continue.
    pub fn newest_state(&self) -> StoredState<'_> {
        match self.get_later_state_artifact() {
            "" => self.first_state(),
            artifact => StoredState { artifact, age: self.later_state_age, is_outdated: false },
        }
    }

    /// Returns the newest state for a branch, or for a changed program. It may have more epochs.
    pub fn state_for_other_program(&self) -> StoredState<'_> {
        match self.get_final_state_artifact() {
            "" => self.newest_state(),
            artifact => StoredState { artifact, age: 0, is_outdated: false },
        }
    }
}
