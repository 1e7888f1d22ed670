//! New code or arguments never compute an old step.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

/// Returns a job that was cancelled after shard 0 had contributed to round 1.
fn cancelled(replayed_rounds: u32) -> World {
    let mut world = World::with_nodes();
    let epoch = world.training("job", |train| train.trainers = 1)[0];
    world.whole_round("job", 0, epoch);
    let artifact = world.begin("job", "gradient", "old");
    let kind = gradient("job", 1, 0, &trainer("job", 0), epoch, artifact, "old");
    let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
    commit.mut_description().replayed_rounds = replayed_rounds;
    world.ok(Kind::commit_gradient(commit));
    world.ok(Kind::cancel_job(CancelJob { job_id: "job".into(), ..CancelJob::default() }));
    world.cancel_and_expire(&trainer("job", 0));
    world
}

fn resume_with(change: impl FnOnce(&mut JobChanges)) -> Kind {
    let mut resume = ResumeJob { job_id: "job".into(), ..ResumeJob::default() };
    change(resume.mut_changes());
    Kind::resume_job(resume)
}

fn new_arguments(changes: &mut JobChanges) {
    changes.task_data = br#"{"script":"train.py","args":["--slow"]}"#.to_vec();
}

#[test]
fn a_change_is_refused_before_a_replay_and_the_refusal_names_a_round_that_works() {
    let mut world = cancelled(1);
    let refusal = world.must(resume_with(new_arguments), Outcome::PRECONDITION).message;
    assert!(refusal.ends_with("add --from-round 1"), "{refusal}");
    world.must(resume_with(|it| it.mut_task().requirements = "six".into()), Outcome::PRECONDITION);
    world.clone().ok(resume_with(|it| it.mut_task().priority = 7));
    world.ok(resume_with(|it| {
        new_arguments(it);
        it.from_round = 1;
    }));
}

#[test]
fn a_step_from_before_a_change_is_not_compared_with_the_new_program() {
    let mut world = cancelled(0);
    world.ok(resume_with(new_arguments));
    let epoch = world.assign(&trainer("job", 0), NODES[0]);
    world.ok(assign_shards("job", 1, vec![lease(0, &trainer("job", 0), epoch, true)]));
    assert_eq!(world.gradient("job", 1, 0, 0, epoch, "new").outcome, Outcome::STALE);
}

#[test]
fn the_state_of_an_offer_does_not_count_because_the_offer_will_be_withdrawn() {
    let mut world = World::with_nodes();
    let epoch = world.training("job", |train| {
        train.trainers = 1;
        train.shards = 1;
    })[0];
    let offer = |round, replayed_rounds| {
        let kind = gradient("job", round, 0, &trainer("job", 0), epoch, 0, "g");
        let Kind::commit_gradient(mut commit) = kind else { unreachable!() };
        commit.mut_holder().set_token("secret".to_owned());
        commit.mut_description().replayed_rounds = replayed_rounds;
        Kind::commit_gradient(commit)
    };
    world.must(offer(0, 1), Outcome::OFFERED);
    let model = world.next_model("job", 0);
    world.ok(Kind::commit_model(model));
    world.must(offer(1, 0), Outcome::OFFERED);
    world.ok(Kind::cancel_job(CancelJob { job_id: "job".into(), ..CancelJob::default() }));
    world.cancel_and_expire(&trainer("job", 0));
    world.must(resume_with(new_arguments), Outcome::PRECONDITION);
    world.ok(resume_with(|_| ()));
}
