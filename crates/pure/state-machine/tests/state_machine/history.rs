//! Optional history gives way to training, and nothing of a job outlives it.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

const ROUNDS: u64 = 30;
/// Two gradients, a model and a state, as `whole_round` makes them for a name with three letters.
const ROUND_BYTES: u64 = 2 * 9 + 7 + 7;

fn with_quota(artifact_bytes: u64) -> World {
    let mut world = World::with_nodes();
    let mut command = SetGroupQuota { group: "a".into(), ..SetGroupQuota::default() };
    command.mut_quota().artifact_bytes = artifact_bytes;
    world.ok(Kind::set_group_quota(command));
    world
}

/// Trains a job of the group until it ends or pauses.
fn train(world: &mut World, name: &str) -> JobPhase {
    let mut spec = train_spec(name);
    spec.mut_train().trainers = 1;
    spec.mut_train().rounds = ROUNDS;
    spec.mut_train().keep_bytes = 0;
    world.ok_as(ANNA, submit_job(spec));
    let epoch = world.assign(&trainer(name, 0), NODES[0]);
    let model = world.begin(name, "model", "m0");
    world.ok(model_0(name, epoch, model, "m0"));
    world.unchecked = true;
    while world.job(name).phase == JobPhase::JOB_RUNNING {
        world.whole_round(name, world.job(name).rounds_committed, epoch);
    }
    world.unchecked = false;
    world.ok(report(&trainer(name, 0), epoch, TaskStatus::COMPLETED, |_| ()));
    world.job(name).phase
}

#[test]
fn a_job_finishes_if_three_rounds_fit_its_quota() {
    assert_eq!(train(&mut with_quota(3 * ROUND_BYTES), "one"), JobPhase::JOB_COMPLETED);
    assert_eq!(train(&mut with_quota(ROUND_BYTES), "one"), JobPhase::JOB_PAUSED);
}

#[test]
fn the_history_of_earlier_jobs_shrinks_before_a_job_pauses() {
    let mut world = with_quota(12 * ROUND_BYTES);
    train(&mut world, "one");
    assert!(world.job("one").kept_rounds.len() > 9, "it uses the space while no job needs it");
    for name in ["two", "six", "ten"] {
        assert_eq!(train(&mut world, name), JobPhase::JOB_COMPLETED);
    }
    assert_eq!(world.job("one").kept_rounds.last(), Some(&ROUNDS));
    assert_eq!(world.audit("one").lost, 0);
}

#[test]
fn a_state_that_no_gradient_names_counts_for_the_quota_and_goes_with_its_job() {
    let mut world = with_quota(12 * ROUND_BYTES);
    train(&mut world, "one");
    let too_large = begin("one", "shard-state", "", &"x".repeat(12 * ROUND_BYTES as usize));
    world.must_as(ANNA, too_large, Outcome::PRECONDITION);
    let state = world.ok_as(ANNA, begin("one", "shard-state", "", "state")).number;
    world.ok(commit_artifact(state, "state"));
    world.ok(Kind::remove_job(RemoveJob { job_id: "one".into(), ..RemoveJob::default() }));
    assert_eq!(world.usage("a").artifact_bytes, 0);
}

#[test]
fn the_history_also_fits_the_limit_of_its_owner() {
    let mut world = World::with_nodes();
    let epoch = world.training("one", |train| {
        train.shards = 1;
        train.rounds = ROUNDS;
        train.keep_bytes = 0;
    })[0];
    let principal_bytes_max = 4 * ROUND_BYTES;
    for round in 0..ROUNDS {
        world.gradient("one", round, 0, 0, epoch, "gradient");
        let model = world.next_model("one", round);
        world.ok(Kind::commit_model(CommitModel { principal_bytes_max, ..model }));
    }
    let used = raftgrid_state_machine::views::principal_bytes(&world.rows, "").expect("memory");
    assert!(used <= principal_bytes_max, "{used}");
}

#[test]
fn the_history_gives_way_to_an_upload_only_if_that_fits_then() {
    let mut world = with_quota(12 * ROUND_BYTES);
    train(&mut world, "one");
    let upload = |rounds| begin("", "file", "", &"x".repeat(rounds * ROUND_BYTES as usize));
    let kept = world.job("one").kept_rounds;
    world.must_as(ANNA, upload(11), Outcome::PRECONDITION);
    assert_eq!(world.job("one").kept_rounds, kept);
    world.ok_as(ANNA, upload(8));
}
