//! Runs `Control` with the real state machine: the state machine applies every proposal, and
//! simulated trainers compute the gradients.
//!
//! Everything runs in one thread and without a real clock; time advances in steps of 10 ms. An
//! election loads a new `Control` from the rows.

use std::collections::BTreeMap;

use protobuf::Message;
use raftgrid_controllers::{Action, AggregateError, Config, Control, Heartbeat, Input};
use raftgrid_proto::v1::{
    BeginArtifact, Command, Command_oneof_kind as Kind, CommandReply, CommitArtifact,
    CommitGradient, CommitModel, ConfirmModel, ContributionRow, Goodput, GradientDescription,
    JobPhase, JobRow, JobSpec, Node, Optimizer, Outcome, Receipt, RecodeArtifact, ReportResult,
    RoundPhase, RoundRow, Start, SubmitJob, TaskRow, TaskSpec, TaskStatus, TrainSpec, TrainerReady,
};
use raftgrid_state_machine::{
    MemRows, RoundInputs, Rows, Table, apply, check_invariants, command, encode_batch,
    round_inputs_hash, views,
};

const CLUSTER_MS: u64 = 1_700_000_000_000;
const STEP_MS: u64 = 10;
/// Of each model and state.
const MODEL_HASH: [u8; 32] = [7; 32];
pub(crate) const SHARDS: u32 = 6;
pub(crate) const ROUNDS: u64 = 12;

/// A worker process and its trainers.
pub(crate) struct Worker {
    node_id: String,
    pub(crate) alive: bool,
    boot_nonce: u64,
    incarnation: u64,
    next_heartbeat: u64,
    /// Duration of one gradient. 0: immediate.
    pub(crate) pace_ms: u64,
    /// (task, epoch) → when the process first asks for work.
    pub(crate) trainers: BTreeMap<(String, u64), u64>,
    /// The current computations: when they end, and what they compute.
    computing: BTreeMap<(String, u64), (u64, Pair)>,
}

/// A shard of a round.
#[derive(Clone, Copy)]
struct Pair {
    round: u64,
    shard: u32,
}

pub(crate) struct Cluster {
    pub(crate) rows: MemRows,
    index: u64,
    pub(crate) now: u64,
    control: Control,
    inputs: Vec<Input>,
    ticket: u64,
    pub(crate) workers: Vec<Worker>,
    /// Unanswered heartbeats: ticket → index of the worker.
    waiting: BTreeMap<u64, usize>,
    /// A shard for which no trainer answers.
    pub(crate) unanswered_shard: Option<u32>,
    /// Whether the reply to one in seven proposals is lost.
    pub(crate) lossy: bool,
    leaders: u64,
}

impl Cluster {
    pub(crate) fn new(workers: usize) -> Self {
        let config = Config::local();
        let worker = |n: usize| Worker {
            node_id: format!("node-{n}"),
            alive: true,
            boot_nonce: 100 + n as u64,
            incarnation: 0,
            next_heartbeat: 0,
            pace_ms: 0,
            trainers: BTreeMap::new(),
            computing: BTreeMap::new(),
        };
        let mut cluster = Self {
            rows: MemRows::default(),
            index: 0,
            now: 1_000,
            control: Control::new(config, 1_000),
            inputs: Vec::new(),
            ticket: 0,
            workers: (0..workers).map(worker).collect(),
            waiting: BTreeMap::new(),
            unanswered_shard: None,
            lossy: false,
            leaders: 1,
        };
        cluster.control.load(&cluster.rows).expect("an empty state loads");
        while cluster.control.load_more(&cluster.rows).expect("an empty state loads") {}
        cluster
    }

    fn propose(&mut self, commands: Vec<Command>) -> Vec<CommandReply> {
        self.index += 1;
        let payload = encode_batch(CLUSTER_MS + self.now, commands);
        let applied = apply(&self.rows, self.index, &[payload]).expect("the entry applies");
        self.rows.write(&applied.changes);
        for change in &applied.feed {
            self.control.fold(change).expect("changes can be decoded");
        }
        applied.replies.into_iter().next().unwrap_or_default()
    }

    pub(crate) fn propose_one(&mut self, kind: Kind) -> CommandReply {
        self.propose(vec![command(kind)]).remove(0)
    }

    pub(crate) fn elect(&mut self) {
        self.leaders += 1;
        let mut config = Config::local();
        config.jitter_seed = self.leaders;
        self.control = Control::new(config, self.now);
        self.control.load(&self.rows).expect("rows can be decoded");
        while self.control.load_more(&self.rows).expect("rows can be decoded") {}
        self.inputs.clear();
        self.waiting.clear();
    }

    pub(crate) fn scan<M: Message>(&self, table: Table) -> Vec<M> {
        let mut list = Vec::new();
        self.rows
            .scan(table, &[], &[], &mut |_, value| {
                list.push(M::parse_from_bytes(value).expect("rows can be decoded"));
                true
            })
            .expect("rows can be read");
        list
    }

    pub(crate) fn job(&self) -> JobRow {
        self.scan::<JobRow>(Table::Job).remove(0)
    }

    pub(crate) fn submit_with(
        &mut self,
        trainers: u32,
        verify: f64,
        change: impl FnOnce(&mut TrainSpec),
    ) {
        let mut train = TrainSpec {
            shards: SHARDS,
            trainers,
            rounds: ROUNDS,
            seed: 42,
            verify,
            ..TrainSpec::default()
        };
        change(&mut train);
        let mut spec =
            JobSpec { name: "digits".into(), field_type: "train".into(), ..JobSpec::default() };
        spec.task_data = br#"{"script":"a.py","args":[]}"#.to_vec();
        spec.set_task(TaskSpec::default());
        spec.set_train(train);
        let submit = SubmitJob { spec: Some(spec).into(), ..Default::default() };
        let reply = self.propose_one(Kind::submit_job(submit));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    }

    /// Advances everything by 10 ms.
    fn advance(&mut self) {
        self.now += STEP_MS;
        for at in 0..self.workers.len() {
            if self.workers[at].alive {
                self.heartbeat(at);
                self.work(at);
            }
        }
        let inputs = std::mem::take(&mut self.inputs);
        let actions = self.control.step(self.now, inputs);
        for action in actions {
            self.execute(action);
        }
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Propose { tag, commands } => {
                // A lost proposal may or may not have taken effect.
                let lost = self.lossy && tag % 7 == 3;
                if lost && tag % 2 == 0 {
                    self.inputs.push(Input::Proposed { tag, replies: None });
                    return;
                }
                let replies = self.propose(commands);
                self.inputs.push(Input::Proposed { tag, replies: (!lost).then_some(replies) });
            }
            Action::Aggregate { job_id, round } => {
                let result = self.aggregate(&job_id, round).map_err(AggregateError::Temporary);
                self.inputs.push(Input::Aggregated { job_id, round, result });
            }
            Action::AnswerHeartbeat { ticket, answer } => {
                let Some(at) = self.waiting.remove(&ticket) else { return };
                let Some(answer) = answer else { return };
                let worker = &mut self.workers[at];
                worker.incarnation = answer.incarnation;
                for lease in answer.revoked.iter().chain(&answer.stopping) {
                    worker.trainers.remove(lease);
                }
            }
            Action::Checkpoint { job_id, model_artifact } => {
                self.checkpoint(job_id, model_artifact)
            }
            Action::Archive { .. } => {}
            Action::WakeAt(at) => assert!(at > self.now, "a step must not wake itself immediately"),
            Action::Explained { .. } | Action::KvLeaseTime { .. } => {
                unreachable!("no test asks for an explanation")
            }
        }
    }

    fn heartbeat(&mut self, at: usize) {
        let worker = &mut self.workers[at];
        if self.now < worker.next_heartbeat {
            return;
        }
        worker.next_heartbeat = self.now + 250;
        self.ticket += 1;
        let mut node = Node { node_id: worker.node_id.clone(), ..Node::default() };
        node.mut_capacity().slots = 4;
        let heartbeat = Heartbeat {
            node_id: worker.node_id.clone(),
            boot_nonce: worker.boot_nonce,
            incarnation: worker.incarnation,
            held: worker.trainers.keys().cloned().collect(),
            node: Some(node),
            ..Heartbeat::default()
        };
        self.waiting.insert(self.ticket, at);
        self.inputs.push(Input::Heartbeat { ticket: self.ticket, heartbeat });
        self.inputs.push(Input::QuorumConfirmed { ticket: self.ticket });
    }

    /// Fetches and starts tasks, and lets each trainer take one action.
    fn work(&mut self, at: usize) {
        let node_id = self.workers[at].node_id.clone();
        for row in self.scan::<TaskRow>(Table::Task) {
            let task = row.get_task();
            if row.open_epoch == 0 || task.assigned_node_id != node_id {
                continue;
            }
            let lease = (task.task_id.clone(), row.open_epoch);
            match self.workers[at].trainers.get(&lease) {
                None if task.status == TaskStatus::ASSIGNED => {
                    self.workers[at].trainers.insert(lease, self.now + 300);
                    self.propose_one(Kind::start(Start {
                        task_id: task.task_id.clone(),
                        epoch: row.open_epoch,
                        ..Start::default()
                    }));
                }
                Some(ready_at) if *ready_at <= self.now => self.train(&node_id, &row),
                None | Some(_) => {}
            }
        }
    }

    fn train(&mut self, node_id: &str, row: &TaskRow) {
        let task_id = row.get_task().task_id.clone();
        let epoch = row.open_epoch;
        let job = self.job();
        match job.get_job().phase {
            JobPhase::JOB_INIT if job.init_task == task_id => self.init_model(&task_id, epoch),
            JobPhase::JOB_INIT => {}
            JobPhase::JOB_RUNNING if !row.ready => {
                self.propose_one(Kind::trainer_ready(TrainerReady {
                    task_id,
                    epoch,
                    ..TrainerReady::default()
                }));
            }
            JobPhase::JOB_RUNNING => self.contribute(node_id, &task_id, epoch),
            JobPhase::JOB_PAUSED => {}
            JobPhase::JOB_STORING | JobPhase::JOB_COMPLETED => {
                let report = ReportResult {
                    task_id,
                    epoch,
                    final_status: TaskStatus::COMPLETED,
                    result_data: "{}".into(),
                    ..ReportResult::default()
                };
                self.propose_one(Kind::report_result(report));
            }
            other => panic!("unexpected {other:?}"),
        }
    }

    fn artifact(&mut self, kind: &str, digest: &[u8]) -> (u64, Vec<Receipt>) {
        let begin = BeginArtifact {
            kind: kind.into(),
            total_bytes: 100,
            digest: digest.to_vec(),
            placement: vec![1],
            job_id: "digits".into(),
            expires_ms: CLUSTER_MS + self.now + 60_000,
            ..BeginArtifact::default()
        };
        let reply = self.propose_one(Kind::begin_artifact(begin));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
        (reply.number, vec![Receipt { node_id: 1, digest: digest.to_vec(), ..Receipt::default() }])
    }

    fn derived_artifact(&mut self, kind: &str) -> u64 {
        let begin = BeginArtifact {
            kind: kind.into(),
            total_bytes: 100,
            derived: true,
            job_id: "digits".into(),
            expires_ms: CLUSTER_MS + self.now + 60_000,
            ..BeginArtifact::default()
        };
        self.propose_one(Kind::begin_artifact(begin)).number
    }

    /// Stores a model and its state, if it is the newest one.
    fn checkpoint(&mut self, job_id: String, model_artifact: u64) {
        let job = self.job().take_job();
        if job.model_artifact != model_artifact.to_string() {
            return;
        }
        let state_artifact = job.optimizer_state_artifact.parse().expect("the job has a state");
        for artifact_id in [state_artifact, model_artifact] {
            let receipt = Receipt { node_id: 1, digest: MODEL_HASH.into(), ..Receipt::default() };
            self.propose_one(Kind::recode_artifact(RecodeArtifact {
                artifact_id,
                generation: 64,
                receipts: vec![receipt].into(),
                file_digest: MODEL_HASH.into(),
                ..RecodeArtifact::default()
            }));
        }
        self.confirm(job_id, model_artifact);
    }

    fn confirm(&mut self, job_id: String, model_artifact: u64) {
        let reply = self.propose_one(Kind::confirm_model(ConfirmModel {
            job_id,
            model_artifact,
            sha256: MODEL_HASH.into(),
            blake3: MODEL_HASH.into(),
            ..ConfirmModel::default()
        }));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    }

    fn init_model(&mut self, task_id: &str, epoch: u64) {
        let digest = MODEL_HASH.to_vec();
        let (id, receipts) = self.artifact("model", &digest);
        let optimizer =
            Optimizer { algorithm: "sgd".into(), learning_rate: 0.1, ..Optimizer::default() };
        let commit = CommitModel {
            job_id: "digits".into(),
            model_artifact: id,
            model_receipts: receipts.into(),
            model_digest: digest,
            task_id: task_id.into(),
            epoch,
            optimizer: Some(optimizer).into(),
            ..CommitModel::default()
        };
        assert_eq!(self.propose_one(Kind::commit_model(commit)).outcome, Outcome::OK);
    }

    /// Sends one gradient for a shard that is assigned to this trainer.
    fn contribute(&mut self, node_id: &str, task_id: &str, epoch: u64) {
        let lease = (task_id.to_owned(), epoch);
        let now = self.now;
        let at = self
            .workers
            .iter()
            .position(|worker| worker.node_id == node_id)
            .expect("the worker exists");
        let pair = match self.workers[at].computing.get(&lease) {
            Some((until, _)) if now < *until => return,
            Some(_) => {
                self.workers[at].computing.remove(&lease).expect("the computation was just found").1
            }
            None => {
                let Some(pair) = self.next_pair(task_id, epoch) else { return };
                if self.workers[at].pace_ms > 0 {
                    let until = now + self.workers[at].pace_ms;
                    self.workers[at].computing.insert(lease, (until, pair));
                    return;
                }
                pair
            }
        };
        self.send(node_id, task_id, epoch, pair);
    }

    /// Returns the next shard to compute, as NextShards does.
    fn next_pair(&self, task_id: &str, epoch: u64) -> Option<Pair> {
        let job = self.job();
        let rounds = self.scan::<RoundRow>(Table::Round);
        let mine = |round: &RoundRow| {
            let assignments = views::assignments(&self.rows, job.sequence, round.round)
                .expect("memory does not fail");
            let held = assignments.iter().find(|held| {
                let lease = held.get_assignment();
                let free = !held.answered && !held.taken;
                free && lease.task_id == task_id
                    && lease.epoch == epoch
                    && self.unanswered_shard != Some(lease.shard)
            })?;
            let shard = held.get_assignment().shard;
            Some(Pair { round: round.round, shard })
        };
        rounds.iter().rev().find_map(mine)
    }

    fn send(&mut self, node_id: &str, task_id: &str, epoch: u64, pair: Pair) {
        let Pair { round, shard } = pair;
        // The bytes depend only on the round and the shard.
        let digest = vec![(round as u8).wrapping_mul(31) ^ shard as u8; 32];
        let (artifact_id, receipts) = self.artifact("gradient", &digest);
        let commit = CommitGradient {
            job_id: "digits".into(),
            round,
            shard,
            task_id: task_id.into(),
            epoch,
            artifact_id,
            receipts: receipts.into(),
            digest,
            description: Some(GradientDescription {
                weight_bits: 1.5f64.to_bits(),
                ..Default::default()
            })
            .into(),
            ..CommitGradient::default()
        };
        let reply = self.propose_one(Kind::commit_gradient(commit));
        // A worker that is slower than its lease or than others sends too late.
        let late = matches!(reply.outcome, Outcome::STALE | Outcome::STALE_LEASE);
        let fine = late || matches!(reply.outcome, Outcome::OK | Outcome::DUPLICATE);
        assert!(
            fine,
            "{node_id} {task_id} round {round} shard {shard}: {:?} {}",
            reply.outcome, reply.message
        );
    }

    fn aggregate(&mut self, job_id: &str, round: u64) -> Result<Box<CommitModel>, String> {
        let job = self.job();
        self.confirm(job_id.into(), job.get_job().model_artifact.parse().expect("it has a model"));
        let row = self
            .scan::<RoundRow>(Table::Round)
            .into_iter()
            .find(|row| row.round == round)
            .ok_or("no such round")?;
        assert_eq!(row.phase, RoundPhase::ROUND_SEALED);
        let contributions: Vec<ContributionRow> = self
            .scan::<ContributionRow>(Table::Contribution)
            .into_iter()
            .filter(|row| row.round == round)
            .collect();
        let hash = round_inputs_hash(&RoundInputs::from_rows(&job, &row, &contributions));
        let (artifact_id, receipts) = self.artifact("update", &hash);
        let part = CommitArtifact { artifact_id, receipts: receipts.into(), ..Default::default() };
        Ok(Box::new(CommitModel {
            job_id: job_id.into(),
            version: round + 1,
            update_parts: vec![part].into(),
            update_digest: hash.to_vec(),
            model_artifact: self.derived_artifact("model"),
            optimizer_state_artifact: self.derived_artifact("state"),
            inputs_hash: hash.to_vec(),
            ..CommitModel::default()
        }))
    }

    /// Runs until the job and its tasks have ended. Panics after `limit_ms`.
    pub(crate) fn run(&mut self, limit_ms: u64, mut each: impl FnMut(&mut Self)) -> JobRow {
        let end = self.now + limit_ms;
        while self.now < end {
            self.advance();
            each(self);
            let job = self.job();
            if job.get_job().phase != JobPhase::JOB_INIT
                && job.get_job().phase != JobPhase::JOB_RUNNING
                && job.get_job().phase != JobPhase::JOB_PAUSED
                && job.get_job().phase != JobPhase::JOB_STORING
                && job.open_tasks == 0
            {
                check_invariants(&self.rows).expect("the invariants hold");
                return job;
            }
        }
        panic!("the job did not end within {limit_ms} ms: {:?}", self.job());
    }
}

fn assert_complete(job: &JobRow) {
    let job = job.get_job();
    assert_eq!(job.phase, JobPhase::JOB_COMPLETED, "{}", job.reason);
    assert_eq!((job.rounds_committed, job.accepted), (ROUNDS, ROUNDS * u64::from(SHARDS)));
    assert_eq!((job.stale, job.rejected, job.mismatches), (0, 0, 0));
    assert_eq!(job.result_json, "{}");
}

#[test]
fn a_restarted_worker_gets_its_trainer_back_immediately() {
    let mut cluster = Cluster::new(1);
    cluster.submit_with(1, 0.0, |_| ());
    let mut killed_at = None;
    let mut resumed_at = None;
    let job = cluster.run(60_000, |cluster| {
        let done = cluster.job().get_job().rounds_committed;
        if killed_at.is_none() && done >= 4 {
            killed_at = Some((cluster.now, done));
            let worker = &mut cluster.workers[0];
            worker.trainers.clear();
            worker.boot_nonce += 1_000;
            worker.incarnation = 0;
        }
        if killed_at.is_some_and(|(_, before)| done > before) && resumed_at.is_none() {
            resumed_at = Some(cluster.now);
        }
    });
    assert_complete(&job);
    let killed = killed_at.expect("killed").0;
    let resumed = resumed_at.expect("resumed");
    assert!(
        resumed - killed < Config::local().lease_ttl_ms,
        "the trainer should restart before its lease expires: {} ms",
        resumed - killed
    );
}

/// Runs a job with steps of one second. Returns its number of comparisons, and its goodput.
fn with_idle_verification(trainers: u32) -> (u64, Goodput) {
    let mut cluster = Cluster::new(trainers as usize);
    cluster.workers.iter_mut().for_each(|worker| worker.pace_ms = 1_000);
    cluster.submit_with(trainers, 0.5, |train| train.verifies_when_idle = true);
    let mut job = cluster.run(60_000, |_| ()).take_job();
    (job.compared, job.take_goodput())
}

#[test]
fn busy_trainers_verify_once_and_idle_ones_go_on() {
    let (compared, goodput) = with_idle_verification(SHARDS);
    assert_eq!((compared, goodput.steps), (1, ROUNDS * u64::from(SHARDS)));
    let (compared, _) = with_idle_verification(SHARDS + 1);
    assert!(compared >= ROUNDS - 2, "{compared}");
}
