//! A training is complete only with its outputs.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

/// Returns a job after its last round, and the epochs of its trainers.
fn trained() -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let mut spec = train_spec("job");
    spec.mut_train().trainers = 2;
    spec.mut_task().outputs.push("final".to_owned());
    let epochs = world.training_of(spec);
    (0..3).for_each(|round| world.whole_round("job", round, epochs[0]));
    assert_eq!(state(&world), (JobPhase::JOB_COMPLETED, true));
    (world, epochs)
}

fn state(world: &World) -> (JobPhase, bool) {
    (world.job("job").phase, world.job("job").awaits_outputs)
}

#[test]
fn trainers_that_are_lost_after_the_last_round_start_again_for_the_outputs() {
    let (mut world, epochs) = trained();
    for at in 0..2 {
        world.ok(expire(&trainer("job", at), epochs[at as usize]));
    }
    world.now_ms += 600_000;
    let epoch = world.assign(&trainer("job", 0), NODES[0]);
    world.ok(report(&trainer("job", 0), epoch, TaskStatus::COMPLETED, |_| ()));
    assert_eq!(state(&world), (JobPhase::JOB_COMPLETED, false));
}

#[test]
fn the_output_of_a_trainer_that_failed_does_not_count() {
    let (mut world, epochs) = trained();
    world.ok(report(&trainer("job", 0), epochs[0], TaskStatus::FAILED, |it| it.exit_code = 1));
    world.ok(report(&trainer("job", 1), epochs[1], TaskStatus::COMPLETED, |it| {
        it.missing_outputs.push("final".into())
    }));
    assert_eq!(state(&world), (JobPhase::JOB_FAILED, false));
    assert!(world.job("job").reason.starts_with("no task has stored the output final"));
}

#[test]
fn a_cancel_ends_the_wait_for_outputs() {
    let (mut world, epochs) = trained();
    for at in 0..2 {
        world.ok(expire(&trainer("job", at), epochs[at as usize]));
    }
    world.ok(Kind::cancel_job(CancelJob { job_id: "job".into(), ..CancelJob::default() }));
    assert_eq!(state(&world), (JobPhase::JOB_FAILED, false));
}
