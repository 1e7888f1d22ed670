//! What the leader does with a round before it is sealed or committed.

use std::sync::Arc;

use crossbeam::channel::unbounded;
use protobuf::Message;
use raftgrid_aggregation::{Dtype, Layout, TensorSpec};
use raftgrid_fragments::coding::Coding;
use raftgrid_proto::v1::{
    ArtifactRow, AssignmentRow, CommitGradient, ContributionRow, JobPhase, JobRow, ModelPart,
    RoundPhase, RoundRow, ShardAssignment,
};
use raftgrid_state_machine::{Table, keys};

use crate::artifacts::joined::Joined;
use crate::artifacts::sources::SpooledFile;
use crate::log::views::Views;
use crate::pool::Executor;
use crate::ports::{CallError, ModelDigests, ModelQuery};
use crate::test_fixture::{TestFixture, logger};
use crate::timer::Timer;
use crate::training::aggregate::{RoundAggregator, SumCallback, SumPools};
use crate::training::expected_round::{Arrival, ExpectedRound};
use crate::training::models::{Models, OfferedUpdate};
use crate::training::small_rounds::missing_shards;

const JOB: u64 = 1;
const ROUND: u64 = 3;
/// The artifact of the round's model.
const MODEL: u64 = 7;

/// Returns a model or gradient with one number.
fn tensor(value: f32) -> Vec<u8> {
    let spec = TensorSpec { name: "w".to_owned(), dtype: Dtype::F32, shape: vec![1] };
    Layout::new(vec![spec]).unwrap().write_concatenated(&value.to_le_bytes()).unwrap()
}

/// An open round of a running job with two shards, as replica 1 sees it.
struct Round {
    fixture: TestFixture,
    job: JobRow,
    row: RoundRow,
}

impl Round {
    fn new() -> Self {
        let fixture = TestFixture::new(3);
        fixture.store(MODEL, Coding::copies(1), tensor(0.0), &[1, 2]);
        let mut job = JobRow { sequence: JOB, ..JobRow::default() };
        let it = job.mut_job();
        it.job_id = "digits".to_owned();
        it.phase = JobPhase::JOB_RUNNING;
        it.has_model = true;
        it.model_version = ROUND;
        it.model_artifact = MODEL.to_string();
        it.mut_optimizer().set_algorithm("sgd".to_owned());
        it.mut_optimizer().set_learning_rate(0.5);
        it.mut_spec().mut_train().set_shards(2);
        it.mut_spec().mut_train().set_rounds(10);
        fixture.rows.set(Table::JobById, b"digits".to_vec(), keys::number(JOB));
        fixture.rows.set(Table::Job, keys::number(JOB), job.write_to_bytes().unwrap());
        let mut round = Self { fixture, job, row: RoundRow::new() };
        round.change(|row| {
            row.round = ROUND;
            row.model_artifact = MODEL;
        });
        round
    }

    fn change(&mut self, change: impl FnOnce(&mut RoundRow)) {
        change(&mut self.row);
        self.fixture.rows.set(
            Table::Round,
            keys::pair(JOB, ROUND),
            self.row.write_to_bytes().unwrap(),
        );
    }

    fn file(&self, value: f32) -> SpooledFile {
        let mut writer = self.fixture.nodes[&1].files.create().unwrap();
        writer.write(&tensor(value)).unwrap();
        writer.finish(None, None).unwrap();
        SpooledFile(Arc::new(writer.reader().unwrap()))
    }

    fn arrival(&self, shard: u32, value: f32) -> Arrival {
        let file = self.file(value);
        let digest = file.0.digest().to_vec();
        let mut commit =
            CommitGradient { round: ROUND, shard, digest, ..CommitGradient::default() };
        commit.mut_description().weight_bits = 1.0_f64.to_bits();
        Arrival::new(&commit, file)
    }

    /// Adds a gradient to the ledger. Doesn't store its artifact.
    fn accept(&mut self, arrival: &Arrival, artifact_id: u64) {
        let row = ContributionRow { artifact_id, ..arrival.row.clone() };
        let key = keys::contribution(JOB, ROUND, row.shard);
        self.fixture.rows.set(Table::Contribution, key, row.write_to_bytes().unwrap());
        self.change(|row| row.accepted += 1);
    }

    fn assign(&self, shard: u32, task_id: &str, answered: bool) {
        let assignment =
            ShardAssignment { shard, task_id: task_id.to_owned(), ..ShardAssignment::default() };
        let key = keys::assignment(JOB, ROUND, &assignment);
        let row = AssignmentRow {
            assignment: Some(assignment).into(),
            answered,
            ..AssignmentRow::default()
        };
        self.fixture.rows.set(Table::Assignment, key, row.write_to_bytes().unwrap());
    }

    fn expected(&self, arrivals: &[&Arrival]) -> Option<ExpectedRound> {
        let arrivals: Vec<Arrival> = arrivals.iter().copied().cloned().collect();
        ExpectedRound::new(self.fixture.rows.view().0.as_ref(), &self.job, ROUND, &arrivals)
            .unwrap()
    }

    fn missing(&self) -> Option<Vec<u32>> {
        missing_shards(self.fixture.rows.view().0.as_ref(), &self.job, ROUND)
            .unwrap()
            .map(Vec::from_iter)
    }
}

#[test]
fn an_offered_update_is_served_only_during_the_offer_and_only_to_a_trainer() {
    let round = Round::new();
    let models = Models::new(round.fixture.nodes[&1].clone());
    let file = round.file(1.0);
    let open = |part: ModelPart, version: u64, lease_epoch: u64| {
        let job_id = "digits".to_owned();
        let version = Some(version);
        let opened = models.open(&ModelQuery {
            job_id,
            version,
            part,
            lease_epoch,
            ..ModelQuery::default()
        })?;
        Ok((opened.download.digest(), opened.update.map(|(_, model)| model)))
    };
    let model = ModelPart::PART_MODEL;
    let update = ModelPart::PART_UPDATE;
    let next = ModelDigests { sha256: vec![9; 32], blake3: vec![8; 32] };
    let offer = models.offer(
        &round.job,
        ROUND + 1,
        OfferedUpdate { file: Joined(vec![file.clone()]), model: next.clone() },
    );
    assert_eq!(open(update, ROUND + 1, 5), Ok((file.0.digest(), Some(next))));
    assert_eq!(open(model, ROUND, 5), Ok((round.file(0.0).0.digest(), None)));
    assert!(
        matches!(open(update, ROUND + 1, 0), Err(CallError::NotFound(_))),
        "the caller has no lease"
    );
    assert!(matches!(open(model, ROUND + 1, 5), Err(CallError::Unavailable(_))));
    drop(offer);
    assert!(matches!(open(update, ROUND + 1, 5), Err(CallError::Unavailable(_))));
}

#[test]
fn an_expected_round_has_the_first_gradient_of_each_shard() {
    let mut round = Round::new();
    let [zero, one, other] =
        [(0, 1.0), (1, 2.0), (1, 3.0)].map(|(shard, value)| round.arrival(shard, value));
    let check = |expected: Option<ExpectedRound>, ledger: [&Arrival; 2], files: &[&Arrival]| {
        let expected = expected.expect("it is complete");
        assert!(expected.ledger.iter().map(|row| &row.digest).eq(ledger.map(|it| &it.row.digest)));
        assert!(
            expected
                .files
                .iter()
                .map(|file| file.0.digest())
                .eq(files.iter().map(|it| it.file.0.digest()))
        );
    };
    assert!(round.expected(&[&zero]).is_none());
    assert!(round.expected(&[&one, &other]).is_none(), "shard 0 is missing");
    check(round.expected(&[&one, &other, &zero]), [&zero, &one], &[&one, &zero]);
    round.accept(&other, 11);
    assert!(round.expected(&[&one]).is_none(), "shard 0 is missing");
    check(round.expected(&[&one, &zero]), [&zero, &other], &[&zero]);
}

#[test]
fn only_an_open_round_that_waits_for_all_shards_is_expected() {
    let changes: [fn(&mut Round); 3] = [
        |round| round.job.mut_job().mut_spec().mut_train().set_quorum(1),
        |round| round.job.mut_job().set_phase(JobPhase::JOB_PAUSED),
        |round| round.change(|row| row.phase = RoundPhase::ROUND_SEALED),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut round = Round::new();
        let zero = round.arrival(0, 1.0);
        let one = round.arrival(1, 2.0);
        assert!(round.expected(&[&zero, &one]).is_some());
        change(&mut round);
        assert!(round.expected(&[&zero, &one]).is_none(), "change {number}");
    }
}

#[test]
fn a_small_round_waits_only_for_shards_that_can_arrive_together() {
    let assigned = |trainers: [&str; 2]| {
        let mut round = Round::new();
        (0..).zip(trainers).for_each(|(shard, task_id)| round.assign(shard, task_id, false));
        assert_eq!(round.missing(), None, "the model is a file");
        round.fixture.rows.put(&ArtifactRow {
            artifact_id: 8,
            inline: vec![1],
            ..ArtifactRow::default()
        });
        round.change(|row| {
            row.model_artifact = 8;
            row.optimizer_state_artifact = 8;
        });
        round
    };
    assert_eq!(assigned(["a", "b"]).missing(), Some(vec![0, 1]));
    let mut round = assigned(["a", "a"]);
    assert_eq!(round.missing(), None, "the trainer sends its second gradient only after an answer");
    let first = round.arrival(0, 1.0);
    round.accept(&first, 11);
    round.assign(0, "a", true);
    assert_eq!(round.missing(), Some(vec![1]));
}

#[test]
fn an_early_sum_is_used_and_equals_the_sum_of_the_stored_gradients() {
    let mut round = Round::new();
    let mut executor = Executor::Stepped(Vec::new());
    let artifacts = round.fixture.nodes[&1].clone();
    let timer = Timer::new(round.fixture.clock.clone());
    let models = Arc::new(Models::new(artifacts.clone()));
    let aggregator = Arc::new(RoundAggregator::new(
        artifacts,
        models,
        Arc::new(crate::test_fixture::NoWorkers),
        SumPools {
            stored: executor.pool("sum", 1, 2),
            updates: executor.pool("updates", 1, 2),
            sliced: executor.pool("sliced", 1, 2),
        },
        timer,
        logger(),
    ));
    let Executor::Stepped(queues) = executor else { unreachable!("it has no threads") };
    let sum = || {
        let (sender, result) = unbounded();
        let done: SumCallback =
            Box::new(move |commit| sender.send(commit).expect("the test listens"));
        assert!(aggregator.start("digits".to_owned(), ROUND, done));
        while let Some(job) = queues[0].take() {
            (job.work)();
        }
        result.try_recv().expect("the sum has ended")
    };
    let zero = round.arrival(0, 1.0);
    let one = round.arrival(1, 3.0);
    aggregator.start_early(round.expected(&[&one, &zero]).expect("it is complete"));
    round.accept(&zero, 10);
    round.accept(&one, 11);
    round.change(|row| row.phase = RoundPhase::ROUND_SEALED);
    let early = sum().expect("the early sum needs no artifacts");
    assert_eq!(early.model_digest, round.file(-1.0).0.digest());
    assert!(sum().is_err(), "any other sum needs them");
    round.fixture.store(10, Coding::copies(1), tensor(1.0), &[1, 2]);
    round.fixture.store(11, Coding::copies(1), tensor(3.0), &[1, 2]);
    assert_eq!(sum().expect("the artifacts exist"), early);
}
