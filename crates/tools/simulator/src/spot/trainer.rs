//! A trainer and the uploads of its worker. Its steps only take time.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::limits::REPLAYED_ROUNDS_MAX;
use raftgrid_proto::shard_states::SHARD_STATE_KIND;
use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, CommitGradient, CommitModel, NextShardsResponse, Outcome, Phase,
    ReportResult, ShardStep, Start, TaskRow, TaskStatus, TrainerReady,
};
use raftgrid_replica::{Attempt, next_steps};
use raftgrid_state_machine::views;

use super::control_plane::{ControlPlane, IN_MEMORY, JOB};
use super::costs::{Costs, UPDATES_PER_STEP};
use crate::digest::sha256;

enum Stage {
    Starting,
    /// It has found no step at this revision of the control plane.
    Idle(u64),
    /// It downloads a state, or replays. So many replays follow.
    Restoring(Box<ShardStep>, usize),
    Computing(Box<ShardStep>),
}

/// The upload of the state after a round.
struct Upload {
    round: u64,
    /// Of the shard's newest state, which is uploaded next.
    newest_round: u64,
    due_ms: u64,
}

pub(super) struct Trainer {
    pub(super) task_id: String,
    pub(super) epoch: u64,
    pub(super) has_ended: bool,
    costs: Costs,
    stage: Stage,
    /// When the stage ends.
    due_ms: u64,
    repeated_ms: u64,
    /// By shard.
    uploads: BTreeMap<u32, Upload>,
}

impl Trainer {
    pub(super) fn start(plane: &mut ControlPlane, row: &TaskRow, costs: Costs) -> Self {
        let task_id = row.get_task().task_id.clone();
        let epoch = row.open_epoch;
        plane.propose(Kind::start(Start { task_id: task_id.clone(), epoch, ..Start::default() }));
        let due_ms = plane.now_ms + costs.start_ms + costs.model_ms();
        Self {
            task_id,
            epoch,
            costs,
            has_ended: false,
            stage: Stage::Starting,
            due_ms,
            repeated_ms: 0,
            uploads: BTreeMap::new(),
        }
    }

    pub(super) fn due_ms(&self) -> u64 {
        self.uploads.values().map(|upload| upload.due_ms).fold(self.due_ms, u64::min)
    }

    /// Does what is due. `live` has the lease epochs of all running trainers.
    pub(super) fn advance(&mut self, plane: &mut ControlPlane, live: &BTreeSet<u64>) {
        self.end_uploads(plane);
        let has_news = matches!(self.stage, Stage::Idle(seen) if seen != plane.work_revision);
        if plane.now_ms < self.due_ms && !has_news {
            return;
        }
        match std::mem::replace(&mut self.stage, Stage::Idle(plane.work_revision)) {
            Stage::Starting => self.join(plane),
            Stage::Computing(step) => self.push(plane, &step),
            Stage::Restoring(step, replays) if self.is_assigned(plane, &step) => {
                return self.replay_or_compute(plane.now_ms, step, replays);
            }
            Stage::Restoring(..) | Stage::Idle(_) => {}
        }
        self.due_ms = u64::MAX;
        if self.has_ended {
            return;
        }
        let answer = self.ask(plane);
        if answer.must_restart {
            self.end(plane);
        } else if let Some(step) = answer.steps.into_iter().next() {
            self.begin(plane.now_ms, Box::new(step), live);
        }
    }

    fn join(&self, plane: &mut ControlPlane) {
        let task_id = self.task_id.clone();
        let epoch = self.epoch;
        if !plane.job().get_job().has_model {
            let mut model = CommitModel { task_id: task_id.clone(), epoch, ..plane.first_model() };
            model.pins_shards = self.costs.is_elastic;
            model.mut_optimizer().algorithm = "fedavg".to_owned();
            model.mut_optimizer().learning_rate = 1.0;
            plane.propose(Kind::commit_model(model));
        }
        plane.propose(Kind::trainer_ready(TrainerReady { task_id, epoch, ..Default::default() }));
    }

    fn end(&mut self, plane: &mut ControlPlane) {
        self.has_ended = true;
        plane.propose(Kind::report_result(ReportResult {
            task_id: self.task_id.clone(),
            epoch: self.epoch,
            final_status: TaskStatus::COMPLETED,
            ..ReportResult::default()
        }));
    }

    /// Its worker learns that with the next heartbeat.
    pub(super) fn end_if_stopped(&mut self, plane: &mut ControlPlane) {
        let row = views::task_row(&plane.rows, &self.task_id).expect(IN_MEMORY);
        if row.is_some_and(|row| row.get_task().phase == Phase::PHASE_STOPPING) {
            self.end(plane);
        }
    }

    fn ask(&self, plane: &ControlPlane) -> NextShardsResponse {
        let task = views::task_row(&plane.rows, &self.task_id).expect(IN_MEMORY);
        let attempt = Attempt { epoch: self.epoch, distrusts_state: false };
        let response = next_steps(&plane.rows, &task.unwrap_or_default(), &plane.job(), attempt);
        response.expect(IN_MEMORY)
    }

    fn is_assigned(&self, plane: &ControlPlane, step: &ShardStep) -> bool {
        self.ask(plane).steps.iter().any(|it| it.round == step.round && it.shard == step.shard)
    }

    fn begin(&mut self, now_ms: u64, step: Box<ShardStep>, live: &BTreeSet<u64>) {
        if !(step.has_moved || is_verification(&step)) || step.round == 0 {
            return self.replay_or_compute(now_ms, step, 0);
        }
        let source = step.donor.as_ref().unwrap_or(&step);
        let is_held = live.contains(&source.get_held_state().epoch);
        let replays = if is_held { 0 } else { source.replay.len() };
        // A shard that returns also needs its own last state.
        let states = 1 + u64::from(step.has_donor() && !step.shard_state_artifact.is_empty());
        self.restore(
            now_ms,
            states * self.costs.state_download_ms(),
            Stage::Restoring(step, replays),
        );
    }

    fn replay_or_compute(&mut self, now_ms: u64, step: Box<ShardStep>, replays: usize) {
        if replays > 0 {
            // It skips through the rounds that it has missed.
            let parts = if step.has_donor() { UPDATES_PER_STEP } else { 1 };
            let replay_ms = self.costs.model_ms() + self.costs.step_ms / parts;
            return self.restore(now_ms, replay_ms, Stage::Restoring(step, replays - 1));
        }
        let upload_ms = if must_store(&step) { self.costs.state_upload_ms() } else { 0 };
        self.due_ms = now_ms + self.costs.step_ms + upload_ms;
        self.stage = Stage::Computing(step);
    }

    fn restore(&mut self, now_ms: u64, took_ms: u64, stage: Stage) {
        self.repeated_ms += took_ms;
        self.due_ms = now_ms + took_ms;
        self.stage = stage;
    }

    fn push(&mut self, plane: &mut ControlPlane, step: &ShardStep) {
        let mut offer = self.gradient(step.round, step.shard);
        if is_verification(step) {
            plane.propose(Kind::commit_gradient(offer));
            return self.end(plane);
        }
        offer.mut_holder().token = self.epoch.to_string();
        let description = offer.mut_description();
        description.weight_bits = 1_f64.to_bits();
        description.compute_ms = self.costs.step_ms as u32;
        description.repeated_ms = self.repeated_ms as u32;
        if must_store(step) {
            description.shard_state_artifact = store_state(plane);
        } else {
            description.shard_state_artifact.clone_from(&step.shard_state_artifact);
            description.replayed_rounds = step.replay.len() as u32 + 1;
        }
        let reply = plane.propose(Kind::commit_gradient(offer));
        if reply.outcome != Outcome::OFFERED || reply.is_repetition {
            self.repeated_ms += self.costs.step_ms;
            return;
        }
        self.repeated_ms = 0;
        let first = self.upload_of(step.round, plane.now_ms);
        self.uploads.entry(step.shard).or_insert(first).newest_round = step.round;
    }

    fn gradient(&self, round: u64, shard: u32) -> CommitGradient {
        CommitGradient {
            job_id: JOB.to_owned(),
            round,
            shard,
            task_id: self.task_id.clone(),
            epoch: self.epoch,
            digest: sha256(format!("{round} {shard}").as_bytes()).to_vec(),
            ..CommitGradient::default()
        }
    }

    /// An upload gives way to a sync.
    fn upload_of(&self, round: u64, now_ms: u64) -> Upload {
        let due_ms = now_ms + self.costs.sync_ms() + self.costs.state_upload_ms();
        Upload { round, newest_round: round, due_ms }
    }

    fn end_uploads(&mut self, plane: &mut ControlPlane) {
        let now_ms = plane.now_ms;
        let ended: Vec<_> = self.uploads.extract_if(.., |_, it| it.due_ms <= now_ms).collect();
        for (shard, upload) in ended {
            let mut again = self.gradient(upload.round, shard);
            again.mut_description().shard_state_artifact = store_state(plane);
            plane.propose(Kind::commit_gradient(again));
            if upload.newest_round > upload.round {
                self.uploads.insert(shard, self.upload_of(upload.newest_round, now_ms));
            }
        }
    }
}

fn is_verification(step: &ShardStep) -> bool {
    !step.gradient_digest.is_empty()
}

/// Whether the gradient of the step waits for the upload of its state.
fn must_store(step: &ShardStep) -> bool {
    step.replay.len() >= REPLAYED_ROUNDS_MAX as usize
}

fn store_state(plane: &mut ControlPlane) -> String {
    let state = plane.upload(SHARD_STATE_KIND);
    let artifact = state.artifact_id.to_string();
    plane.propose(Kind::commit_artifact(state));
    artifact
}
