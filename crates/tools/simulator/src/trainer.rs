//! A simulated trainer. It does what the SDK in a task's process and the worker on its machine do.
//!
//! A trainer uploads model 0. Then, for one shard after another, it updates or downloads the model,
//! computes the gradient and pushes it until it gets an Ack. If an answer is lost, it pushes again,
//! to any replica. It also repeats some pushes needlessly, and trainers of unruly jobs sometimes
//! send wrong gradients. If the workers are the job's aggregators, it offers its gradients, and
//! takes updates from the slice ports of the others. The trainer of a pinned shard ends by itself.

mod keeper;
mod model;
mod output;
mod pinned_shard;
mod shard_state;
mod state_tree;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raftgrid_aggregation::model_layout;
use raftgrid_proto::v1::{
    Ack, AckOutcome, FailureReason, GradientDescription, ModelPart, NextShardsRequest, RowSpan,
    ShardStep, SlicePort,
};
use raftgrid_replica::ports::{CallError, GradientMeta, InitModelMeta, Purpose};
use raftgrid_worker::executor::{Exit, LeaseId};
use raftgrid_worker::holder::Holder;

use crate::calls::{Request, Response};
use crate::check::Checks;
use crate::digest::blake3;
use crate::gradient_push::Push;
use crate::rng::{Rng, hash_bytes};
use crate::slice_ports::{Bytes, PortFault, SlicePorts};
use crate::train_scenario::{Attempt, Payload, TrainScenario};
use keeper::Keeper;
use shard_state::ShardState;

/// How long the replica may hold a poll for shards.
const POLL_WAIT_MS: u32 = 1_000;
/// Minimum pause after a failed call, and the mean additional pause.
const RETRY_PAUSE_MS: u64 = 30;
/// Share of acknowledged pushes that are repeated, per mille.
const REPEAT_SHARE: u64 = 80;
/// Share of an unruly job's pushes that are followed by different bytes, and share of its shards
/// for which a gradient with NaN is sent first. Both per mille.
const UNRULY_SHARE: u64 = 200;

/// Share of the steps of pinned shards in which the script crashes, per mille.
const CRASH_SHARE: u64 = 40;

/// Share of the slice ports that have a fault, per mille.
const FAULTY_PORT_SHARE: u64 = 300;

/// Rows of an epoch. The shards' parts of it differ in length.
const DATA_ROWS: u64 = 101;

/// Returns the rows that a shard uses in a round. Every round has a gradient of every shard.
fn rows_of(round: u64, shard: u32) -> RowSpan {
    let count = 7 + u64::from(shard);
    RowSpan { total: DATA_ROWS, first: round * count, count, ..RowSpan::default() }
}

enum Stage {
    /// Uploads model 0.
    Init,
    /// Fetches the next shards, or the model of the next shard.
    Fetch,
    /// Uploads the state that this push will name.
    StoreState(Box<Push>),
    Push(Box<Push>),
    /// Adds the state after an earlier step to the ledger, as the worker does.
    AddState,
    /// Loads this model, and uploads the output.
    Output {
        version: u64,
        is_torn: bool,
    },
}

/// The process of a trainer.
pub struct Trainer {
    lease: LeaseId,
    node_id: String,
    scenario: TrainScenario,
    attempt: Attempt,
    shard_state: ShardState,
    keeper: Keeper,
    /// The states before each round since the shard has returned to an elastic job.
    returned_states: BTreeMap<u64, u64>,
    rng: Rng,
    stage: Stage,
    steps: VecDeque<ShardStep>,
    /// Its step only says which state and model its script ends with.
    has_job_ended: bool,
    /// With pinned shards: the round and the shard of its newest step.
    last_step: Option<(u64, u32)>,
    model: Option<(u64, Vec<u8>)>,
    /// Its worker has made a mistake when it computed this version.
    wrong_version: Option<u64>,
    /// The optimizer's state for `model`.
    state: Option<Vec<u8>>,
    /// `None` if the replicas are the job's aggregators.
    holder: Option<(Arc<Holder>, SlicePort)>,
    ports: SlicePorts,
    /// It failed to get the update of this version in slices.
    unsliced_version: u64,
    /// What it has asked for last.
    part: ModelPart,
    /// When it continues, unless a call is pending.
    due_ms: u64,
    call_pending: bool,
    exit: Option<Exit>,
}

impl Trainer {
    /// Creates the process of a lease. It starts at `now_ms`.
    pub fn new(
        lease: LeaseId,
        node_id: String,
        scenario: TrainScenario,
        task_data: &[u8],
        ports: SlicePorts,
        now_ms: u64,
        mut rng: Rng,
    ) -> Self {
        let faults = [
            PortFault::BehindNat,
            PortFault::HiddenFromWorkers,
            PortFault::WrongSlices,
            PortFault::DiesDuringSum,
            PortFault::Silent,
            PortFault::AnyAnswer,
            PortFault::WrongSums,
        ];
        // A wrong sum is noticed only if every slice is summed twice.
        let faults = &faults[..faults.len() - usize::from(scenario.verify < 1.0)];
        let fault = rng
            .pick(faults)
            .copied()
            .filter(|_| rng.chance(FAULTY_PORT_SHARE))
            .unwrap_or(PortFault::None);
        // Only these jobs can show a sum that outlives one of its gradients.
        let dies = !scenario.is_deterministic && rng.chance(FAULTY_PORT_SHARE);
        let fault = if dies { PortFault::DiesDuringSum } else { fault };
        let arguments = if scenario.changes_arguments { hash_bytes(task_data) } else { 0 };
        Self {
            attempt: Attempt { epoch: lease.epoch, arguments },
            shard_state: ShardState::default(),
            keeper: Keeper::default(),
            returned_states: BTreeMap::new(),
            holder: scenario.sums_on_workers.then(|| ports.open(scenario.shards, fault)),
            ports,
            unsliced_version: 0,
            lease,
            node_id,
            scenario,
            rng,
            stage: Stage::Init,
            steps: VecDeque::new(),
            has_job_ended: false,
            last_step: None,
            model: None,
            wrong_version: None,
            state: None,
            part: ModelPart::PART_MODEL,
            due_ms: now_ms,
            call_pending: false,
            exit: None,
        }
    }

    /// Returns when it must be woken next. `u64::MAX`: not before an answer arrives.
    pub fn due_ms(&self) -> u64 {
        if self.call_pending || self.exit.is_some() { u64::MAX } else { self.due_ms }
    }

    /// Returns how it has ended.
    pub fn exit(&self) -> Option<Exit> {
        self.exit.clone()
    }

    fn fail(&mut self) {
        self.exit = Some(Exit { code: 137, reason: "killed".to_owned(), ..Exit::default() });
    }

    fn has_model(&self, wanted: u64) -> bool {
        self.model.as_ref().is_some_and(|(version, _)| *version == wanted)
    }

    fn end_step(&mut self) {
        if self.verifies() {
            self.exit = Some(Exit::default());
        }
        self.steps.pop_front();
        self.note_next_step();
        self.has_job_ended = false;
        self.shard_state = ShardState::default();
    }

    /// Returns the push that is in progress. If the process dies, the machine's worker may still
    /// send it.
    pub fn push(&self) -> Option<&Push> {
        match &self.stage {
            Stage::Push(push) if self.call_pending => Some(push),
            _ => None,
        }
    }

    /// Returns its next call, if it is time for one. A gradient takes `compute_ms` on average.
    pub fn wake(&mut self, now_ms: u64, compute_ms: u64, checks: &mut Checks) -> Option<Request> {
        if self.due_ms() > now_ms {
            return None;
        }
        self.maybe_upload_held_state();
        let request = match &self.stage {
            Stage::AddState => self.add_state_request(now_ms),
            Stage::Init => self.init(),
            Stage::Push(push) => self.push_request(push),
            Stage::StoreState(push) => self.store_state_request(push),
            Stage::Output { version, is_torn } => self.output_request(*version, *is_torn),
            Stage::Fetch => match self.steps.front().cloned() {
                None => Request::NextShards(NextShardsRequest {
                    job_id: self.scenario.name.clone(),
                    task_id: self.lease.task_id.clone(),
                    lease_epoch: self.lease.epoch,
                    wait_ms: POLL_WAIT_MS,
                    ..NextShardsRequest::default()
                }),
                Some(step) => {
                    let Some(request) = self.missing_input(&step) else {
                        if self.is_behind_loop(&step) {
                            self.end_script(step.round);
                            return None;
                        }
                        self.compute(&step, checks);
                        self.due_ms = now_ms + self.rng.around(compute_ms);
                        return None;
                    };
                    request
                }
            },
        };
        self.call_pending = true;
        Some(request)
    }

    fn init(&self) -> Request {
        let meta = InitModelMeta {
            job_id: self.scenario.name.clone(),
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            optimizer: self.scenario.optimizer.clone(),
            combine: self.scenario.combine.clone(),
            pins_shards: self.scenario.pins_shards,
            offered_digest: None,
            platform_fingerprint: Vec::new(),
        };
        Request::Upload(Box::new((Purpose::InitModel(meta), self.scenario.first_model())))
    }

    /// Returns the request of a push. The worker uses it too, after the process has died.
    pub fn push_request(&self, push: &Push) -> Request {
        let meta = GradientMeta {
            job_id: push.job.clone(),
            worker_id: self.node_id.clone(),
            round: push.round,
            shard: push.shard,
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            description: GradientDescription {
                weight_bits: push.weight.to_bits(),
                metrics_json: format!("{{\"loss\":{}}}", push.shard),
                rows: (!self.scenario.is_elastic).then(|| rows_of(push.round, push.shard)).into(),
                needs_main: self.scenario.needs_main(push.round),
                shard_state_artifact: push.state_artifact.clone(),
                replayed_rounds: push.replayed_rounds,
                compute_ms: self.scenario.reported_step_ms(),
                model_blake3: push.model_blake3.to_vec(),
                ..GradientDescription::default()
            },
            blake3: (!push.is_offer).then_some(push.digest),
            offered_digest: push.is_offer.then_some(push.digest),
            holder: self.holder.as_ref().filter(|_| push.is_offer).map(|(_, port)| port.clone()),
        };
        let bytes = if push.is_offer { Vec::new() } else { push.bytes.clone() };
        Request::Upload(Box::new((Purpose::Gradient(Box::new(meta)), bytes)))
    }

    fn compute(&mut self, step: &ShardStep, checks: &mut Checks) {
        checks.training.attempts.insert(self.attempt.epoch, self.attempt);
        let cursor = step.get_rows().first;
        if cursor != rows_of(step.round, step.shard).first && !self.scenario.is_elastic {
            let round = step.round;
            let shard = step.shard;
            let job = &self.scenario.name;
            checks.add_violation(format!(
                "25: round {round} shard {shard} of {job} got the wrong cursor {cursor}"
            ));
        }
        if self.scenario.pins_shards && self.rng.chance(CRASH_SHARE) {
            return self.fail();
        }
        let unruly = self.scenario.is_unruly && self.rng.chance(UNRULY_SHARE);
        // A job is rejected if a shard's gradient is refused on two nodes. So only one such
        // gradient is sent per job.
        let not_finite = unruly && checks.training.not_finite.insert(self.scenario.name.clone());
        self.prepare(
            step.round,
            step.shard,
            if not_finite { Payload::NotFinite } else { Payload::Correct },
            false,
        );
    }

    fn prepare(&mut self, round: u64, shard: u32, payload: Payload, is_repeat: bool) {
        let Some(model) = &self.model_of_process() else { return };
        let state = self.shard_state.value;
        let bytes = self.scenario.gradient(model, (round, shard), state, self.attempt, payload);
        let job = self.scenario.name.clone();
        let weight = self.scenario.weight(round, shard);
        let digest = blake3(&bytes);
        let layout = model_layout(&model.as_slice()).expect("a verified model has a layout");
        let holder = self.holder.as_ref().filter(|(holder, _)| holder.should_offer(round));
        let is_offer = holder.is_some_and(|(it, _)| {
            it.hold(round, &digest, layout, Arc::new(Bytes(bytes.clone()))).is_ok()
        });
        let push = Push {
            job,
            round,
            shard,
            digest,
            model_blake3: blake3(model),
            payload,
            is_repeat,
            is_offer,
            bytes,
            weight,
            state_artifact: String::new(),
            replayed_rounds: 0,
        };
        self.stage = self.stage_of(Box::new(push));
    }

    /// Handles an answer, or `None` if there was none in time.
    pub fn handle_response(
        &mut self,
        now_ms: u64,
        response: Option<&Response>,
        checks: &mut Checks,
    ) {
        self.call_pending = false;
        self.due_ms = now_ms;
        if self.holder.as_ref().is_some_and(|(_, port)| self.ports.has_died(port)) {
            return self.fail();
        }
        if matches!(self.stage, Stage::AddState) {
            return self.add_state_answered(now_ms, response, checks);
        }
        match response {
            Some(Response::NextShards(Ok(answer))) => {
                self.steps = answer.steps.iter().cloned().collect();
                self.holder.iter().for_each(|(holder, _)| holder.note_steps(answer));
                self.check_runs_forward(answer, checks);
                if answer.must_restart {
                    self.exit = Some(Exit::default());
                } else if let Some(step) = answer.step_after_end.as_ref() {
                    self.has_job_ended = true;
                    self.steps.push_back(step.clone());
                } else if answer.finished && !self.verifies() {
                    self.end_training(answer);
                }
            }
            Some(Response::Model(Ok((version, bytes)))) => {
                self.receive_part(*version, bytes, checks)
            }
            Some(Response::Model(Err(CallError::NotFound(_))))
                if self.part == ModelPart::PART_UPDATE_SLICES => {}
            // The update is no longer kept, so the trainer downloads the model.
            Some(Response::Model(Err(CallError::NotFound(_))))
                if self.part != ModelPart::PART_MODEL =>
            {
                self.model = None
            }
            // A step is too old if its inputs are gone. If it isn't, the run doesn't converge.
            Some(
                Response::Download(Err(CallError::NotFound(_)))
                | Response::Model(Err(CallError::NotFound(_))),
            ) if self.scenario.has_states || self.scenario.has_quota => {
                self.end_step();
                self.failed(now_ms, None, checks);
            }
            Some(Response::Download(Ok(bytes))) => self.receive_state(bytes),
            Some(Response::Stored(artifact_id)) => self.handle_stored(*artifact_id),
            Some(Response::Upload(Ok(ack))) => self.handle_ack(now_ms, ack, checks),
            Some(
                Response::Command(_)
                | Response::Read(_)
                | Response::Heartbeat(_)
                | Response::Poll(_)
                | Response::Kv(_),
            ) => {}
            Some(failed) => self.failed(now_ms, failed.error(), checks),
            None => self.failed(now_ms, None, checks),
        }
    }

    fn handle_stored(&mut self, artifact_id: u64) {
        match std::mem::replace(&mut self.stage, Stage::Fetch) {
            Stage::StoreState(mut push) => {
                push.state_artifact = artifact_id.to_string();
                self.stage = Stage::Push(push);
            }
            Stage::Output { is_torn, .. } => self.output_stored(artifact_id, is_torn),
            Stage::Init | Stage::Fetch | Stage::Push(_) | Stage::AddState => {
                unreachable!("these get other answers")
            }
        }
    }

    /// Retries the same errors as the SDK.
    fn failed(&mut self, now_ms: u64, error: Option<&CallError>, checks: &mut Checks) {
        match error {
            None
            | Some(
                CallError::Unavailable(_)
                | CallError::Busy(_)
                | CallError::Full(_)
                | CallError::Unknown
                | CallError::NotLeader { .. },
            ) => self.due_ms = now_ms + RETRY_PAUSE_MS + self.rng.around(RETRY_PAUSE_MS),
            Some(CallError::StaleLease(_)) => self.fail(),
            Some(_) if self.lease.epoch < checks.training.restored_position => self.fail(),
            // A later attempt has completed, so its output is fixed.
            Some(CallError::Precondition(_)) if matches!(self.stage, Stage::Output { .. }) => {
                self.fail()
            }
            Some(
                error @ (CallError::Invalid(_)
                | CallError::Precondition(_)
                | CallError::NotCaughtUp(_)
                | CallError::AlreadyExists(_)
                | CallError::OtherGroup(_)
                | CallError::TokenInvalid(_)
                | CallError::NotFound(_)
                | CallError::Internal(_)),
            ) => {
                checks.add_violation(format!(
                    "a valid call of {} was refused: {error}",
                    self.lease.task_id
                ));
                self.fail();
            }
        }
    }

    fn handle_ack(&mut self, now_ms: u64, ack: &Ack, checks: &mut Checks) {
        if ack.failure == FailureReason::REASON_STALE_LEASE {
            self.fail();
            return;
        }
        match std::mem::replace(&mut self.stage, Stage::Fetch) {
            Stage::Fetch | Stage::StoreState(_) | Stage::AddState | Stage::Output { .. } => {}
            Stage::Init => self.model_acked(ack, checks),
            Stage::Push(push) => self.push_acked(now_ms, &push, ack, checks),
        }
    }

    fn model_acked(&mut self, ack: &Ack, checks: &mut Checks) {
        match ack.outcome {
            AckOutcome::ACK_ACCEPTED | AckOutcome::ACK_DUPLICATE if ack.success => {}
            // Like the SDK, it doesn't send model 0 again, whatever the answer is.
            outcome => checks.add_violation(format!(
                "unexpected answer {outcome:?} to model 0 of {}",
                self.scenario.name
            )),
        }
    }

    fn push_acked(&mut self, now_ms: u64, push: &Push, ack: &Ack, checks: &mut Checks) {
        if let Some((holder, _)) = self.holder.as_ref().filter(|_| push.is_offer) {
            let needs_bytes = ack.failure == FailureReason::REASON_UPLOAD_INCOMPLETE;
            holder.note_offer(push.round, !needs_bytes);
            if needs_bytes {
                return self.stage =
                    Stage::Push(Box::new(Push { is_offer: false, ..push.clone() }));
            }
        }
        checks.training.handle_ack(push, ack);
        let what = || format!("round {} shard {} of {}", push.round, push.shard, push.job);
        let is_in_ledger = ack.success || ack.outcome == AckOutcome::ACK_OFFERED;
        if is_in_ledger && !ack.is_repetition {
            self.hold_state(push);
        }
        match (push.payload, ack.outcome) {
            (Payload::Correct, _) if ack.success => return self.after_success(push, true),
            (Payload::Correct, AckOutcome::ACK_OFFERED) => return self.after_success(push, false),
            (Payload::Different | Payload::NotFinite, _) if ack.success => {
                checks.add_violation(format!(
                    "{} already had a gradient, and different bytes were acknowledged: {ack:?}",
                    what()
                ));
            }
            (_, AckOutcome::ACK_STALE) => self.due_ms = now_ms + RETRY_PAUSE_MS,
            (Payload::Different | Payload::NotFinite, AckOutcome::ACK_MISMATCH) => {}
            (Payload::Correct, AckOutcome::ACK_MISMATCH) if !self.scenario.is_deterministic => {}
            (Payload::NotFinite, AckOutcome::ACK_REJECTED) if self.rng.chance(500) => {
                // The script continues and sends the correct gradient.
                return self.prepare(push.round, push.shard, Payload::Correct, false);
            }
            (Payload::NotFinite, AckOutcome::ACK_REJECTED) => self.fail(),
            (Payload::Correct | Payload::Different | Payload::NotFinite, outcome) => {
                checks.add_violation(format!(
                    "unexpected answer {outcome:?} to {}: {}",
                    what(),
                    ack.reason
                ));
            }
        }
        self.end_step();
    }

    /// Different bytes would count if they followed an offer that is withdrawn.
    fn after_success(&mut self, push: &Push, is_durable: bool) {
        if is_durable && self.scenario.is_unruly && !push.is_repeat && self.rng.chance(UNRULY_SHARE)
        {
            return self.prepare(push.round, push.shard, Payload::Different, true);
        }
        if !push.is_repeat && self.rng.chance(REPEAT_SHARE) {
            return self.prepare(push.round, push.shard, Payload::Correct, true);
        }
        self.end_step();
    }
}
