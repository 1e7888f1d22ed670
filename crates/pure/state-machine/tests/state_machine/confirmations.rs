//! How the ledger learns the hash of a model that only workers have computed.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const JOB: &str = "digits";

/// A job in round 1, whose model no replica has derived. Shard i is computed on node i.
struct Training {
    world: World,
    epochs: Vec<u64>,
    first_commit: CommitModel,
}

impl Training {
    fn new(rounds: u64) -> Self {
        let mut world = World::with_nodes();
        let epochs = world.training(JOB, |train| train.rounds = rounds);
        world.leaves_models_derived = true;
        for shard in 0..2 {
            world.gradient(JOB, 0, shard, shard, epochs[shard as usize], &format!("g0.{shard}"));
        }
        let first_commit = world.next_model(JOB, 0);
        world.ok(Kind::commit_model(first_commit.clone()));
        Self { world, epochs, first_commit }
    }

    fn gradient(&self, shard: u32, worker: u32, model_blake3: Vec<u8>) -> CommitGradient {
        let epoch = self.epochs[worker as usize];
        let text = format!("g1.{shard}");
        let kind = gradient(JOB, 1, shard, &trainer(JOB, worker), epoch, 0, &text);
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.mut_description().model_blake3 = model_blake3;
        commit
    }

    fn offer(&mut self, shard: u32, worker: u32, model_blake3: Vec<u8>) -> CommandReply {
        let mut commit = self.gradient(shard, worker, model_blake3);
        commit.mut_holder().address = "10.0.0.1:7".into();
        self.world.run(Kind::commit_gradient(commit))
    }

    fn commit_round(&mut self) -> Outcome {
        let commit = self.world.next_model(JOB, 1);
        self.world.run(Kind::commit_model(commit)).outcome
    }

    fn confirm(&mut self) {
        self.world.ok(Kind::confirm_model(confirmation_of(&self.first_commit)));
    }

    fn faulty_nodes(&self) -> Vec<String> {
        self.world.job(JOB).faulty_nodes.into_vec()
    }
}

fn right() -> Vec<u8> {
    model_blake3(JOB, 1)
}

fn wrong() -> Vec<u8> {
    sha("a model with a flipped bit")
}

#[test]
fn two_nodes_that_agree_need_no_replica() {
    let mut training = Training::new(3);
    training.offer(0, 0, right());
    training.offer(1, 1, right());
    assert_eq!(training.commit_round(), Outcome::OK);
    assert_eq!(training.world.round(JOB, 1).model_blake3, right());
}

#[test]
fn one_node_is_no_witness_of_itself() {
    let mut training = Training::new(3);
    training.offer(0, 0, right());
    training.offer(1, 0, right());
    assert_eq!(training.commit_round(), Outcome::PRECONDITION);
    training.confirm();
    assert_eq!(training.commit_round(), Outcome::OK);
}

#[test]
fn a_replica_decides_between_two_nodes_and_the_wrong_one_is_named() {
    for faulty in 0..2 {
        let mut training = Training::new(3);
        for shard in 0..2 {
            training.offer(shard, shard, if shard == faulty { wrong() } else { right() });
        }
        assert_eq!(training.commit_round(), Outcome::PRECONDITION);
        training.confirm();
        assert_eq!(training.faulty_nodes(), [NODES[faulty as usize]]);
        assert_eq!(training.world.round(JOB, 1).phase, RoundPhase::ROUND_OPEN);
        assert!(training.world.row(&trainer(JOB, faulty)).must_restart);

        training.offer(faulty, 1 - faulty, right());
        assert_eq!(training.commit_round(), Outcome::OK);
        assert_eq!(training.world.audit(JOB).mismatches, 0);
    }
}

#[test]
fn a_gradient_of_another_model_than_the_confirmed_one_is_refused() {
    let mut training = Training::new(3);
    training.confirm();
    let refused = training.offer(1, 1, wrong());
    assert_eq!(refused.outcome, Outcome::STALE);
    assert!(refused.message.contains("node node-b is faulty"), "{}", refused.message);
    assert_eq!(training.faulty_nodes(), ["node-b"]);
}

#[test]
fn a_stored_gradient_is_acknowledged_only_for_a_confirmed_model() {
    let mut training = Training::new(3);
    let mut stored = training.gradient(0, 0, right());
    stored.artifact_id = training.world.begin(JOB, "gradient", "g1.0");
    training.world.must(Kind::commit_gradient(stored.clone()), Outcome::PRECONDITION);
    training.confirm();
    training.world.ok(Kind::commit_gradient(stored));
}

#[test]
fn a_replica_cannot_change_the_hash_on_which_the_nodes_have_agreed() {
    let mut training = Training::new(3);
    training.offer(0, 0, right());
    training.offer(1, 1, right());
    training.commit_round();
    let other = ConfirmModel { blake3: wrong(), ..confirmation_of(&training.first_commit) };
    training.world.must(Kind::confirm_model(other), Outcome::MISMATCH);
}

#[test]
fn a_job_completes_when_its_last_model_is_stored() {
    let mut training = Training::new(1);
    training.confirm();
    assert_eq!(training.world.job(JOB).phase, JobPhase::JOB_STORING);
    training.world.store_model(&training.first_commit);
    let job = training.world.job(JOB);
    assert_eq!((job.phase, job.model_digest), (JobPhase::JOB_COMPLETED, sha(&model_text(JOB, 1))));
}

#[test]
fn a_job_that_is_cancelled_before_its_last_model_is_stored_can_be_resumed() {
    // Without a limit of rounds, and with the one that it has.
    for rounds in [0, 1] {
        let mut training = Training::new(1);
        let world = &mut training.world;
        world.ok(report(&trainer(JOB, 0), training.epochs[0], TaskStatus::COMPLETED, |report| {
            report.result_data = "{}".into();
        }));
        world.ok(Kind::cancel_job(CancelJob { job_id: JOB.into(), ..CancelJob::default() }));
        let mut resume = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
        resume.mut_changes().rounds = rounds;
        world.ok(Kind::resume_job(resume));
        world.store_model(&training.first_commit);
        let job = world.job(JOB);
        assert_eq!((job.phase, &*job.result_json), (JobPhase::JOB_COMPLETED, "{}"));
    }
}

#[test]
fn a_job_that_has_diverged_fails_with_the_model_before() {
    for rounds in [1, 3] {
        let mut training = Training::new(rounds);
        let divergence = "tensor `w` is not finite".to_owned();
        let report = ConfirmModel { divergence, ..confirmation_of(&training.first_commit) };
        training.world.ok(Kind::confirm_model(report));
        let job = training.world.job(JOB);
        assert_eq!(job.phase, JobPhase::JOB_FAILED);
        assert_eq!(job.reason, "round 1 has diverged: tensor `w` is not finite");
        let latest = views::find_artifact(&training.world.rows, &format!("{JOB}/model@latest"));
        assert_eq!(latest.expect("memory").expect("it is kept").digest, sha("m0"));
    }
}
