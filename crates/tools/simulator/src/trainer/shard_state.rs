//! How a simulated trainer gets and stores the state of a shard. Unlike the SDK, it forgets the
//! state after each step. So it restores the state for each step, as after a takeover. Only a shard
//! that has returned to an elastic job must remember it.

use raftgrid_proto::v1::ShardStep;
use raftgrid_replica::ports::{ArtifactMeta, Purpose};

use super::state_tree::UNCHANGED;
use super::{Stage, Trainer};
use crate::calls::Request;
use crate::gradient_push::Push;

/// A trainer stores the state after this share of its steps, per mille. It replays the others.
const STORED_SHARE: u64 = 500;

/// The state of a shard, on its way to the trainer's next step.
#[derive(Clone, Copy, Default)]
pub(super) struct ShardState {
    pub(super) value: u64,
    is_downloaded: bool,
    /// How many steps it has replayed.
    replayed: usize,
}

impl Trainer {
    /// Replays what it can. Returns the call for the next input that it lacks for this step.
    pub(super) fn missing_input(&mut self, step: &ShardStep) -> Option<Request> {
        if let Some(value) = self.returned_states.get(&step.round) {
            self.shard_state.value = *value;
            return (!self.has_model(step.round)).then(|| self.model_request(step.round));
        }
        let step = step.donor.as_ref().unwrap_or(step);
        if !step.shard_state_artifact.is_empty() && !self.shard_state.is_downloaded {
            return Some(Request::Download(step.shard_state_artifact.clone()));
        }
        for old in step.replay.iter().skip(self.shard_state.replayed) {
            if !self.has_model(old.round) {
                return Some(self.model_request(old.round));
            }
            self.shard_state.value = self.state_after_step(step.shard);
            self.shard_state.replayed += 1;
        }
        (!self.has_model(step.round)).then(|| self.model_request(step.round))
    }

    pub(super) fn receive_state(&mut self, bytes: &[u8]) {
        let bytes = bytes.strip_prefix(UNCHANGED).unwrap_or(bytes);
        let bytes = bytes.try_into().expect("a state has eight bytes");
        self.shard_state.value = u64::from_le_bytes(bytes);
        self.shard_state.is_downloaded = true;
    }

    /// Decides whether the state after a step is stored before the push.
    pub(super) fn stage_of(&mut self, mut push: Box<Push>) -> Stage {
        let has_returned = self.steps.front().is_some_and(ShardStep::has_donor);
        if has_returned || !self.returned_states.is_empty() {
            self.returned_states.insert(push.round + 1, self.state_after_step(push.shard));
        }
        let Some(step) =
            self.steps.front().filter(|_| self.scenario.has_states && !self.verifies())
        else {
            return Stage::Push(push);
        };
        if self.rng.chance(STORED_SHARE) {
            return Stage::StoreState(push);
        }
        push.state_artifact.clone_from(&step.shard_state_artifact);
        push.replayed_rounds = step.replay.len() as u32 + 1;
        Stage::Push(push)
    }

    /// Uploads the state as one file, as the SDK does with a small one.
    pub(super) fn store_state_request(&self, push: &Push) -> Request {
        let meta = ArtifactMeta {
            job_id: push.job.clone(),
            kind: "shard-state".to_owned(),
            ..ArtifactMeta::default()
        };
        let bytes = self.state_after_step(push.shard).to_le_bytes().to_vec();
        Request::Upload(Box::new((Purpose::Artifact(meta), bytes)))
    }

    pub(super) fn state_after_step(&self, shard: u32) -> u64 {
        self.scenario.next_state(self.shard_state.value, shard, self.attempt)
    }
}
