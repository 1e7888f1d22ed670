//! A job is complete only with its outputs, and they are those of an attempt that completed.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

const FINAL: &str = "job/outputs/final";

/// Returns a job after its last round, and the epochs of its two trainers.
fn trained_with(change: impl FnOnce(&mut TaskSpec)) -> (World, Vec<u64>) {
    let mut world = World::with_nodes();
    let mut spec = train_spec("job");
    spec.mut_train().keep_bytes = 0;
    change(spec.mut_task());
    let epochs = world.training_of(spec);
    (0..3).for_each(|round| world.whole_round("job", round, epochs[0]));
    assert_eq!(world.job("job").phase, JobPhase::JOB_STORING);
    (world, epochs)
}

fn trained() -> (World, Vec<u64>) {
    trained_with(|task| task.outputs.push("final".into()))
}

/// Begins an output as a worker does.
fn begin_output(owner: &str, text: &str) -> Kind {
    let name = format!("{owner}/outputs/final");
    let Kind::begin_artifact(upload) = begin("", "output", &name, text) else { unreachable!() };
    Kind::begin_artifact(BeginArtifact { versioned: true, keep: 1, ..upload })
}

fn store(world: &mut World, task_id: &str, text: &str) -> String {
    let artifact_id = world.ok(begin_output(task_id, text)).number;
    world.ok(commit_artifact(artifact_id, text)).id
}

fn complete_with(world: &mut World, task_id: &str, epoch: u64, text: &str) {
    let output = store(world, task_id, text);
    world.ok(report(task_id, epoch, TaskStatus::COMPLETED, |it| it.output_artifacts.push(output)));
}

fn fail_with(world: &mut World, task_id: &str, epoch: u64, text: &str) {
    store(world, task_id, text);
    world.ok(report(task_id, epoch, TaskStatus::FAILED, |it| it.exit_code = 1));
}

fn digest(world: &World, name: &str) -> Option<Vec<u8>> {
    views::find_artifact(&world.rows, name).expect("memory").map(|row| row.digest)
}

/// Returns a task in its second attempt, and the epoch of that attempt.
fn second_attempt() -> (World, u64) {
    let mut world = World::with_nodes();
    let epoch = world.running("job", |spec| spec.optional_outputs.push("final".into()));
    store(&mut world, "job", "torn");
    world.ok(expire("job", epoch));
    world.now_ms += 600_000;
    let epoch = world.assign("job", NODES[1]);
    (world, epoch)
}

#[test]
fn a_torn_file_of_another_trainer_does_not_replace_the_output() {
    let (mut world, epochs) = trained();
    complete_with(&mut world, &trainer("job", 0), epochs[0], "whole");
    assert_eq!(world.job("job").phase, JobPhase::JOB_COMPLETED);
    fail_with(&mut world, &trainer("job", 1), epochs[1], "torn");
    world.must(begin_output("job", "by hand"), Outcome::PRECONDITION);
    assert_eq!(digest(&world, FINAL), Some(sha("whole")));
}

#[test]
fn a_resumed_job_keeps_its_output_until_it_completes_again() {
    for from_round in [0, 2] {
        let (mut world, epochs) = trained();
        let first = trainer("job", 0);
        complete_with(&mut world, &first, epochs[0], "old");
        complete_with(&mut world, &trainer("job", 1), epochs[1], "late");
        let mut resume = ResumeJob { job_id: "job".into(), ..ResumeJob::default() };
        resume.set_changes(JobChanges { rounds: 4, from_round, ..JobChanges::default() });
        world.ok(Kind::resume_job(resume));
        world.ok(Kind::delete_ended(DeleteEnded { job_sequences: vec![1], ..Default::default() }));
        let epoch = world.assign(&first, NODES[0]);
        if from_round > 0 {
            let model = world.begin("job", "model", "m0");
            world.ok(model_0("job", epoch, model, "m0"));
        }
        for round in world.job("job").rounds_committed..4 {
            world.whole_round("job", round, epoch);
        }
        store(&mut world, &first, "torn");
        assert_eq!(digest(&world, FINAL), Some(sha("old")));
        complete_with(&mut world, &first, epoch, "new");
        assert_eq!(digest(&world, FINAL), Some(sha("new")));

        world.ok(Kind::remove_job(RemoveJob { job_id: "job".into(), ..RemoveJob::default() }));
        assert_eq!(views::principal_bytes(&world.rows, "").expect("memory"), 0);
    }
}

#[test]
fn a_job_waits_for_an_optional_output_that_a_running_trainer_may_write() {
    let (mut world, epochs) = trained_with(|task| task.optional_outputs.push("final".into()));
    world.ok(report(&trainer("job", 0), epochs[0], TaskStatus::COMPLETED, |_| ()));
    assert_eq!(world.job("job").phase, JobPhase::JOB_STORING);
    complete_with(&mut world, &trainer("job", 1), epochs[1], "whole");
    assert_eq!(world.job("job").get_outputs(), [FINAL]);
}

#[test]
fn the_file_of_an_earlier_attempt_is_no_output_of_a_completed_task() {
    let (mut world, epoch) = second_attempt();
    world.ok(report("job", epoch, TaskStatus::COMPLETED, |_| ()));
    assert_eq!(digest(&world, FINAL), None);
    assert_eq!(digest(&world, "job/earlier/final"), Some(sha("torn")));
}

#[test]
fn the_upload_of_a_lost_attempt_is_refused_after_the_task_has_completed() {
    let (mut world, epoch) = second_attempt();
    let late = world.ok(begin_output("job", "late")).number;
    complete_with(&mut world, "job", epoch, "whole");
    world.must(commit_artifact(late, "late"), Outcome::PRECONDITION);
    assert_eq!(digest(&world, FINAL), Some(sha("whole")));
}

#[test]
fn a_task_runs_again_if_a_lost_attempt_has_replaced_its_output() {
    let (mut world, epoch) = second_attempt();
    let own = store(&mut world, "job", "whole");
    store(&mut world, "job", "late");
    world.ok(report("job", epoch, TaskStatus::COMPLETED, |it| it.output_artifacts.push(own)));
    assert_eq!(world.task("job").status, TaskStatus::PENDING);
}

#[test]
fn trainers_that_are_lost_after_the_last_round_start_again_for_the_outputs() {
    let (mut world, epochs) = trained();
    for at in 0..2 {
        world.ok(expire(&trainer("job", at), epochs[at as usize]));
    }
    world.now_ms += 600_000;
    let epoch = world.assign(&trainer("job", 0), NODES[0]);
    complete_with(&mut world, &trainer("job", 0), epoch, "whole");
    assert_eq!(world.job("job").phase, JobPhase::JOB_COMPLETED);
}

#[test]
fn the_only_trainer_that_writes_an_output_starts_again_after_a_kill() {
    let (mut world, epochs) = trained();
    world.ok(report(&trainer("job", 1), epochs[1], TaskStatus::COMPLETED, |_| ()));
    fail_with(&mut world, &trainer("job", 0), epochs[0], "torn");
    world.now_ms += 600_000;
    let epoch = world.assign(&trainer("job", 0), NODES[0]);
    complete_with(&mut world, &trainer("job", 0), epoch, "whole");
    assert_eq!(digest(&world, FINAL), Some(sha("whole")));
}

#[test]
fn the_output_of_a_trainer_that_failed_does_not_count() {
    let (mut world, epochs) = trained_with(|task| {
        task.outputs.push("final".into());
        task.retries_given = true;
        task.max_retries = 0;
    });
    fail_with(&mut world, &trainer("job", 0), epochs[0], "torn");
    world.ok(report(&trainer("job", 1), epochs[1], TaskStatus::COMPLETED, |_| ()));
    assert_eq!(world.job("job").phase, JobPhase::JOB_FAILED);
    assert!(world.job("job").reason.starts_with("no task has stored the output final"));
    assert_eq!(digest(&world, FINAL), None);
}

#[test]
fn a_cancel_ends_the_wait_for_outputs() {
    let (mut world, _) = trained();
    world.ok(Kind::cancel_job(CancelJob { job_id: "job".into(), ..CancelJob::default() }));
    assert_eq!(world.job("job").phase, JobPhase::JOB_CANCELLED);
}

#[test]
fn the_file_of_a_trainer_that_has_left_early_is_no_output() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("job");
    spec.mut_task().outputs.push("final".into());
    let epochs = world.training_of(spec);
    complete_with(&mut world, &trainer("job", 1), epochs[1], "of round 0");
    (0..3).for_each(|round| world.whole_round("job", round, epochs[0]));
    world.ok(report(&trainer("job", 0), epochs[0], TaskStatus::COMPLETED, |_| ()));
    assert_eq!((world.job("job").phase, digest(&world, FINAL)), (JobPhase::JOB_FAILED, None));
}

#[test]
fn a_faulty_node_does_not_give_the_output_if_another_can() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("job");
    spec.mut_task().outputs.push("final".into());
    spec.mut_train().trainers = 3;
    let epochs = world.training_of(spec);
    for (at, text) in [(0, "right"), (1, "wrong"), (2, "right")] {
        let epoch = epochs[at as usize];
        world.ok(assign_shards("job", 0, vec![lease(0, &trainer("job", at), epoch, at > 0)]));
        world.gradient("job", 0, 0, at, epoch, text);
    }
    world.ok(Kind::stop_job(StopJob { job_id: "job".into(), ..StopJob::default() }));
    complete_with(&mut world, &trainer("job", 1), epochs[1], "wrong");
    complete_with(&mut world, &trainer("job", 0), epochs[0], "right");
    assert_eq!(digest(&world, FINAL), Some(sha("right")));
}
