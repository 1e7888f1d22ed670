//! Decides which states of an attempt stay, and which one is uploaded next.

use std::sync::Arc;

use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::StateId;

use super::file::StateFile;
use crate::control_plane::ControlPlaneError;

/// A job can keep a round only with the states of all shards. So none of them skips its first state
/// in each block of so many rounds.
const COMMON_ROUNDS: u64 = REPLAYED_ROUNDS_MAX as u64 / 2;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Upload {
    Due,
    /// A newer state takes its place.
    Skipped,
    /// With the id of its artifact.
    Ended(Result<String, ControlPlaneError>),
}

#[derive(Clone)]
pub(super) struct State {
    pub(super) id: StateId,
    pub(super) file: Arc<StateFile>,
    pub(super) upload: Upload,
    is_common: bool,
}

/// Keeps the states of the two newest rounds, and older states that are due for an upload. The
/// oldest comes first.
#[derive(Default)]
pub(super) struct Queue {
    states: Vec<State>,
}

impl Queue {
    pub(super) fn add(&mut self, id: StateId, file: StateFile) {
        let block = |id: &StateId| id.next_round / COMMON_ROUNDS;
        // A step is computed again if its gradient was withdrawn.
        self.states.retain(|it| it.id.shard != id.shard || it.id.next_round < id.next_round);
        let is_common = id.next_round.is_multiple_of(COMMON_ROUNDS)
            || self.newest(id.shard).is_some_and(|last| block(&last.id) < block(&id));
        for older in self.states.iter_mut().filter(|it| it.id.shard == id.shard) {
            if older.upload == Upload::Due && (is_common || !older.is_common) {
                older.upload = Upload::Skipped;
            }
        }
        let oldest_round = id.next_round.saturating_sub(1);
        self.states.retain(|it| it.upload == Upload::Due || it.id.next_round >= oldest_round);
        self.states.push(State { id, file: Arc::new(file), upload: Upload::Due, is_common });
    }

    pub(super) fn find(&self, id: &StateId) -> Option<&State> {
        self.states.iter().find(|state| state.id == *id)
    }

    pub(super) fn newest(&self, shard: u32) -> Option<&State> {
        self.states.iter().rfind(|state| state.id.shard == shard)
    }

    pub(super) fn next_upload(&self) -> Option<&State> {
        self.states.iter().find(|state| state.upload == Upload::Due)
    }

    pub(super) fn has_unstored(&self) -> bool {
        self.states.iter().any(|state| matches!(state.upload, Upload::Due | Upload::Ended(Err(_))))
    }

    pub(super) fn end_upload(&mut self, ended: &State, result: Result<String, ControlPlaneError>) {
        if let Some(state) = self.states.iter_mut().find(|it| Arc::ptr_eq(&it.file, &ended.file)) {
            state.upload = Upload::Ended(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(shard: u32, next_round: u64) -> StateId {
        StateId { shard, next_round, ..StateId::default() }
    }

    #[test]
    fn a_slow_link_gets_the_common_state_and_the_newest_one_of_each_shard() {
        let mut queue = Queue::default();
        queue.add(id(1, 1), StateFile::default());
        (1..=20).for_each(|round| queue.add(id(0, round), StateFile::default()));
        let held = (1..=20).filter(|round| queue.find(&id(0, *round)).is_some());
        assert_eq!(Vec::from_iter(held), [16, 19, 20]);
        for expected in [id(1, 1), id(0, 16), id(0, 20)] {
            let next = queue.next_upload().cloned().expect("it is due");
            assert_eq!(next.id, expected);
            queue.end_upload(&next, Ok("7".to_owned()));
        }
        assert!(queue.next_upload().is_none());
    }

    #[test]
    fn the_upload_of_a_withdrawn_step_does_not_count_for_its_replacement() {
        let mut queue = Queue::default();
        queue.add(id(0, 3), StateFile::default());
        let withdrawn = queue.next_upload().cloned().expect("it is due");
        queue.add(id(0, 3), StateFile::default());
        queue.end_upload(&withdrawn, Ok("7".to_owned()));
        assert_eq!(queue.newest(0).map(|state| &state.upload), Some(&Upload::Due));
    }
}
