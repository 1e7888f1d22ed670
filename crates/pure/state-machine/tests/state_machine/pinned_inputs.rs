//! A name of an input means one artifact, although it gets new versions.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

const DATA: &[u8] = br#"{"script":"train.py","inputs":{"table.csv":"table"}}"#;

/// Stores a new version of the input, and returns its id.
fn push(world: &mut World, text: &str) -> String {
    let Kind::begin_artifact(begin) = begin("", "file", "table", text) else { unreachable!() };
    let id = world.ok(Kind::begin_artifact(BeginArtifact { versioned: true, ..begin })).number;
    world.ok(commit_artifact(id, text));
    id.to_string()
}

fn pinned(world: &World, task_id: &str) -> String {
    world.task(task_id).pinned_inputs.iter().map(|it| it.value.as_str()).collect()
}

fn python(task_id: &str, after: Option<&str>) -> Kind {
    let mut task =
        SubmitTask { task_id: task_id.into(), task_type: "python".into(), ..SubmitTask::default() };
    task.task_data = DATA.to_vec();
    task.mut_spec()
        .depends_on
        .extend(after.map(|id| Dependency { task_id: id.into(), ..Dependency::default() }));
    Kind::submit_task(task)
}

#[test]
fn a_task_gets_the_version_of_its_submission_or_of_its_first_start() {
    let mut world = World::with_nodes();
    let first = push(&mut world, "1");
    world.ok(python("early", None));
    world.ok(python("late", Some("early")));
    let second = push(&mut world, "2");
    world.end("early", TaskStatus::COMPLETED);
    let epoch = world.assign("late", NODES[0]);
    world.ok(expire("late", epoch));
    push(&mut world, "3");
    world.ok(requeue("late"));
    world.assign("late", NODES[0]);
    assert_eq!([pinned(&world, "early"), pinned(&world, "late")], [first, second.clone()]);
    world.must(
        Kind::remove_artifact(RemoveArtifact { artifact: second, ..Default::default() }),
        Outcome::PRECONDITION,
    );
}

#[test]
fn trainers_keep_their_version_after_a_resumption_and_a_rewind() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("job");
    let first = push(&mut world, "1");
    spec.task_data = DATA.to_vec();
    spec.mut_train().trainers = 1;
    spec.mut_train().rounds = 9;
    let epoch = world.training_of(spec)[0];
    (0..2).for_each(|round| world.whole_round("job", round, epoch));
    push(&mut world, "2");
    for from_round in [0, 2] {
        world.ok(Kind::cancel_job(CancelJob { job_id: "job".into(), ..CancelJob::default() }));
        world.cancel_and_expire(&trainer("job", 0));
        let changes = Some(JobChanges { from_round, ..JobChanges::default() }).into();
        world.ok(Kind::resume_job(ResumeJob {
            job_id: "job".into(),
            changes,
            ..ResumeJob::default()
        }));
        assert_eq!(pinned(&world, &trainer("job", 0)), first);
    }
}

#[test]
fn the_trainings_of_a_sweep_get_one_version() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("sweep");
    let first = push(&mut world, "1");
    let train = spec.take_train();
    spec.mut_array().set_train(train);
    spec.mut_array().count = 2;
    spec.field_type = "training".into();
    spec.task_data = DATA.to_vec();
    world.ok(submit_job(spec));
    for index in 0..2 {
        world.ok(next_elements("sweep", index, 1));
        push(&mut world, &format!("later {index}"));
        assert_eq!(pinned(&world, &trainer(&format!("sweep/{index}"), 0)), first);
    }
}
