//! A simulated train job: its specification, the gradients of its trainers, and its expected
//! result.
//!
//! Everything follows from the job's name. So trainers and checkers only need the name, and they
//! always agree.
//!
//! `expected` computes the result of a run without faults. It uses only `raftgrid-aggregation`, in
//! one loop over rounds and shards, and no cluster.

use std::collections::BTreeMap;

use raftgrid_aggregation::tensor_file::f32s;
use raftgrid_aggregation::{
    Aggregator, Dtype, Layout, RoundRule, TensorFile, TensorSpec, TrainError, shard_seed,
};
use raftgrid_proto::limits::MOVED_STEP_MS_MIN;
use raftgrid_proto::task_types;
use raftgrid_proto::v1::{
    Combine, Command_oneof_kind as Kind, DagEdge, DagTask, JobSpec, LearningRateSchedule,
    Optimizer, SetGroupQuota, SubmitJob, TaskSpec, TrainSpec,
};
use raftgrid_state_machine::limits::RETAIN_ROUNDS_MIN;

use crate::digest::{blake3, sha256};
use crate::rng::{Rng, hash_bytes, mix};

/// Prefix of all train jobs' names.
const PREFIX: &str = "train-";
/// Follows `PREFIX` in the names of jobs with unruly trainers, which sometimes send wrong
/// gradients.
const UNRULY: &str = "unruly-";
/// Is in the names of jobs that tie their shards to `SITES`.
const AT_SITES: &str = "sites-";
/// Is in the names of jobs with pinned shards.
const PINNED: &str = "pinned-";
/// Such a job needs a slot for each shard, also if its shards are tied to sites.
const PINNED_SLOTS_OF_WORKER: u32 = 4;
/// The workers are at these sites, in turn.
pub const SITES: [&str; 2] = ["north", "south"];
/// Follows the name of a pipeline in that of its train job.
const STEP: &str = "/fit";
/// Follows the first job's name in that of a branch, before a number.
const BRANCH: &str = "-branch-";
/// Retries of a trainer. The limit is high because faults end many attempts.
const RETRIES_MAX: u32 = 50;
/// The file that the trainers of some jobs write after the last round.
pub const OUTPUT: &str = "model.bin";
/// So many rounds fit into the quota of a job that has one.
const ROUNDS_IN_QUOTA: u64 = 3;

/// The train job that a client asks for.
#[derive(Clone, Copy, Debug)]
pub enum JobKind {
    /// Its trainers sometimes send wrong gradients.
    Unruly,
    /// It has pinned shards, if the workers have room for them.
    Pinned,
    /// One in three of these is pinned.
    Any,
}

#[derive(Clone, Debug)]
pub struct TrainScenario {
    pub name: String,
    /// Number of shards in each round.
    pub shards: u32,
    /// Rounds in the end.
    pub rounds: u64,
    /// Rounds with which it is submitted. Its owner adds the others.
    first_rounds: u64,
    /// Its trainers sometimes send different gradients, or gradients with NaN.
    pub is_unruly: bool,
    /// Its script is a loop, which ends by itself after `rounds`. The job's rounds are a limit.
    pub pins_shards: bool,
    /// Its rounds wait only for live trainers. All shards have the same state in a round.
    pub is_elastic: bool,
    spares: u32,
    /// Otherwise each attempt computes other gradients.
    pub is_deterministic: bool,
    /// Its workers offer their gradients if the cluster allows it, as they do with large ones.
    pub sums_on_workers: bool,
    /// Each shard keeps a number from one step to the next. Its gradients depend on it.
    pub has_states: bool,
    /// Its owner gives the script other arguments at some resumes.
    pub changes_arguments: bool,
    /// Its trainers write `OUTPUT`.
    pub has_output: bool,
    /// It is alone in a group with a quota.
    pub has_quota: bool,
    pub optimizer: Optimizer,
    /// How contributions are combined, if the job's specification says so.
    combine_of_spec: Option<Combine>,
    /// How contributions are combined, if the upload of model 0 says so.
    pub combine: Option<Combine>,
    workers: u32,
    retain_rounds: u64,
    seed: u64,
    pub verify: f64,
    shapes: Vec<(&'static str, Vec<usize>)>,
}

/// The digests of all artifacts that a run without faults produces.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// The SHA-256 of the models, beginning with model 0.
    pub models: Vec<[u8; 32]>,
    /// The BLAKE3 of the model before each round.
    pub blake3s: Vec<[u8; 32]>,
    /// The BLAKE3 of the optimizer's state after each round.
    pub states: Vec<[u8; 32]>,
    /// The BLAKE3 of the gradients, by round and shard.
    pub gradients: Vec<Vec<[u8; 32]>>,
    /// The size of a round: its gradients, the states of its shards, its update, its model, and the
    /// optimizer's state.
    pub round_bytes: u64,
}

/// The attempt of a trainer that computes a step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempt {
    /// Of its lease.
    pub epoch: u64,
    /// A hash of the script's arguments, or 0 if the job never changes them.
    pub arguments: u64,
}

/// What a trainer sends as the gradient of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload {
    /// The correct gradient.
    Correct,
    /// Other finite numbers.
    Different,
    /// A gradient that contains NaN.
    NotFinite,
}

fn number(rng: &mut Rng) -> f32 {
    // The magnitudes differ widely, so that the order of a summation changes the last bits.
    let exponent = i32::try_from(rng.below(9)).unwrap_or(0) - 6;
    let mantissa = (rng.next() >> 40) as f32 / (1_u32 << 23) as f32 - 1.0;
    mantissa * 2.0_f32.powi(exponent)
}

impl TrainScenario {
    /// Returns a new, unique name, for a cluster with so many workers, and slots on each.
    pub fn name(
        client: usize,
        made: u64,
        kind: JobKind,
        (workers, slots): (u64, u32),
        rng: &mut Rng,
    ) -> String {
        let number = rng.next() >> 16;
        let has_room = workers > 1 && slots >= PINNED_SLOTS_OF_WORKER;
        let kind = match kind {
            JobKind::Unruly => UNRULY,
            JobKind::Pinned if has_room => PINNED,
            JobKind::Any if has_room && number.is_multiple_of(3) => PINNED,
            JobKind::Pinned | JobKind::Any => "",
        };
        let step = if number.is_multiple_of(5) { STEP } else { "" };
        let sites = if number.is_multiple_of(4) && workers > 1 { AT_SITES } else { "" };
        format!("{PREFIX}{kind}{sites}{client}-{made}-{number:012x}{step}")
    }

    /// Returns the job with this name, or `None` if it isn't the name of a train job.
    pub fn new(name: &str) -> Option<Self> {
        let rest = name.strip_prefix(PREFIX)?;
        let mut rng = Rng::new(hash_bytes(family(name).as_bytes()));
        let shards = u32::try_from(rng.between(1, 6)).unwrap_or(1);
        let sums_on_workers = rng.chance(400);
        let shapes = match rng.below(if sums_on_workers { 6 } else { 3 }) {
            0 => vec![("w", vec![2, 3])],
            1 => vec![("w", vec![3]), ("b", vec![])],
            2 => vec![("layer/w", vec![2, 2]), ("layer/b", vec![2]), ("scale", vec![1])],
            // Four slices.
            _ => vec![("w", vec![3, 200]), ("b", vec![3]), ("v", vec![257])],
        };
        let optimizer = optimizer(&mut rng);
        let combine =
            rng.chance(if sums_on_workers { 100 } else { 500 }).then(|| combine(&mut rng));
        let in_spec = rng.chance(500);
        // Some jobs are long enough for a checkpoint.
        let is_long = rng.chance(200);
        let rounds = if is_long { rng.between(6, 9) } else { rng.between(2, 5) };
        let pins_shards = rest.starts_with(PINNED);
        let has_states = rng.chance(300) || pins_shards;
        let workers = u32::try_from(rng.between(1, 4)).unwrap_or(1);
        // At its limit, the loop of a pipeline fails.
        let may_be_cut_short = !(pins_shards && name.ends_with(STEP));
        let is_elastic = pins_shards && !name.contains(AT_SITES) && rng.chance(500);
        Some(Self {
            is_elastic,
            spares: u32::from(!name.contains(AT_SITES) && rng.chance(300)),
            name: name.to_owned(),
            shards,
            rounds,
            is_unruly: rest.starts_with(UNRULY),
            pins_shards,
            sums_on_workers,
            has_states,
            changes_arguments: rng.chance(if has_states { 600 } else { 100 }) && !is_elastic,
            has_output: rng.chance(400),
            has_quota: is_long && rng.chance(500),
            optimizer,
            combine_of_spec: combine.clone().filter(|_| in_spec),
            combine: combine.filter(|_| !in_spec),
            workers: if pins_shards { shards } else { workers },
            seed: rng.next() >> 8,
            verify: *rng.pick(&[0.0, 0.0, 0.2, 1.0]).unwrap_or(&0.0),
            is_deterministic: !rng.chance(if sums_on_workers { 500 } else { 200 }),
            retain_rounds: if rng.chance(500) { RETAIN_ROUNDS_MIN } else { 0 },
            shapes,
            first_rounds: if may_be_cut_short && rng.chance(150) {
                rng.between(1, rounds)
            } else {
                rounds
            },
        })
    }

    /// Returns the site of each shard in turn, or none.
    pub fn sites(&self) -> &'static [&'static str] {
        &SITES[..if self.name.contains(AT_SITES) {
            self.shards.min(self.workers).min(2) as usize
        } else {
            0
        }]
    }

    /// Returns the name of the pipeline of which the job is a step.
    pub fn pipeline(&self) -> Option<String> {
        self.name.strip_suffix(STEP).map(str::to_owned)
    }

    /// Returns who submits the job.
    pub fn principal(&self) -> String {
        if self.has_quota { format!("{}/owner", self.group()) } else { String::new() }
    }

    fn group(&self) -> String {
        format!("lab-{:x}", self.seed)
    }

    /// Returns the command that limits the job's group to `ROUNDS_IN_QUOTA` rounds.
    pub fn set_quota(&self) -> Kind {
        let expected = self.expected(&BTreeMap::new()).expect("every scenario is valid");
        let mut command = SetGroupQuota { group: self.group(), ..SetGroupQuota::default() };
        command.mut_quota().artifact_bytes = ROUNDS_IN_QUOTA * expected.round_bytes;
        Kind::set_group_quota(command)
    }

    /// Returns the command that submits the job, or its pipeline.
    pub fn submit(&self) -> Kind {
        let mut own = self.spec();
        own.mut_train().rounds = self.first_rounds;
        let Some(name) = self.pipeline() else { return submit(own) };
        let step = |name: &str, kind: &str| DagTask {
            name: name.into(),
            field_type: kind.into(),
            ..Default::default()
        };
        let mut fit = step(&STEP[1..], task_types::TRAINING);
        let mut after = step("after", "command");
        fit.task_data = own.task_data;
        fit.train = own.train;
        fit.spec = own.task.clone();
        let task = own.task.map(|it| TaskSpec { outputs: Default::default(), ..it });
        after.depends_on.push(DagEdge { name: fit.name.clone(), ..DagEdge::default() });
        let field_type = "dag".to_owned();
        let dag = vec![fit, after].into();
        submit(JobSpec { name, field_type, dag, task, ..JobSpec::default() })
    }

    /// Returns the command that submits a job which begins at a round of this one, and gives the
    /// same models. `number` makes its name unique.
    pub fn submit_branch(&self, round: u64, number: u64) -> Kind {
        let mut spec = self.spec();
        spec.name = format!("{}{BRANCH}{number}", family(&self.name));
        spec.mut_train().origin = format!("{}@{round}", self.name);
        submit(spec)
    }

    fn spec(&self) -> JobSpec {
        let mut train =
            TrainSpec { shards: self.shards, trainers: self.workers, ..TrainSpec::default() };
        train.rounds = self.rounds;
        train.seed = self.seed;
        train.spares = self.spares;
        train.elastic = self.is_elastic;
        train.verify = self.verify;
        train.verifies_when_idle = self.verify < 1.0 && self.seed.is_multiple_of(2);
        train.retain_rounds = self.retain_rounds;
        train.sites = self.sites().iter().map(|site| (*site).to_owned()).collect();
        train.combine = self.combine_of_spec.clone().into();
        let mut spec = JobSpec {
            name: self.name.clone(),
            field_type: "train".to_owned(),
            ..JobSpec::default()
        };
        spec.task_data = task_data(0);
        spec.mut_task().outputs.extend(self.has_output.then(|| OUTPUT.to_owned()));
        spec.mut_task().set_max_retries(RETRIES_MAX);
        spec.mut_task().set_retries_given(true);
        // A high priority, so that the job runs while faults are injected and not only after them.
        spec.mut_task().set_priority(100);
        spec.set_train(train);
        spec
    }

    /// Returns model 0, which depends only on the job's seed.
    pub fn first_model(&self) -> Vec<u8> {
        let mut rng = Rng::new(mix(self.seed));
        self.tensor_file(&mut |_| number(&mut rng))
    }

    /// Returns the state of a shard after a step. It is 0 before the first one.
    pub fn next_state(&self, state: u64, shard: u32, attempt: Attempt) -> u64 {
        let shard = if self.is_elastic { 0 } else { shard };
        if self.has_states { mix(state ^ attempt.arguments ^ !u64::from(shard)) } else { 0 }
    }

    /// Returns the gradient of a shard. It depends on the epoch of the attempt only if the job
    /// isn't deterministic.
    pub fn gradient(
        &self,
        model: &[u8],
        (round, shard): (u64, u32),
        state: u64,
        attempt: Attempt,
        payload: Payload,
    ) -> Vec<u8> {
        let noise = if self.is_deterministic { 0 } else { attempt.epoch };
        let seed = shard_seed(self.seed ^ state ^ attempt.arguments ^ noise, round, shard);
        let mut rng = Rng::new(mix(if payload == Payload::Different { !seed } else { seed }));
        let tensor_file =
            TensorFile::parse(model).expect("a verified model must be a valid tensor file");
        let narrow = tensor_file.tensors().filter(|(spec, _)| spec.dtype == Dtype::F32);
        let values: Vec<f32> = narrow.flat_map(|(_, data)| f32s(data)).collect();
        self.tensor_file(&mut |place| match payload {
            Payload::NotFinite if place == 0 => f32::NAN,
            Payload::Correct | Payload::Different | Payload::NotFinite => {
                0.125 * values[place] + number(&mut rng)
            }
        })
    }

    /// Returns whether the round of an elastic job waits for the main shard, as an evaluation does.
    pub fn needs_main(&self, round: u64) -> bool {
        self.is_elastic && round.is_multiple_of(3)
    }

    /// Returns the time that trainers report for a step. With long steps, a trainer that joins
    /// takes waiting shards from the others.
    pub fn reported_step_ms(&self) -> u32 {
        let has_waiting_shards = self.shards > self.workers;
        if has_waiting_shards && self.seed.is_multiple_of(4) { MOVED_STEP_MS_MIN as u32 } else { 0 }
    }

    /// Returns the weight of a shard's contribution.
    pub fn weight(&self, round: u64, shard: u32) -> f64 {
        1.0 + (shard_seed(self.seed, round, shard) % 64) as f64 / 10.0
    }

    fn tensor_file(&self, value: &mut dyn FnMut(usize) -> f32) -> Vec<u8> {
        let spec = |(name, shape): &(&str, Vec<usize>)| TensorSpec {
            name: (*name).to_owned(),
            dtype: Dtype::F32,
            shape: shape.clone(),
        };
        // Sums are in f64, so the rounding of an F32 tensor would hide their order.
        let wide = TensorSpec { name: "wide".to_owned(), dtype: Dtype::F64, shape: vec![1] };
        let layout = Layout::new(self.shapes.iter().map(spec).chain([wide]).collect())
            .expect("the layout of a scenario must be valid");
        // F64 tensors come first.
        let mut data = f64::from(value(0)).to_le_bytes().to_vec();
        data.extend((0..layout.elements() - 1).flat_map(|place| value(place).to_le_bytes()));
        layout.write_concatenated(&data).expect("the data must fit the layout")
    }

    /// For an elastic job, the ledger says which shards have taken part.
    fn present_shards(&self, round: u64, attempts: &BTreeMap<(u64, u32), Attempt>) -> Vec<u32> {
        let took_part = |shard: &u32| attempts.contains_key(&(round, *shard));
        let is_known = self.is_elastic && (0..self.shards).any(|shard| took_part(&shard));
        (0..self.shards).filter(|shard| !is_known || took_part(shard)).collect()
    }

    /// Returns the result of a run without faults. `attempts` has the attempt of each round and
    /// shard. Fails if the scenario is invalid.
    pub fn expected(
        &self,
        attempts: &BTreeMap<(u64, u32), Attempt>,
    ) -> Result<Expected, TrainError> {
        let combine =
            self.combine_of_spec.as_ref().or(self.combine.as_ref()).cloned().unwrap_or_default();
        let shards: Vec<u32> = (0..self.shards).collect();
        let mut model = self.first_model();
        let mut state = None;
        let mut shard_states = vec![0; shards.len()];
        let mut expected = Expected { models: vec![sha256(&model)], ..Expected::default() };
        for round in 0..self.rounds {
            let rule = RoundRule::from_proto(&self.optimizer, &combine, round)?;
            let present = self.present_shards(round, attempts);
            let mut sum = Aggregator::with_rule(&model, state.as_deref(), &present, rule)?;
            let mut digests = Vec::new();
            let mut shard_bytes = 0;
            for (shard, own) in shards.iter().zip(&mut shard_states) {
                let attempt = attempts.get(&(round, *shard)).copied().unwrap_or_default();
                let gradient =
                    self.gradient(&model, (round, *shard), *own, attempt, Payload::Correct);
                *own = self.next_state(*own, *shard, attempt);
                shard_bytes = gradient.len() + size_of_val(own);
                if present.contains(shard) {
                    sum.add(*shard, self.weight(round, *shard), &gradient)?;
                    digests.push(blake3(&gradient));
                }
            }
            let next = sum.finish()?;
            // The update is about as large as a gradient.
            let round_bytes =
                (shards.len() + 1) * shard_bytes + next.model.len() + next.state.len();
            expected.round_bytes = round_bytes as u64;
            expected.gradients.push(digests);
            expected.models.push(sha256(&next.model));
            expected.blake3s.push(blake3(&model));
            expected.states.push(blake3(&next.state));
            model = next.model;
            state = Some(next.state);
        }
        Ok(expected)
    }
}

/// Returns task data that run the script with this argument.
pub fn task_data(argument: u64) -> Vec<u8> {
    format!(r#"{{"script":"simulated.py","args":["{argument}"]}}"#).into_bytes()
}

/// Returns what a trainer writes into `OUTPUT`, and gives as its result, for the final model.
pub fn output_of(model_digest: &[u8; 32]) -> String {
    format!(r#"{{"model":"{:x}"}}"#, hash_bytes(model_digest))
}

/// Returns the part of a name that a job shares with its pipeline and its branches.
fn family(name: &str) -> &str {
    name.split_once(STEP).or_else(|| name.split_once(BRANCH)).map_or(name, |(first, _)| first)
}

fn submit(spec: JobSpec) -> Kind {
    Kind::submit_job(SubmitJob { spec: Some(spec).into(), ..SubmitJob::default() })
}

fn optimizer(rng: &mut Rng) -> Optimizer {
    const ALGORITHMS: [&str; 8] =
        ["sgd", "sgd", "adam", "adamw", "fedavg", "fedavgm", "fedadam", "diloco"];
    let algorithm = *rng.pick(&ALGORITHMS).unwrap_or(&"sgd");
    let mut optimizer =
        Optimizer { algorithm: algorithm.to_owned(), learning_rate: 0.05, ..Optimizer::default() };
    match algorithm {
        "fedavg" => optimizer.learning_rate = 1.0,
        "fedavgm" | "diloco" => optimizer.momentum = 0.9,
        "adam" | "adamw" | "fedadam" => {
            optimizer.beta1 = 0.9;
            optimizer.beta2 = 0.99;
            optimizer.epsilon = 1e-3;
        }
        _ if rng.chance(600) => optimizer.momentum = 0.9,
        _ => {}
    }
    optimizer.nesterov =
        matches!(algorithm, "sgd" | "diloco") && optimizer.momentum > 0.0 && rng.chance(500);
    if matches!(algorithm, "sgd" | "adam" | "adamw") && rng.chance(300) {
        optimizer.weight_decay = 0.01;
    }
    if algorithm != "fedavg" && rng.chance(300) {
        let mut schedule =
            LearningRateSchedule { warmup_rounds: rng.below(3), ..LearningRateSchedule::default() };
        if rng.chance(500) {
            schedule.kind = "cosine".to_owned();
            schedule.decay_rounds = 3;
            schedule.final_factor = 0.1;
        }
        optimizer.set_schedule(schedule);
    }
    optimizer.update_bits = *rng.pick(&[0, 0, 4, 8]).unwrap_or(&0);
    optimizer
}

fn combine(rng: &mut Rng) -> Combine {
    let mut combine = Combine::default();
    match rng.below(3) {
        0 => combine.strategy = "median".to_owned(),
        1 => {
            combine.strategy = "trimmed_mean".to_owned();
            combine.trim_fraction = 0.25;
        }
        _ => combine.clip_norm = 1.0,
    }
    combine
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use raftgrid_state_machine::check_training;

    use super::*;

    #[test]
    fn every_scenario_is_valid_and_can_run_to_its_end() {
        let mut rng = Rng::new(7);
        let mut algorithms = BTreeSet::new();
        let mut models = BTreeSet::new();
        for made in 0..300 {
            let kind = if rng.chance(300) { JobKind::Unruly } else { JobKind::Any };
            let name = TrainScenario::name(1, made, kind, (2, 4), &mut rng);
            let scenario = TrainScenario::new(&name).expect("a train job's name");
            let combine =
                scenario.combine_of_spec.clone().or(scenario.combine.clone()).unwrap_or_default();
            check_training(&scenario.optimizer, &combine)
                .unwrap_or_else(|why| panic!("{name}: {why}"));
            let expected =
                scenario.expected(&BTreeMap::new()).unwrap_or_else(|why| panic!("{name}: {why}"));
            assert_eq!(expected.models.len() as u64, scenario.rounds + 1);
            assert_eq!(
                TrainScenario::new(&name)
                    .expect("again")
                    .expected(&BTreeMap::new())
                    .expect("again")
                    .models,
                expected.models
            );
            algorithms.insert(scenario.optimizer.algorithm.clone());
            models.extend(expected.models.last().copied());
        }
        assert_eq!((algorithms.len(), models.len()), (7, 300));
        assert!(TrainScenario::new("job-1-2").is_none());
    }

    #[test]
    fn wrong_gradients_always_differ_from_the_correct_one() {
        let mut rng = Rng::new(3);
        let name = TrainScenario::name(0, 1, JobKind::Unruly, (2, 4), &mut rng);
        let scenario = TrainScenario::new(&name).expect("a train job's name");
        let model = scenario.first_model();
        let all = [Payload::Correct, Payload::Different, Payload::NotFinite]
            .map(|payload| scenario.gradient(&model, (1, 0), 7, Attempt::default(), payload));
        assert!(scenario.is_unruly && all[0] != all[1] && all[0] != all[2] && all[1] != all[2]);
        assert_eq!(
            all[0],
            scenario.gradient(&model, (1, 0), 7, Attempt::default(), Payload::Correct)
        );
    }
}
