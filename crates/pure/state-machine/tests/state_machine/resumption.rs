//! Trainings that are stopped, and that continue after they have ended.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const JOB: &str = "digits";

/// Returns a job with two shards and one trainer, after the first of its two rounds, and the
/// trainer's epoch.
fn after_one_round() -> (World, u64) {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |it| {
        it.shards = 2;
        it.trainers = 1;
        it.rounds = 2;
    })[0];
    world.whole_round(JOB, 0, epoch);
    (world, epoch)
}

fn resume_job(change: impl FnOnce(&mut JobChanges)) -> Kind {
    let mut resume = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
    change(resume.mut_changes());
    Kind::resume_job(resume)
}

fn stop_by(epoch: u64) -> Kind {
    Kind::stop_job(StopJob { task_id: trainer(JOB, 0), epoch, ..StopJob::default() })
}

fn end_trainer(world: &mut World, epoch: u64) {
    world.ok(report(&trainer(JOB, 0), epoch, TaskStatus::COMPLETED, |_| ()));
}

fn bundle(world: &mut World, text: &str) -> String {
    let artifact = world.begin("", "bundle", text);
    world.ok(commit_artifact(artifact, text));
    artifact.to_string()
}

#[test]
fn a_completed_job_continues_with_more_rounds_and_the_same_ledger() {
    let (mut world, epoch) = after_one_round();
    world.whole_round(JOB, 1, epoch);
    let reply = world.must(resume_job(|it| it.rounds = 3), Outcome::PRECONDITION);
    assert!(reply.message.contains("still stopping"), "{}", reply.message);
    end_trainer(&mut world, epoch);
    world.must(resume_job(|_| ()), Outcome::PRECONDITION);
    world.must(resume_job(|it| it.rounds = 2), Outcome::PRECONDITION);

    world.ok(resume_job(|it| it.rounds = 3));
    world.must(resume_job(|_| ()), Outcome::EXISTING);
    world.must(resume_job(|it| it.rounds = 4), Outcome::PRECONDITION);
    assert_eq!(
        world.gradient(JOB, 2, 0, 0, epoch, "of the old trainer").outcome,
        Outcome::STALE_LEASE
    );
    let epoch = world.assign(&trainer(JOB, 0), NODES[0]);
    world.whole_round(JOB, 2, epoch);
    assert_eq!(
        (world.job(JOB).phase, world.task(&trainer(JOB, 0)).attempt),
        (JobPhase::JOB_COMPLETED, 2)
    );
    assert_eq!(
        world.audit(JOB).get_lineage(),
        ["completed after 2 rounds, and resumed, up to round 3"]
    );
    world.check();

    let mut whole = World::with_nodes();
    let epoch = whole.training(JOB, |it| {
        it.shards = 2;
        it.trainers = 1;
        it.rounds = 3;
    })[0];
    (0..3).for_each(|round| whole.whole_round(JOB, round, epoch));
    assert_eq!(world.job(JOB).ledger_hash, whole.job(JOB).ledger_hash);
}

#[test]
fn a_job_without_trainers_pauses_and_keeps_the_gradients_of_its_round() {
    let (mut world, epoch) = after_one_round();
    world.gradient(JOB, 1, 0, 0, epoch, "first");
    end_trainer(&mut world, epoch);
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_PAUSED);
    world.ok(resume_job(|_| ()));
    let epoch = world.assign(&trainer(JOB, 0), NODES[0]);
    world.gradient(JOB, 1, 1, 0, epoch, "second");
    assert_eq!(world.round(JOB, 1).phase, RoundPhase::ROUND_SEALED);
    world.check();
}

#[test]
fn a_stop_and_a_resume_start_trainers_only_for_the_outputs() {
    let mut world = World::with_nodes();
    let mut spec = train_spec(JOB);
    spec.mut_train().trainers = 1;
    spec.mut_train().rounds = 2;
    spec.mut_task().outputs.push("best.pt".into());
    let epoch = world.training_of(spec)[0];
    world.whole_round(JOB, 0, epoch);
    end_trainer(&mut world, epoch);
    world.ok(Kind::stop_job(StopJob { job_id: JOB.into(), ..StopJob::default() }));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_STORING);
    let epoch = world.assign(&trainer(JOB, 0), NODES[0]);
    end_trainer(&mut world, epoch);
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_FAILED);
    assert!(world.job(JOB).reason.contains("best.pt"), "{}", world.job(JOB).reason);

    let mut only_for_outputs = ResumeJob { job_id: JOB.into(), ..ResumeJob::default() };
    only_for_outputs.mut_changes().rounds = 1;
    world.ok(Kind::resume_job(only_for_outputs));
    assert_eq!(world.job(JOB).phase, JobPhase::JOB_STORING);
    world.assign(&trainer(JOB, 0), NODES[0]);
}

#[test]
fn a_trainer_with_a_lease_stops_its_job_as_a_success() {
    let (mut world, epoch) = after_one_round();
    world.gradient(JOB, 1, 0, 0, epoch, "first");
    world.must(stop_by(epoch + 1), Outcome::STALE_LEASE);
    world.ok(stop_by(epoch));
    world.must(stop_by(epoch), Outcome::EXISTING);
    let job = world.job(JOB);
    assert_eq!((job.phase, job.stopped, job.model_version), (JobPhase::JOB_COMPLETED, true, 1));
    assert_eq!(world.gradient(JOB, 1, 1, 0, epoch, "second").outcome, Outcome::STALE);
    assert_eq!(world.task(&trainer(JOB, 0)).status, TaskStatus::ASSIGNED, "it finishes its script");
    world.check();

    end_trainer(&mut world, epoch);
    let before = views::contributions(&world.rows, JOB, 1).expect("memory");
    world.ok(resume_job(|_| ()));
    let after = views::contributions(&world.rows, JOB, 1).expect("memory");
    assert!(
        after[0] != before[0] && after[0].digest == before[0].digest,
        "the leader learns only of changed rows"
    );
    assert!(!world.job(JOB).stopped);
    world.check();
}

#[test]
fn corrected_code_replaces_the_old_bundle() {
    let mut world = World::with_nodes();
    let old = bundle(&mut world, "old");
    let new = bundle(&mut world, "new");
    let mut spec = train_spec(JOB);
    spec.mut_train().trainers = 1;
    spec.mut_task().bundle_artifact = old.clone();
    let epoch = world.training_of(spec)[0];
    world.whole_round(JOB, 0, epoch);
    end_trainer(&mut world, epoch);
    world.must(resume_job(|it| it.task_data = b"{}".to_vec()), Outcome::INVALID);
    world.ok(resume_job(|it| it.mut_task().bundle_artifact.clone_from(&new)));
    assert_eq!(world.task(&trainer(JOB, 0)).get_spec().bundle_artifact, new);
    assert_eq!(world.job(JOB).get_spec().bundle_digest, sha("new"));
    assert_eq!(views::find_artifact(&world.rows, &old).expect("memory"), None);
    assert!(world.audit(JOB).lineage[0].contains("with the code"));
    world.check();
}
