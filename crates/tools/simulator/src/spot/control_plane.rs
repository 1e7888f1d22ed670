//! The state machine and the controllers, with a log that commits at once.

use raftgrid_controllers::{Action, Config, Control, Input};
use raftgrid_proto::limits::ROUNDS_MAX;
use raftgrid_proto::v1::{
    BeginArtifact, Command, Command_oneof_kind as Kind, CommandReply, CommitArtifact, CommitModel,
    ConfirmModel, JobRow, Outcome, Receipt, SubmitJob,
};
use raftgrid_state_machine::{MemRows, Table, UPDATE_KIND, apply, command, encode_batch, views};

use super::costs::Costs;
use crate::digest::sha256;

pub(super) const JOB: &str = "spot";
pub(super) const IN_MEMORY: &str = "rows in memory can be read";
/// The cluster time at which the trace begins.
const EPOCH_MS: u64 = 1_700_000_000_000;
const UPLOAD_EXPIRY_MS: u64 = 60_000;

pub(super) struct ControlPlane {
    pub(super) rows: MemRows,
    pub(super) now_ms: u64,
    /// For the next step of the controllers.
    pub(super) inputs: Vec<Input>,
    /// Rises whenever a machine or a trainer may have got new work.
    pub(super) work_revision: u64,
    /// When the controllers must run next.
    pub(super) wake_ms: u64,
    control: Control,
    index: u64,
}

impl ControlPlane {
    /// Submits a job with the defaults of `gridctl train`.
    pub(super) fn new(Costs { shards, is_elastic, .. }: Costs) -> Self {
        let rows = MemRows::default();
        let mut control = Control::new(Config::lan(), 0);
        control.load(&rows).expect(IN_MEMORY);
        while control.load_more(&rows).expect(IN_MEMORY) {}
        let mut plane = Self {
            rows,
            now_ms: 0,
            inputs: Vec::new(),
            work_revision: 0,
            wake_ms: 0,
            control,
            index: 0,
        };
        let mut submit = SubmitJob::default();
        let spec = submit.mut_spec();
        spec.name = JOB.to_owned();
        spec.field_type = raftgrid_proto::task_types::TRAIN.to_owned();
        spec.task_data = crate::train_scenario::task_data(0);
        let train = spec.mut_train();
        train.shards = shards;
        train.trainers = shards;
        train.elastic = is_elastic;
        train.rounds = ROUNDS_MAX;
        train.verify = 0.01;
        train.verifies_when_idle = true;
        plane.propose(Kind::submit_job(submit));
        plane
    }

    pub(super) fn job(&self) -> JobRow {
        views::job_row(&self.rows, JOB).expect(IN_MEMORY).expect("the job was submitted")
    }

    /// Panics if the command is one that no real worker sends.
    pub(super) fn propose(&mut self, kind: Kind) -> CommandReply {
        let reply = self.commit(vec![command(kind)]).remove(0);
        let is_wrong =
            matches!(reply.outcome, Outcome::INVALID | Outcome::PRECONDITION | Outcome::NOT_FOUND);
        assert!(!is_wrong, "{}", reply.message);
        reply
    }

    fn commit(&mut self, commands: Vec<Command>) -> Vec<CommandReply> {
        self.index += 1;
        let entry = encode_batch(EPOCH_MS + self.now_ms, commands);
        let applied = apply(&self.rows, self.index, &[entry]).expect(IN_MEMORY);
        self.rows.write(&applied.changes);
        for change in &applied.feed {
            self.control.fold(change).expect(IN_MEMORY);
            self.work_revision += u64::from(matches!(change.table, Table::Task | Table::Round));
        }
        self.wake_ms = self.now_ms + 1;
        applied.replies.into_iter().next().unwrap_or_default()
    }

    /// Runs the controllers, and commits their commands. Returns a round that they want summed.
    pub(super) fn step(&mut self) -> Option<u64> {
        let mut sealed = None;
        self.wake_ms = u64::MAX;
        for action in self.control.step(self.now_ms, std::mem::take(&mut self.inputs)) {
            match action {
                Action::Propose { tag, commands } => {
                    let replies = Some(self.commit(commands));
                    self.inputs.push(Input::Proposed { tag, replies });
                }
                Action::Aggregate { round, .. } => sealed = Some(round),
                Action::WakeAt(at_ms) => self.wake_ms = self.wake_ms.min(at_ms),
                // The others concern files, or questions that no machine here has.
                _ => {}
            }
        }
        sealed
    }

    /// Begins an artifact without bytes. Returns the command that commits it.
    pub(super) fn upload(&mut self, kind: &str) -> CommitArtifact {
        let digest = sha256(&self.index.to_le_bytes()).to_vec();
        let begin = BeginArtifact {
            kind: kind.to_owned(),
            total_bytes: 1,
            digest: digest.clone(),
            placement: vec![1],
            job_id: JOB.to_owned(),
            expires_ms: EPOCH_MS + self.now_ms + UPLOAD_EXPIRY_MS,
            ..BeginArtifact::default()
        };
        let artifact_id = self.propose(Kind::begin_artifact(begin)).number;
        let receipts = vec![Receipt { node_id: 1, digest, ..Receipt::default() }].into();
        CommitArtifact { artifact_id, receipts, ..CommitArtifact::default() }
    }

    /// Returns the command for the first model, without its trainer.
    pub(super) fn first_model(&mut self) -> CommitModel {
        let model = self.upload("model");
        CommitModel {
            job_id: JOB.to_owned(),
            model_artifact: model.artifact_id,
            model_digest: model.receipts[0].digest.clone(),
            model_receipts: model.receipts,
            ..CommitModel::default()
        }
    }

    /// Begins a model or state without files, and returns its id.
    fn begin_derived(&mut self, kind: &str) -> u64 {
        let begin = BeginArtifact {
            kind: kind.to_owned(),
            total_bytes: 1,
            derived: true,
            job_id: JOB.to_owned(),
            expires_ms: EPOCH_MS + self.now_ms + UPLOAD_EXPIRY_MS,
            ..BeginArtifact::default()
        };
        self.propose(Kind::begin_artifact(begin)).number
    }

    /// Returns the command for the model after a sealed round.
    pub(super) fn next_model(&mut self, round: u64) -> CommitModel {
        let job = views::job_row(&self.rows, JOB).expect(IN_MEMORY).unwrap_or_default();
        let model_artifact = job.get_job().model_artifact.parse().unwrap_or(0);
        let model = views::artifact_row(&self.rows, model_artifact).expect(IN_MEMORY);
        let known = model.map(|model| model.digest).filter(|digest| !digest.is_empty());
        let digest = known.unwrap_or_else(|| sha256(&round.to_le_bytes()).to_vec());
        self.propose(Kind::confirm_model(ConfirmModel {
            job_id: JOB.to_owned(),
            model_artifact,
            sha256: digest.clone(),
            blake3: digest.clone(),
            ..ConfirmModel::default()
        }));
        let inputs_hash = views::expected_inputs_hash(&self.rows, JOB, round).expect(IN_MEMORY);
        CommitModel {
            job_id: JOB.to_owned(),
            version: round + 1,
            inputs_hash: inputs_hash.unwrap_or_default().to_vec(),
            update_parts: vec![self.upload(UPDATE_KIND)].into(),
            update_digest: digest,
            model_artifact: self.begin_derived("model"),
            optimizer_state_artifact: self.begin_derived("state"),
            ..CommitModel::default()
        }
    }
}
