//! What a simulated trainer does after the last round: it loads the final model, and makes its
//! output and its result from it.

use raftgrid_proto::exit_code;
use raftgrid_proto::outputs::artifact_of;
use raftgrid_proto::v1::{NextShardsResponse, ShardStep};
use raftgrid_replica::ports::{ArtifactMeta, Purpose};
use raftgrid_worker::executor::Exit;

use super::{Stage, Trainer};
use crate::calls::Request;
use crate::digest::sha256;
use crate::train_scenario::{OUTPUT, output_of};

/// Share of the trainers that are killed while they write their output, per mille. Their worker
/// stores the torn file.
const TORN_SHARE: u64 = 300;

impl Trainer {
    /// Handles the answer that says that there are no more steps.
    pub(super) fn end_training(&mut self, answer: &NextShardsResponse) {
        if self.scenario.pins_shards {
            self.exit = Some(Exit { code: exit_code::CANCELLED, ..Exit::default() });
        } else if ["JOB_STORING", "JOB_COMPLETED"].contains(&&*answer.phase) {
            self.end_script(answer.model_version);
        } else {
            self.exit = Some(Exit::default());
        }
    }

    /// Whether the script of a pinned shard ends where this step would begin.
    pub(super) fn is_behind_loop(&self, step: &ShardStep) -> bool {
        self.scenario.pins_shards && (self.has_job_ended || step.round >= self.scenario.rounds)
    }

    /// `version` is that of the final model.
    pub(super) fn end_script(&mut self, version: u64) {
        if self.scenario.has_output {
            let is_torn = self.rng.chance(TORN_SHARE);
            self.stage = Stage::Output { version, is_torn };
        } else {
            self.exit = Some(Exit::default());
        }
    }

    pub(super) fn output_request(&mut self, version: u64, is_torn: bool) -> Request {
        if !self.has_model(version) {
            return self.model_request(version);
        }
        let mut bytes = self.output().into_bytes();
        if is_torn {
            bytes.truncate(bytes.len() / 2);
        }
        let meta = ArtifactMeta {
            name: artifact_of(&self.lease.task_id, OUTPUT),
            kind: "output".to_owned(),
            versioned: true,
            keep: 1,
            ..ArtifactMeta::default()
        };
        Request::Upload(Box::new((Purpose::Artifact(meta), bytes)))
    }

    pub(super) fn output_stored(&mut self, artifact_id: u64, is_torn: bool) {
        if is_torn {
            return self.fail();
        }
        let output_artifacts = vec![artifact_id.to_string()];
        self.exit = Some(Exit { result_data: self.output(), output_artifacts, ..Exit::default() });
    }

    fn output(&self) -> String {
        let (_, model) = self.model.as_ref().expect("it has loaded the final model");
        output_of(&sha256(model))
    }
}
