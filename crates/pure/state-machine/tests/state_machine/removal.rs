//! Ended jobs and tasks are deleted with everything that belongs to them.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{KvWrite, Table, views};

const JOB: &str = "digits";

fn remove(job_id: &str) -> Kind {
    Kind::remove_job(RemoveJob { job_id: job_id.into(), ..RemoveJob::default() })
}

fn delete_ended(job_sequences: Vec<u64>, task_sequences: Vec<u64>) -> Kind {
    Kind::delete_ended(DeleteEnded { job_sequences, task_sequences, ..DeleteEnded::default() })
}

/// The number of rows that stand for work. Clocks, counters and artifacts that replicas still have
/// to delete don't count.
fn rows_of_work(world: &World) -> usize {
    let others =
        [Table::Meta, Table::Digest, Table::Node, Table::Artifact, Table::Usage, Table::Accounting];
    world.rows.iter().filter(|(table, _, _)| !others.contains(table)).count()
}

fn artifact_state(world: &World, id: u64) -> Option<ArtifactState> {
    views::artifact_row(&world.rows, id).expect("memory").map(|row| row.state)
}

fn bundle(world: &mut World, text: &str) -> u64 {
    let id = world.begin("", "bundle", text);
    world.ok(commit_artifact(id, text));
    id
}

#[test]
fn a_removed_job_leaves_nothing_behind() {
    let mut world = World::with_nodes();
    let code = bundle(&mut world, "code");
    let mut spec = train_spec(JOB);
    spec.mut_task().bundle_artifact = code.to_string();
    world.ok(submit_job(spec));
    let epochs =
        [world.assign(&trainer(JOB, 0), "node-a"), world.assign(&trainer(JOB, 1), "node-b")];
    let model = world.begin(JOB, "model", "m0");
    world.ok(model_0(JOB, epochs[0], model, "m0"));
    assert!(world.must(remove(JOB), Outcome::PRECONDITION).message.contains("has not ended"));
    for round in 0..3 {
        world.whole_round(JOB, round, epochs[0]);
    }
    let why = world.must(remove(JOB), Outcome::PRECONDITION).message;
    assert!(why.contains("2 tasks of job digits are still stopping"), "{why}");
    for (at, epoch) in epochs.into_iter().enumerate() {
        world.ok(report(&trainer(JOB, at as u32), epoch, TaskStatus::COMPLETED, |_| ()));
    }
    assert_eq!(artifact_state(&world, code), Some(ArtifactState::ARTIFACT_COMMITTED));
    world.ok(remove(JOB));
    assert_eq!(
        rows_of_work(&world),
        0,
        "{:?}",
        world.rows.iter().map(|row| row.0).collect::<Vec<_>>()
    );
    assert_eq!(
        artifact_state(&world, code),
        Some(ArtifactState::ARTIFACT_DELETING),
        "no other job has this bundle"
    );
    world.must(remove(JOB), Outcome::NOT_FOUND);
    world.ok(submit_job(train_spec(JOB)));
}

#[test]
fn a_large_job_is_deleted_in_parts_and_cannot_be_read_meanwhile() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 90;
        train.shards = 16;
        train.trainers = 1;
    });
    world.unchecked = true;
    for round in 0..90 {
        world.whole_round(JOB, round, epochs[0]);
    }
    world.ok(report(&trainer(JOB, 0), epochs[0], TaskStatus::COMPLETED, |_| ()));
    let sequence = views::job_row(&world.rows, JOB).expect("memory").expect("submitted").sequence;
    world.ok(remove(JOB));
    assert!(rows_of_work(&world) > 500);
    assert!(views::get_job(&world.rows, JOB).expect("memory").is_none());
    assert!(
        views::list_jobs(&world.rows, None, &[], 0, Default::default())
            .expect("memory")
            .jobs
            .is_empty()
    );
    assert!(
        world
            .must(submit_job(train_spec(JOB)), Outcome::PRECONDITION)
            .message
            .contains("is being deleted")
    );
    let mut commands = 1;
    while world.ok(delete_ended(vec![sequence], vec![])).number == 0 {
        commands += 1;
        world.check();
    }
    assert!((2..10).contains(&commands), "{commands}");
    assert_eq!(rows_of_work(&world), 0);
}

#[test]
fn what_has_a_name_or_another_user_outlives_its_job() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 2;
        train.shards = 1;
        train.trainers = 1;
    });
    world.whole_round(JOB, 0, epochs[0]);
    world.whole_round(JOB, 1, epochs[0]);
    world.ok(report(&trainer(JOB, 0), epochs[0], TaskStatus::COMPLETED, |_| ()));
    let first = world.round(JOB, 0).model_artifact;
    let last: u64 = world.job(JOB).model_artifact.parse().expect("a number");
    let name =
        NameArtifact { from: first.to_string(), name: "best".into(), ..NameArtifact::default() };
    world.ok(Kind::name_artifact(name));
    let mut next = train_spec("next");
    next.mut_train().initial_model = last.to_string();
    next.mut_train().set_optimizer(sgd());
    world.ok(submit_job(next));
    world.ok(remove(JOB));
    assert_eq!(
        artifact_state(&world, first),
        Some(ArtifactState::ARTIFACT_COMMITTED),
        "people named it"
    );
    assert_eq!(
        artifact_state(&world, last),
        Some(ArtifactState::ARTIFACT_COMMITTED),
        "job next begins with it"
    );
    let by_id = |id: u64| {
        Kind::remove_artifact(RemoveArtifact {
            artifact: id.to_string(),
            ..RemoveArtifact::default()
        })
    };
    let refused = world.must(by_id(last), Outcome::PRECONDITION);
    assert!(refused.message.contains("job next needs artifact"), "{}", refused.message);
    world.ok(Kind::cancel_job(CancelJob { job_id: "next".into(), ..CancelJob::default() }));
    world.ok(remove("next"));
    assert_eq!(
        artifact_state(&world, last),
        Some(ArtifactState::ARTIFACT_DELETING),
        "it is no longer needed"
    );
    assert_eq!(artifact_state(&world, first), Some(ArtifactState::ARTIFACT_COMMITTED));
}

#[test]
fn a_bundle_stays_until_its_last_user_is_deleted() {
    let mut world = World::with_nodes();
    let code = bundle(&mut world, "code");
    let named = |spec: &mut TaskSpec| spec.bundle_artifact = code.to_string();
    world.ok(submit("a", named));
    world.ok(submit("b", named));
    world.end("a", TaskStatus::COMPLETED);
    world.end("b", TaskStatus::FAILED);
    let [a, b] = ["a", "b"].map(|id| world.row(id).sequence);
    assert_eq!(world.ok(delete_ended(vec![], vec![a])).number, 1);
    assert_eq!(artifact_state(&world, code), Some(ArtifactState::ARTIFACT_COMMITTED));
    assert_eq!(world.ok(delete_ended(vec![], vec![a, b])).number, 1, "a is gone already");
    assert_eq!(artifact_state(&world, code), Some(ArtifactState::ARTIFACT_DELETING));
    assert_eq!(rows_of_work(&world), 0);
}

#[test]
fn only_ended_tasks_without_a_job_are_deleted_by_themselves() {
    let mut world = World::with_nodes();
    world.ok(submit("open", |_| ()));
    let mut spec = gang_spec("pair", 1, 1);
    spec.gang.clear();
    world.ok(submit_job(spec));
    let [open, member] = ["open", "pair"].map(|id| world.row(id).sequence);
    let job = world.row("pair").job_sequence;
    assert_eq!(world.ok(delete_ended(vec![job], vec![open, member, 99])).number, 0);
    world.end("pair", TaskStatus::COMPLETED);
    assert_eq!(world.ok(delete_ended(vec![], vec![member])).number, 0, "it goes with its job");
    assert_eq!(world.ok(delete_ended(vec![job], vec![])).number, 1);
    world.must(delete_ended(vec![], vec![]), Outcome::INVALID);
}

/// A model of 600 MiB: the job keeps the newest three, whatever the ledger keeps.
#[test]
fn old_models_are_deleted_if_they_are_large() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 8;
        train.shards = 1;
        train.retain_rounds = 2;
    });
    let mut models = vec![world.round(JOB, 0).model_artifact];
    for round in 0..7 {
        let reply = world.gradient(JOB, round, 0, 0, epochs[0], &format!("g{round}"));
        assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
        let mut model = world.next_model(JOB, round);
        model.model_artifact = world.begin_derived(JOB, "model", 600 << 20);
        models.push(model.model_artifact);
        world.ok(Kind::commit_model(model));
    }
    let kept: Vec<bool> = models
        .iter()
        .map(|id| artifact_state(&world, *id) == Some(ArtifactState::ARTIFACT_COMMITTED))
        .collect();
    assert_eq!(kept, [false, false, false, false, false, true, true, true]);
    assert_eq!(world.audit(JOB).lost, 0);
}

#[test]
fn a_deleted_task_waits_for_nothing_any_more() {
    let mut world = World::with_nodes();
    world.ok(submit("a", |_| ()));
    world.ok(submit_after("b", &[("a", Condition::WHEN_ENDED)]));
    world.ok(cancel("b"));
    let b = world.row("b").sequence;
    assert_eq!(world.ok(delete_ended(vec![], vec![b])).number, 1);
    world.end("a", TaskStatus::COMPLETED);
    let a = world.row("a").sequence;
    assert_eq!(world.ok(delete_ended(vec![], vec![a])).number, 1);
    assert_eq!(rows_of_work(&world), 0);
}

#[test]
fn the_outputs_of_a_deleted_task_are_deleted() {
    let mut world = World::with_nodes();
    world.ok(submit("a", |_| ()));
    let sequence = world.row("a").sequence;
    let epoch = world.assign("a", "node-a");
    let mut store = |text: &str| {
        let Kind::begin_artifact(begin) = begin("", "output", "a/outputs/loss.png", text) else {
            unreachable!()
        };
        let id = world
            .ok(Kind::begin_artifact(BeginArtifact { versioned: true, keep: 1, ..begin }))
            .number;
        world.ok(commit_artifact(id, text));
        id
    };
    // Each attempt stores its own.
    let first = store("first");
    let second = store("second");
    assert_eq!(artifact_state(&world, first), Some(ArtifactState::ARTIFACT_DELETING));
    assert_eq!(artifact_state(&world, second), Some(ArtifactState::ARTIFACT_COMMITTED));
    world.ok(report("a", epoch, TaskStatus::COMPLETED, |_| ()));
    world.ok(delete_ended(Vec::new(), vec![sequence]));
    assert_eq!(artifact_state(&world, second), Some(ArtifactState::ARTIFACT_DELETING));
    assert_eq!(
        rows_of_work(&world),
        0,
        "{:?}",
        world.rows.iter().map(|row| row.0).collect::<Vec<_>>()
    );
}

#[test]
fn the_output_of_a_task_that_was_deleted_during_the_upload_is_refused() {
    let mut world = World::with_nodes();
    world.raise_version();
    world.ok(submit("a", |_| ()));
    let sequence = world.row("a").sequence;
    let id = world.ok(begin("", "output", "a/outputs/loss.png", "late")).number;
    world.end("a", TaskStatus::COMPLETED);
    world.ok(delete_ended(Vec::new(), vec![sequence]));
    world.must(commit_artifact(id, "late"), Outcome::NOT_FOUND);
}

#[test]
fn the_checkpoints_of_a_deleted_task_are_deleted_with_their_keys() {
    let mut world = World::with_nodes();
    let [deleted, kept] = ["a", "a/b"].map(|task_id| {
        world.ok(submit(task_id, |_| ()));
        let id = world.ok(begin("", "checkpoint", &format!("{task_id}/state/1"), task_id)).number;
        world.ok(commit_artifact(id, task_id));
        let key = format!("checkpoint/{task_id}/state").into_bytes();
        world.ok(KvWrite::put(key, id.to_string().into_bytes()).into_kind());
        id
    });
    world.end("a", TaskStatus::COMPLETED);
    let sequence = world.row("a").sequence;
    assert_eq!(world.ok(delete_ended(Vec::new(), vec![sequence])).number, 1);
    assert_eq!(artifact_state(&world, deleted), Some(ArtifactState::ARTIFACT_DELETING));
    assert_eq!(
        artifact_state(&world, kept),
        Some(ArtifactState::ARTIFACT_COMMITTED),
        "it belongs to task a/b"
    );
    let keys: Vec<Vec<u8>> =
        world.rows.iter().filter(|row| row.0 == Table::Kv).map(|row| row.1.to_vec()).collect();
    assert_eq!(keys, [b"checkpoint/a/b/state".to_vec()]);
}

fn count_rows(world: &World, table: Table) -> usize {
    world.rows.iter().filter(|row| row.0 == table).count()
}

#[test]
fn a_job_stays_until_all_checkpoints_of_its_task_are_deleted() {
    const COUNT: usize = 1_100;
    let mut world = World::with_nodes();
    world.ok(submit_job(job_of_type("j", "python", r#"{"code":"1"}"#)));
    world.unchecked = true;
    for number in 0..COUNT {
        let name = format!("j/state/{number}");
        let id = world.ok(begin("", "checkpoint", &name, &name)).number;
        world.ok(commit_artifact(id, &name));
        world.ok(put_key(&format!("checkpoint/j/{number}"), "1"));
    }
    let others = ["checkpoint/j/0/state", "checkpoint/j2/state"];
    for key in others {
        world.ok(put_key(key, "1"));
    }
    world.unchecked = false;
    world.end("j", TaskStatus::COMPLETED);
    let sequence = world.row("j").job_sequence;

    world.ok(remove("j"));
    assert!(count_rows(&world, Table::ArtifactByName) > 0, "one command deletes only a part");
    assert_eq!(world.ok(delete_ended(vec![sequence], vec![])).number, 0);
    assert_eq!(count_rows(&world, Table::ArtifactByName), 0);
    assert!(count_rows(&world, Table::Kv) > others.len());
    world.must(submit_job(job_of_type("j", "python", r#"{"code":"1"}"#)), Outcome::PRECONDITION);
    assert_eq!(world.ok(delete_ended(vec![sequence], vec![])).number, 1);
    let keys: Vec<Vec<u8>> =
        world.rows.iter().filter(|row| row.0 == Table::Kv).map(|row| row.1.to_vec()).collect();
    assert_eq!(keys, others.map(|key| key.as_bytes().to_vec()));
}

#[test]
fn the_checkpoints_of_all_tasks_count_toward_the_limit_of_a_command() {
    const TASKS: u32 = 4;
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 1;
        train.shards = TASKS;
        train.trainers = TASKS;
    });
    world.whole_round(JOB, 0, epochs[0]);
    for (task, epoch) in (0..TASKS).map(|number| trainer(JOB, number)).zip(epochs) {
        world.ok(report(&task, epoch, TaskStatus::COMPLETED, |_| ()));
        world.unchecked = true;
        for number in 0..600 {
            world.ok(put_key(&format!("checkpoint/{task}/{number}"), "1"));
        }
        world.unchecked = false;
    }
    let sequence = views::job_row(&world.rows, JOB).expect("memory").expect("submitted").sequence;
    world.ok(remove(JOB));
    assert_eq!(count_rows(&world, Table::Kv), 1_200, "the second task has reached the limit");
    assert!((0..3).any(|_| world.ok(delete_ended(vec![sequence], vec![])).number == 1));
    assert_eq!(count_rows(&world, Table::Kv), 0);
}

/// Ends task `a`, and deletes it with two commands.
fn delete_in_two_parts(world: &mut World) {
    world.unchecked = false;
    world.end("a", TaskStatus::COMPLETED);
    let sequence = world.row("a").sequence;
    let gone = [(); 2].map(|()| world.ok(delete_ended(vec![], vec![sequence])).number);
    assert_eq!(gone, [0, 1], "one command reads only a part");
    assert_eq!(count_rows(world, Table::RemovalCursor), 0);
}

#[test]
fn the_keys_of_others_neither_keep_a_task_nor_hide_its_keys() {
    const COUNT: usize = 1_100;
    let mut world = World::with_nodes();
    world.ok(submit("a", |_| ()));
    world.unchecked = true;
    for number in 0..COUNT {
        world.ok(put_key(&format!("checkpoint/a/{number}/state"), "1"));
    }
    world.ok(put_key("checkpoint/a/state", "1"));
    delete_in_two_parts(&mut world);
    assert!(
        world.rows.iter().all(|(table, key, _)| table != Table::Kv || key != b"checkpoint/a/state")
    );
    assert_eq!(count_rows(&world, Table::Kv), COUNT);
}

#[test]
fn the_names_of_others_neither_keep_a_task_nor_hide_its_checkpoints() {
    const COUNT: usize = 1_100;
    // The checkpoints of other tasks, and the files of people.
    for (kind, end) in [("checkpoint", "state/1"), ("file", "1")] {
        let mut world = World::with_nodes();
        world.ok(submit("a", |_| ()));
        world.unchecked = true;
        let mut store = |kind: &str, name: &str| {
            let id = world.ok(begin("", kind, name, name)).number;
            world.ok(commit_artifact(id, name));
            id
        };
        for number in 0..COUNT {
            store(kind, &format!("a/{number}/{end}"));
        }
        let own = store("checkpoint", "a/state/1");
        delete_in_two_parts(&mut world);
        assert_eq!(artifact_state(&world, own), Some(ArtifactState::ARTIFACT_DELETING));
        assert_eq!(count_rows(&world, Table::ArtifactByName), COUNT);
    }
}

#[test]
fn the_first_model_of_another_job_stays_while_its_own_job_trains_on() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 200;
        train.shards = 1;
        train.trainers = 1;
    });
    for round in 0..3 {
        world.whole_round(JOB, round, epochs[0]);
    }
    let [needed, unneeded] = [1, 2].map(|round| world.round(JOB, round).model_artifact);
    let mut next = train_spec("next");
    next.mut_train().initial_model = needed.to_string();
    next.mut_train().set_optimizer(sgd());
    world.ok(submit_job(next));
    for round in 3..110 {
        world.whole_round(JOB, round, epochs[0]);
    }
    assert_ne!(artifact_state(&world, unneeded), Some(ArtifactState::ARTIFACT_COMMITTED));
    assert_eq!(artifact_state(&world, needed), Some(ArtifactState::ARTIFACT_COMMITTED));
}

fn remove_artifact(artifact: &str) -> Kind {
    Kind::remove_artifact(RemoveArtifact {
        artifact: artifact.into(),
        all: true,
        ..RemoveArtifact::default()
    })
}

fn assert_needed_by(world: &mut World, deletion: Kind, user: &str) {
    let why = world.must(deletion, Outcome::PRECONDITION).message;
    assert!(why.starts_with(&format!("{user} needs ")), "{why}");
}

fn job_of_type(name: &str, job_type: &str, task_data: &str) -> JobSpec {
    let task_data = task_data.as_bytes().to_vec();
    JobSpec { name: name.into(), field_type: job_type.into(), task_data, ..JobSpec::default() }
}

fn put_schedule(job: JobSpec) -> Kind {
    let mut schedule =
        Schedule { schedule_id: "s".into(), cron: "* * * * *".into(), ..Schedule::default() };
    schedule.set_job(job);
    let put = PutSchedule { schedule: Some(schedule).into(), ..Default::default() };
    Kind::put_schedule(put)
}

#[test]
fn a_job_stays_while_others_need_its_models_by_name() {
    let mut world = World::with_nodes();
    let epochs = world.training(JOB, |train| {
        train.rounds = 2;
        train.shards = 1;
        train.trainers = 1;
    });
    world.whole_round(JOB, 0, epochs[0]);
    world.ok(submit_job(job_of_type(
        "score",
        "python",
        r#"{"script":"e.py","inputs":{"model":"digits/model@0"}}"#,
    )));
    world.ok(put_schedule(job_of_type(
        "",
        "python",
        r#"{"script":"e.py","inputs":{"model":"digits/model@latest"}}"#,
    )));
    world.whole_round(JOB, 1, epochs[0]);
    world.ok(report(&trainer(JOB, 0), epochs[0], TaskStatus::COMPLETED, |_| ()));
    assert_needed_by(&mut world, remove_artifact("digits/model@0"), "job score");
    assert_needed_by(&mut world, remove_artifact("digits/model@latest"), "schedule s");
    assert_needed_by(&mut world, remove(JOB), "schedule s");
    world.ok(Kind::delete_schedule(DeleteSchedule {
        schedule_id: "s".into(),
        ..DeleteSchedule::default()
    }));
    assert_needed_by(&mut world, remove(JOB), "job score");

    let row = |world: &World| views::job_row(&world.rows, JOB).expect("memory").expect("it stays");
    let sequence = row(&world).sequence;
    world.now_ms += 1_000;
    assert_eq!(world.ok(delete_ended(vec![sequence], vec![])).number, 0);
    assert_eq!(row(&world).retained_since_ms, world.now_ms, "it is not due again at once");

    world.end("score", TaskStatus::COMPLETED);
    world.ok(remove(JOB));
    world.ok(remove("score"));
    assert_eq!(
        rows_of_work(&world),
        0,
        "{:?}",
        world.rows.iter().map(|row| row.0).collect::<Vec<_>>()
    );
}

#[test]
fn the_inputs_of_jobs_tasks_and_schedules_cannot_be_removed() {
    let data = r#"{"code":"1","inputs":{"table.csv":"table"}}"#;
    let step = DagTask {
        name: "step".into(),
        field_type: "python".into(),
        task_data: data.as_bytes().to_vec(),
        ..DagTask::default()
    };
    let dag = JobSpec { dag: vec![step].into(), ..job_of_type("j", "dag", "") };
    let task = Kind::submit_task(SubmitTask {
        task_id: "t".into(),
        task_type: "python".into(),
        task_data: data.as_bytes().to_vec(),
        ..SubmitTask::default()
    });
    let cancel_job = Kind::cancel_job(CancelJob { job_id: "j".into(), ..CancelJob::default() });
    let without_inputs = put_schedule(job_of_type("", "python", r#"{"code":"1"}"#));
    for (submission, user, end) in [
        (submit_job(job_of_type("j", "python", data)), "job j", cancel_job.clone()),
        (submit_job(dag), "job j", cancel_job),
        (task, "task t", cancel("t")),
        (put_schedule(job_of_type("", "python", data)), "schedule s", without_inputs),
    ] {
        let mut world = World::with_nodes();
        let id = world.ok(begin("", "file", "table", "1,2")).number;
        world.ok(commit_artifact(id, "1,2"));
        world.ok(submission);
        assert_needed_by(&mut world, remove_artifact("table"), user);
        world.ok(end);
        world.ok(remove_artifact("table"));
        if user == "task t" {
            // The invariants fail if a deleted task is still a user.
            let sequence = world.row("t").sequence;
            assert_eq!(world.ok(delete_ended(vec![], vec![sequence])).number, 1);
        }
    }
}

#[test]
fn the_bundle_of_a_waiting_task_cannot_be_removed() {
    let mut world = World::with_nodes();
    let [alone, in_dag] = ["alone", "in a dag"].map(|text| bundle(&mut world, text).to_string());
    world.ok(submit("a", |spec| spec.bundle_artifact = alone.clone()));
    assert_needed_by(&mut world, remove_artifact(&alone), "task a");

    let mut step =
        DagTask { name: "step".into(), field_type: "command".into(), ..DagTask::default() };
    step.mut_spec().bundle_artifact = in_dag.clone();
    world.ok(submit_job(JobSpec { dag: vec![step].into(), ..job_of_type("d", "dag", "") }));
    assert_needed_by(&mut world, remove_artifact(&in_dag), "job d");
}
