//! Decides which states of an attempt stay, and which one is uploaded next. It does no I/O and
//! never looks into a `File`, so the simulator runs it too.

use std::sync::Arc;

use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::v1::StateId;

use crate::control_plane::ControlPlaneError;

/// A job can keep a round only with the states of all shards. So none of them skips its first state
/// in each block of so many rounds.
const COMMON_ROUNDS: u64 = REPLAYED_ROUNDS_MAX as u64 / 2;

#[derive(Clone, Debug, PartialEq)]
pub enum Upload {
    Due,
    /// A newer state takes its place.
    Skipped,
    /// With the id of its artifact.
    Ended(Result<String, ControlPlaneError>),
}

pub struct State<File> {
    pub id: StateId,
    pub file: Arc<File>,
    pub upload: Upload,
    /// It is from behind the script's loop. Only a script with more epochs starts from it.
    pub is_final: bool,
    /// Set after its upload. A final state that moves to a later round keeps it.
    pub artifact: Option<String>,
    is_common: bool,
}

/// The copy shares the file.
impl<File> Clone for State<File> {
    fn clone(&self) -> Self {
        Self {
            id: self.id.clone(),
            file: self.file.clone(),
            upload: self.upload.clone(),
            artifact: self.artifact.clone(),
            ..*self
        }
    }
}

impl<File> State<File> {
    fn due(id: StateId, file: File) -> Self {
        Self {
            id,
            file: Arc::new(file),
            upload: Upload::Due,
            is_final: false,
            artifact: None,
            is_common: false,
        }
    }

    fn has_file_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.file, &other.file)
    }
}

/// Keeps the states of the two newest rounds, and older states that are due for an upload. The
/// oldest comes first.
#[derive(Default)]
pub struct Queue<File> {
    states: Vec<State<File>>,
    /// It is dropped when the script begins another loop.
    final_state: Option<State<File>>,
    /// The script has ended, and its process waits only for the final state.
    is_final_awaited: bool,
}

impl<File> Queue<File> {
    pub fn add(&mut self, id: StateId, file: File) {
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
        self.states.push(State { is_common, ..State::due(id, file) });
        self.final_state = None;
        self.is_final_awaited = false;
    }

    pub fn add_final(&mut self, id: StateId, file: File) {
        self.final_state = Some(State { is_final: true, ..State::due(id, file) });
    }

    /// Lets the final state follow a later round, without another upload of its bytes.
    pub fn move_final(&mut self, id: StateId) {
        if let Some(state) = &mut self.final_state {
            state.id = id;
            state.upload = Upload::Due;
        }
    }

    /// Returns the final state, and gives it the link.
    pub fn await_final(&mut self) -> Option<&State<File>> {
        self.is_final_awaited = true;
        self.final_state.as_ref()
    }

    pub fn find(&self, id: &StateId) -> Option<&State<File>> {
        self.states.iter().find(|state| state.id == *id)
    }

    pub fn newest(&self, shard: u32) -> Option<&State<File>> {
        self.states.iter().rfind(|state| state.id.shard == shard)
    }

    pub fn next_upload(&self) -> Option<&State<File>> {
        let mut by_priority = self.final_state.iter().chain(&self.states);
        by_priority.find(|state| state.upload == Upload::Due)
    }

    /// Whether the upload of this state should go on.
    pub fn is_wanted(&self, uploading: &State<File>) -> bool {
        let due_final = self.final_state.as_ref().filter(|state| state.upload == Upload::Due);
        if uploading.is_final {
            return due_final.is_some_and(|state| state.has_file_of(uploading));
        }
        !(self.is_final_awaited && due_final.is_some())
    }

    pub fn has_unstored(&self) -> bool {
        self.states.iter().any(|state| matches!(state.upload, Upload::Due | Upload::Ended(Err(_))))
    }

    pub fn end_upload(&mut self, ended: &State<File>, result: Result<String, ControlPlaneError>) {
        let mut all = self.states.iter_mut().chain(&mut self.final_state);
        let Some(state) = all.find(|state| state.has_file_of(ended)) else { return };
        state.artifact = result.clone().ok();
        // A final state that has moved during its upload stays due.
        if state.id == ended.id {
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
        queue.add(id(1, 1), ());
        (1..=20).for_each(|round| queue.add(id(0, round), ()));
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
        queue.add(id(0, 3), ());
        let withdrawn = queue.next_upload().cloned().expect("it is due");
        queue.add(id(0, 3), ());
        queue.end_upload(&withdrawn, Ok("7".to_owned()));
        assert_eq!(queue.newest(0).map(|state| &state.upload), Some(&Upload::Due));
    }

    fn begin_upload(queue: &Queue<()>) -> State<()> {
        queue.next_upload().cloned().expect("it is due")
    }

    #[test]
    fn a_final_state_interrupts_another_upload_only_when_its_script_has_ended() {
        let mut queue = Queue::default();
        queue.add(id(0, 3), ());
        let older = begin_upload(&queue);
        queue.add_final(id(0, 4), ());
        assert!(queue.is_wanted(&older));
        queue.await_final();
        assert!(!queue.is_wanted(&older));
        let last = begin_upload(&queue);
        assert!(last.is_final && queue.is_wanted(&last));
        queue.end_upload(&last, Ok("7".to_owned()));
        assert!(queue.is_wanted(&older));
    }

    #[test]
    fn another_loop_ends_the_upload_of_a_final_state_and_no_restart_gets_one() {
        let mut queue = Queue::default();
        queue.add_final(id(0, 4), ());
        assert!(queue.find(&id(0, 4)).is_none());
        let outdated = begin_upload(&queue);
        queue.add(id(0, 4), ());
        assert!(!queue.is_wanted(&outdated));
        assert!(!begin_upload(&queue).is_final);
    }

    #[test]
    fn a_final_state_that_moves_is_named_again_but_uploaded_once() {
        let mut queue = Queue::default();
        queue.add_final(id(0, 4), ());
        let first = begin_upload(&queue);
        queue.move_final(id(0, 5));
        assert!(queue.is_wanted(&first));
        queue.end_upload(&first, Ok("7".to_owned()));
        for next_round in [5, 6] {
            let again = begin_upload(&queue);
            assert_eq!((again.id.next_round, again.artifact.as_deref()), (next_round, Some("7")));
            queue.end_upload(&again, Ok("7".to_owned()));
            assert!(queue.next_upload().is_none());
            queue.move_final(id(0, 6));
        }
    }
}
