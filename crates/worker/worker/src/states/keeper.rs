//! Holds and uploads the states of one attempt.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use raftgrid_proto::limits::{CHUNK_BYTES_MAX, SMALL_STATE_BYTES_MAX, STATE_CHUNK_PAUSE_MS};
use raftgrid_proto::v1::{
    AwaitStateRequest, CommitStateRequest, GetStateRequest, HoldPurpose, Holder, StateChunk,
    StateId,
};
use raftgrid_trees::{Link, Priority, RunningSync, TransferError, Transfers, Writer};
use slog::{Logger, warn};

use super::file::StateFile;
use super::queue::{self, Queue, Upload};
use super::tree;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::limits::{SLICE_QUIET_MS, STATE_LINGER_MS, STATE_POLL_MS};
use crate::random::random_token;
use crate::table::TaskContext;

const POLL: Duration = Duration::from_millis(STATE_POLL_MS);

type State = queue::State<StateFile>;

#[derive(Default)]
struct Shared {
    queue: Queue<StateFile>,
    /// Uploads slow down during the sync of this round.
    syncing_round: Option<u64>,
    /// Tells the worker's other uploads of that sync.
    running_sync: Option<RunningSync>,
    /// Other workers may fetch sums from this one after its own sync has ended.
    serves_slices_until: Option<Instant>,
    is_dismissed: bool,
}

impl Shared {
    /// Returns until when an upload leaves the link to the sync. That is never after `deadline`.
    fn yields_until(&self, deadline: Instant) -> Option<Instant> {
        let until = self.syncing_round.map(|_| deadline).or(self.serves_slices_until);
        until.map(|until| until.min(deadline))
    }
}

pub struct Keeper {
    /// Lets other workers read the states at the slice port.
    pub token: String,
    pub(super) task: Arc<TaskContext>,
    control_plane: Arc<dyn ControlPlane>,
    transfers: Arc<Transfers>,
    logger: Logger,
    shared: Mutex<Shared>,
    changed: Condvar,
}

impl Keeper {
    pub(super) fn new(
        task: Arc<TaskContext>,
        control_plane: Arc<dyn ControlPlane>,
        transfers: Arc<Transfers>,
        logger: Logger,
    ) -> Self {
        let token = random_token();
        Self {
            token,
            task,
            control_plane,
            transfers,
            logger,
            shared: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Takes the newest state of a shard.
    pub fn keep(&self, id: StateId, file: StateFile) {
        self.shared.lock().queue.add(StateId { epoch: self.task.epoch, ..id }, file);
        self.changed.notify_all();
    }

    /// Takes the state behind the script's loop. An empty file stands for the last such state.
    pub fn keep_final(&self, id: StateId, file: StateFile) {
        let mut shared = self.shared.lock();
        if file.total_bytes() == 0 {
            shared.queue.move_final(id);
        } else {
            shared.queue.add_final(id, file);
        }
        self.changed.notify_all();
    }

    /// Slows the uploads, because the gradients of this round need the link.
    pub fn begin_sync(&self, round: u64) {
        let mut shared = self.shared.lock();
        shared.syncing_round = Some(round);
        shared.running_sync = Some(self.transfers.begin_sync());
    }

    /// Lets the uploads have the link, because the trainer computes again.
    pub fn end_sync(&self) {
        let mut shared = self.shared.lock();
        shared.syncing_round = None;
        shared.running_sync = None;
        self.changed.notify_all();
    }

    /// Call it when the attempt serves a slice.
    pub(super) fn note_slice(&self) {
        let quiet = Duration::from_millis(SLICE_QUIET_MS);
        self.shared.lock().serves_slices_until = Some(Instant::now() + quiet);
    }

    /// Ends the sync if the trainer needs no new model for a step of this round.
    pub fn note_step(&self, round: u64) {
        if self.shared.lock().syncing_round == Some(round) {
            self.end_sync();
        }
    }

    /// Returns the artifact of the shard's newest or final state, or `None` if it isn't stored in
    /// time. Fails if its upload has failed, or if there is no such state.
    pub fn await_upload(
        &self,
        request: &AwaitStateRequest,
        timeout: Duration,
    ) -> Result<Option<String>, ControlPlaneError> {
        self.shared.lock().serves_slices_until = None;
        self.end_sync();
        let deadline = Instant::now() + timeout;
        let shard = request.shard;
        let missing = || ControlPlaneError::NotFound(format!("a state of shard {shard}"));
        let mut shared = self.shared.lock();
        loop {
            let queue = &mut shared.queue;
            let state = if request.is_final { queue.await_final() } else { queue.newest(shard) };
            if let Upload::Ended(result) = &state.ok_or_else(missing)?.upload {
                return result.clone().map(Some);
            }
            if self.changed.wait_until(&mut shared, deadline).timed_out() {
                return Ok(None);
            }
        }
    }

    /// Returns a part of a state, or an empty chunk if it doesn't have that state.
    pub fn read(&self, request: &GetStateRequest) -> io::Result<StateChunk> {
        let id = request.get_id();
        let shared = self.shared.lock();
        let Some(file) = shared.queue.find(id).map(|state| state.file.clone()) else {
            let newest = shared.queue.newest(id.shard);
            let is_next = newest.is_none_or(|state| state.id.next_round < id.next_round);
            let is_expected = is_next && !self.task.is_fenced();
            return Ok(StateChunk { is_expected, ..StateChunk::default() });
        };
        drop(shared);
        let mut chunk = StateChunk { total_bytes: file.total_bytes(), ..StateChunk::default() };
        chunk.blake3.clone_from(&file.blake3);
        file.reader(request.offset).take(CHUNK_BYTES_MAX as u64).read_to_end(&mut chunk.data)?;
        Ok(chunk)
    }

    /// Uploads states while the attempt runs. Returns when no other trainer needs them.
    pub(super) fn run(&self) {
        while !self.task.is_fenced() {
            let Some(state) = self.next_upload() else { continue };
            let result = self.store(&state);
            if let Err(error) = &result {
                if !self.is_wanted(&state) || self.task.is_fenced() {
                    continue;
                }
                warn!(self.logger, "the state of a shard isn't stored";
                    "task" => &self.task.task_id, "shard" => state.id.shard, "error" => %error);
            }
            if self.task.is_fenced() {
                // The ledger takes no state from an attempt that has ended.
                break;
            }
            self.shared.lock().queue.end_upload(&state, result);
            self.changed.notify_all();
        }
        self.end_sync();
        let mut shared = self.shared.lock();
        let has_crashed = self.task.stop_reason().is_none();
        if has_crashed && shared.queue.has_unstored() {
            let linger = Duration::from_millis(STATE_LINGER_MS);
            self.changed.wait_while_for(&mut shared, |it| !it.is_dismissed, linger);
        }
    }

    /// Says that no other trainer needs its states once its attempt has ended.
    pub fn dismiss(&self) {
        self.shared.lock().is_dismissed = true;
        self.changed.notify_all();
    }

    /// Returns `None` after a short wait if none is due.
    fn next_upload(&self) -> Option<State> {
        let mut shared = self.shared.lock();
        self.changed.wait_while_for(&mut shared, |it| it.queue.next_upload().is_none(), POLL);
        shared.queue.next_upload().cloned()
    }

    /// Uploads a state, and adds it to the gradient that it follows. Returns its artifact.
    fn store(&self, state: &State) -> Result<String, ControlPlaneError> {
        let task = &self.task;
        let id = &state.id;
        let artifact = match &state.artifact {
            Some(artifact) => artifact.clone(),
            None => self.retry(|| self.upload(state))?,
        };
        if id.digest.is_empty() {
            return Ok(artifact);
        }
        let request = CommitStateRequest {
            job_id: task.job_id.clone(),
            task_id: task.task_id.clone(),
            lease_epoch: task.epoch,
            id: Some(id.clone()).into(),
            artifact: artifact.clone(),
            is_final: state.is_final,
            ..CommitStateRequest::default()
        };
        self.retry(|| self.control_plane.commit_state(&request))?;
        Ok(artifact)
    }

    fn upload(&self, state: &State) -> Result<String, ControlPlaneError> {
        self.yield_to_sync();
        // A pause before each call would delay a small state for much longer than it uses the link.
        let is_large = state.file.total_bytes() > SMALL_STATE_BYTES_MAX;
        let pace = |_bytes| {
            if is_large {
                self.yield_to_sync();
            }
            let goes_on = self.is_wanted(state) && !self.task.is_fenced();
            if goes_on { Ok(()) } else { Err(TransferError::Cancelled) }
        };
        let store = self.control_plane.store();
        let priority = if is_large { Priority::States } else { Priority::SmallState };
        let link = Link { transfers: &self.transfers, store, priority, pace: &pace };
        let holder = Holder {
            task_id: self.task.task_id.clone(),
            lease_epoch: self.task.epoch,
            purpose: HoldPurpose::HOLD_STATES,
            ..Holder::default()
        };
        Ok(tree::store(&Writer { link, holder, is_private: false }, &state.file)?)
    }

    fn is_wanted(&self, state: &State) -> bool {
        self.shared.lock().queue.is_wanted(state)
    }

    fn yield_to_sync(&self) {
        let deadline = Instant::now() + Duration::from_millis(STATE_CHUNK_PAUSE_MS);
        let must_wait = |until: &Instant| Instant::now() < *until && !self.task.is_fenced();
        let mut shared = self.shared.lock();
        while let Some(until) = shared.yields_until(deadline).filter(must_wait) {
            self.changed.wait_until(&mut shared, until);
        }
    }

    fn retry<T>(
        &self,
        attempt: impl Fn() -> Result<T, ControlPlaneError>,
    ) -> Result<T, ControlPlaneError> {
        loop {
            match attempt() {
                Err(error) if error.retryable() && !self.task.is_fenced() => {
                    std::thread::sleep(POLL)
                }
                result => return result,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upload_yields_during_the_own_sync_and_while_others_fetch_slices() {
        let now = Instant::now();
        let [soon, deadline, later] = [1, 2, 3].map(|seconds| now + Duration::from_secs(seconds));
        let yields_until = |syncing_round, serves_slices_until| {
            Shared { syncing_round, serves_slices_until, ..Shared::default() }
                .yields_until(deadline)
        };
        assert_eq!(yields_until(None, None), None);
        assert_eq!(yields_until(Some(3), Some(soon)), Some(deadline));
        assert_eq!(yields_until(None, Some(soon)), Some(soon));
        assert_eq!(yields_until(None, Some(later)), Some(deadline));
    }
}
