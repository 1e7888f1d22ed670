//! The worker's keeper of a trainer's states, with the real queue. It uploads them between steps.

use raftgrid_proto::v1::{FailureReason, GradientDescription, HoldPurpose, Holder, StateId};
use raftgrid_replica::ports::{GradientMeta, Purpose};
use raftgrid_trees::TransferError;
use raftgrid_worker::states::{Queue, State};

use super::state_tree::{Progress, TreeUpload};
use super::{Stage, Trainer};
use crate::calls::{Request, Response};
use crate::check::Checks;
use crate::gradient_push::Push;

/// An upload gets its turn before this share of the trainer's calls, per mille.
const LATE_UPLOAD_SHARE: u64 = 100;

#[derive(Default)]
pub(super) struct Keeper {
    states: Queue<u64>,
    transfers: raftgrid_trees::core::queue::Queue,
    /// Its upload has begun, so no newer state takes its place.
    uploading: Option<State<u64>>,
    /// It is set while the chunks of that state travel.
    tree: Option<TreeUpload>,
}

impl Trainer {
    /// Holds the state after a gradient that counts.
    pub(super) fn hold_state(&mut self, push: &Push) {
        if push.replayed_rounds == 0 {
            return;
        }
        let id = StateId {
            shard: push.shard,
            next_round: push.round + 1,
            digest: push.digest.to_vec(),
            epoch: self.lease.epoch,
            ..StateId::default()
        };
        let value = self.state_after_step(push.shard);
        let Keeper { states, uploading, .. } = &mut self.keeper;
        states.add(id, value);
        *uploading = uploading.take().or_else(|| states.next_upload().cloned());
    }

    pub(super) fn maybe_upload_held_state(&mut self) {
        let is_between_steps = matches!(self.stage, Stage::Fetch);
        if is_between_steps && self.keeper.uploading.is_some() && self.rng.chance(LATE_UPLOAD_SHARE)
        {
            self.stage = Stage::AddState;
        }
    }

    /// Stores the state as a tree, and then commits it.
    pub(super) fn add_state_request(&mut self, now_ms: u64) -> Request {
        let Keeper { transfers, uploading, tree, .. } = &mut self.keeper;
        let state = uploading.as_ref().expect("this stage needs a state");
        let Some(artifact) = state.artifact.clone() else {
            let holder = Holder {
                task_id: self.lease.task_id.clone(),
                lease_epoch: self.lease.epoch,
                purpose: HoldPurpose::HOLD_STATES,
                ..Holder::default()
            };
            let tree = tree.get_or_insert_with(|| TreeUpload::new(holder, *state.file));
            return tree.request(transfers, now_ms);
        };
        let meta = GradientMeta {
            job_id: self.scenario.name.clone(),
            round: state.id.next_round - 1,
            shard: state.id.shard,
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            description: GradientDescription {
                shard_state_artifact: artifact,
                ..GradientDescription::default()
            },
            offered_digest: state.id.digest.as_slice().try_into().ok(),
            ..GradientMeta::default()
        };
        Request::Upload(Box::new((Purpose::Gradient(Box::new(meta)), Vec::new())))
    }

    /// Handles the answer to `add_state_request`, or `None` if there was none in time.
    pub(super) fn add_state_answered(
        &mut self,
        now_ms: u64,
        response: Option<&Response>,
        checks: &mut Checks,
    ) {
        let Keeper { transfers, tree, .. } = &mut self.keeper;
        match (tree.as_mut().map(|tree| tree.advance(transfers, now_ms, response)), response) {
            (Some(Progress::Continues), _) => {}
            (Some(Progress::Pauses), _) => self.stage = Stage::Fetch,
            (Some(Progress::Stored(chunk)), _) => checks.training.new_chunks.push(chunk),
            (Some(Progress::Ended(result)), _) => self.tree_ended(result, checks),
            (None, Some(Response::Upload(Ok(ack))))
                if ack.failure == FailureReason::REASON_STALE_LEASE =>
            {
                self.fail();
            }
            (None, Some(Response::Upload(Ok(_)))) => self.state_committed(),
            (None, _) => self.failed(now_ms, response.and_then(Response::error), checks),
        }
    }

    /// Retries the same errors as the worker, but lets the trainer go on first.
    fn tree_ended(&mut self, result: Result<u64, TransferError>, checks: &mut Checks) {
        self.keeper.tree = None;
        match result {
            Ok(tree) => {
                checks.training.new_trees += 1;
                self.keeper
                    .uploading
                    .iter_mut()
                    .for_each(|it| it.artifact = Some(tree.to_string()));
            }
            Err(
                TransferError::Unavailable(_) | TransferError::Full(_) | TransferError::NotFound(_),
            ) => self.stage = Stage::Fetch,
            Err(TransferError::StaleLease(_)) => self.fail(),
            Err(_) if self.lease.epoch < checks.training.restored_position => self.fail(),
            Err(error) => {
                let task = &self.lease.task_id;
                checks.add_violation(format!("a valid state of {task} was refused: {error}"));
                self.fail();
            }
        }
    }

    fn state_committed(&mut self) {
        let Keeper { states, uploading, .. } = &mut self.keeper;
        if let Some(state) = uploading.take() {
            states.end_upload(&state, Ok(state.artifact.clone().unwrap_or_default()));
        }
        *uploading = states.next_upload().cloned();
        self.stage = Stage::Fetch;
    }
}
