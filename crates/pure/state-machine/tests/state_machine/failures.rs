//! The failures of train jobs, and why jobs wait.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, CommitModel, TaskStatus};
use raftgrid_state_machine::views;

use crate::common::*;

const JOB: &str = "digits";

fn failures(world: &World) -> (Vec<(String, u32)>, bool) {
    let found = views::job_failures(&world.rows, JOB).expect("memory").expect("the job exists");
    (
        found.failures.into_iter().map(|failure| (failure.what, failure.attempt)).collect(),
        found.is_incomplete,
    )
}

#[test]
fn a_job_keeps_more_failures_than_its_tasks_keep_attempts() {
    let mut world = World::with_nodes();
    let task = trainer(JOB, 0);
    let mut epoch = world.training(JOB, |train| {
        train.shards = 1;
        train.trainers = 1;
    })[0];
    world.ok(report(&task, epoch, TaskStatus::FAILED, |_| ()));
    let mut expected = vec![("failed".to_owned(), 1)];
    for attempt in 2..=130 {
        assert_eq!(failures(&world).1, attempt > 129);
        world.now_ms += 1_000;
        epoch = world.assign(&task, "node-a");
        world.ok(expire(&task, epoch));
        expected.push(("lost".to_owned(), attempt));
    }
    assert_eq!(failures(&world), (expected[2..].to_vec(), true));
}

#[test]
fn a_round_that_another_leader_commits_records_an_election() {
    let mut world = World::with_nodes();
    let epoch = world.training(JOB, |train| {
        train.shards = 1;
        train.trainers = 1;
        train.rounds = 9;
    })[0];
    let mut times = Vec::new();
    for (round, term) in (0..).zip([3, 3, 5, 5, 6]) {
        world.now_ms += 1_000;
        world.gradient(JOB, round, 0, 0, epoch, &format!("gradient {round}"));
        let model = world.next_model(JOB, round);
        world.ok(Kind::commit_model(CommitModel { term, ..model }));
        times.push(world.round(JOB, round).committed_at_ms);
    }
    let found =
        views::job_failures(&world.rows, JOB).expect("memory").expect("the job exists").failures;
    let found: Vec<_> =
        found.iter().map(|failure| (failure.what.as_str(), failure.at_ms)).collect();
    assert_eq!(found, [("election", times[2]), ("election", times[4])]);
}

#[test]
fn a_job_waits_while_none_of_its_tasks_has_a_node() {
    let mut world = World::with_nodes();
    let mut spec = train_spec(JOB);
    spec.mut_train().trainers = 2;
    world.ok(submit_job(spec));
    let waiting = |world: &World| {
        let row = views::job_row(&world.rows, JOB).expect("memory").expect("the job exists");
        views::waiting_task(&world.rows, &row).expect("memory")
    };
    assert_eq!(waiting(&world), Some(trainer(JOB, 0)));
    let epoch = world.assign(&trainer(JOB, 0), "node-a");
    assert_eq!(waiting(&world), None);
    world.ok(expire(&trainer(JOB, 0), epoch));
    assert_eq!(waiting(&world), Some(trainer(JOB, 1)), "it has never had a node");
}
