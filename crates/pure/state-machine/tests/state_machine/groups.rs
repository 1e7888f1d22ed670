//! Who owns tasks and artifacts, and what a group can't do to another.

use crate::common::*;
use raftgrid_proto::etcd::{PutRequest, RequestOp};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::NAMES_CHECKED_MAX;
use raftgrid_state_machine::{KvWrite, views};

use Outcome::OTHER_GROUP;

fn script(input: &str) -> ScheduledTask {
    let task_data = format!("{{\"inputs\":{{\"x\":\"{input}\"}}}}").into_bytes();
    ScheduledTask { task_type: "python".into(), task_data, ..ScheduledTask::default() }
}

fn submit_script(input: &str) -> Kind {
    let ScheduledTask { task_type, task_data, .. } = script(input);
    Kind::submit_task(SubmitTask { task_type, task_data, ..SubmitTask::default() })
}

fn schedule(input: &str) -> Kind {
    let mut schedule =
        Schedule { schedule_id: "s".into(), cron: "* * * * *".into(), ..Schedule::default() };
    schedule.set_task(script(input));
    Kind::put_schedule(PutSchedule { schedule: Some(schedule).into(), ..PutSchedule::default() })
}

fn trigger() -> Kind {
    Kind::fire_schedule(FireSchedule {
        schedule_id: "s".into(),
        manual: true,
        ..FireSchedule::default()
    })
}

fn tag(from: &str, name: &str) -> Kind {
    Kind::name_artifact(NameArtifact {
        from: from.into(),
        name: name.into(),
        ..NameArtifact::default()
    })
}

fn owner(world: &World, artifact_id: u64) -> String {
    views::artifact_row(&world.rows, artifact_id).expect("memory").expect("it exists").principal
}

#[test]
fn tasks_keep_their_owner_whoever_creates_them() {
    let mut world = World::with_nodes();
    world.ok_as(ANNA, array_job("array", 1));
    world.ok(next_elements("array", 0, 1));
    world.ok_as(ANNA, submit("t", |_| ()));
    world.end("t", TaskStatus::FAILED);
    let retried = world.ok_as("ops/olga", retry("t")).id;
    world.ok_as(ANNA, schedule(""));
    let run = world.ok_as("ops/olga", trigger()).id;
    for task_id in ["array/0", retried.as_str(), run.as_str()] {
        assert_eq!(world.task(task_id).principal, ANNA, "{task_id}");
    }
}

#[test]
fn the_artifacts_of_a_job_belong_to_its_owner() {
    let mut world = World::with_nodes();
    world.ok_as(ANNA, submit_job(train_spec("j")));
    let model = world.begin("j", "model", "m0");
    let output = world.store_as("", "output", "j/trainer-0/outputs/x", "x");
    assert_eq!([owner(&world, model), owner(&world, output)], [ANNA, ANNA]);
    world.must_as(BEN, begin("j", "gradient", "", "g"), OTHER_GROUP);
}

#[test]
fn a_spec_cannot_refer_to_another_group() {
    let mut world = World::with_nodes();
    let id = world.store_as(ANNA, "file", "data", "secret").to_string();
    world.ok_as(ANNA, submit("t", |_| ()));
    world.ok_as(ANNA, submit_job(train_spec("j")));
    let mut from_model = train_spec("k");
    from_model.mut_train().initial_model.clone_from(&id);
    from_model.mut_train().set_optimizer(sgd());
    let mut dag = JobSpec { name: "dag".into(), field_type: "dag".into(), ..JobSpec::default() };
    let mut step =
        DagTask { name: "step".into(), field_type: "command".into(), ..DagTask::default() };
    step.mut_spec().bundle_artifact.clone_from(&id);
    dag.dag.push(step);
    let mut key = KvWrite::put("groups/b/k", "");
    key.writer.get_or_insert_default().job_id = "j".into();
    world.must_as(BEN, key.into_kind(), OTHER_GROUP);
    let references = [
        submit_after("after", &[("t", Condition::WHEN_ENDED)]),
        submit("bundled", |spec| spec.bundle_artifact.clone_from(&id)),
        submit_script("data"),
        submit_script(&id),
        submit_script("j/model@latest"),
        submit_job(from_model),
        submit_job(dag),
        schedule("data@1"),
        tag("data", "mine"),
    ];
    for kind in references {
        world.must_as(BEN, kind.clone(), OTHER_GROUP);
        world.clone().ok(kind.clone());
        world.ok_as("a/alex", kind);
    }
}

#[test]
fn a_schedule_is_checked_again_when_it_fires() {
    let mut world = World::new();
    world.ok_as(BEN, schedule("later"));
    for principal in [ANNA, ""] {
        world.must_as(principal, schedule(""), OTHER_GROUP);
    }
    world.store_as(ANNA, "file", "later", "secret");
    world.must(trigger(), OTHER_GROUP);
}

#[test]
fn a_name_belongs_to_the_group_that_commits_it_first() {
    let mut world = World::new();
    let early = ["same", "other"]
        .map(|text| (world.ok_as(BEN, begin("", "file", "net", text)).number, text));
    let first = world.store_as(ANNA, "file", "net", "same");
    for (id, text) in early {
        world.must_as(BEN, commit_artifact(id, text), OTHER_GROUP);
        world.must_as(BEN, begin("", "file", "net", text), OTHER_GROUP);
        world.must(begin("", "file", "net", text), OTHER_GROUP);
    }
    world.must_as(BEN, commit_artifact(first, "same"), OTHER_GROUP);
    world.store_as(BEN, "file", "copy", "same");
    world.must_as(BEN, tag("copy", "net"), OTHER_GROUP);
}

#[test]
fn names_below_a_task_job_or_schedule_are_reserved() {
    let mut world = World::new();
    world.ok_as(ANNA, submit("x/t", |_| ()));
    world.ok_as(ANNA, array_job("j", 9));
    world.ok_as(ANNA, schedule(""));
    for name in ["x/t/outputs/f", "x/t/checkpoint/1", "j/model", "j/3", "sched/s/7", "sched.s.7"] {
        world.must_as(BEN, begin("", "output", name, "x"), OTHER_GROUP);
        world.must_as(BEN, submit(name, |_| ()), OTHER_GROUP);
        world.store_as(ANNA, "output", name, "x");
    }
    world.store_as(BEN, "file", "x/tt/model", "x");
    world.store_as(BEN, "file", "k/model", "x");
    world.must_as(ANNA, submit_job(train_spec("k")), OTHER_GROUP);
}

#[test]
fn an_id_is_refused_if_another_group_has_a_name_below_it() {
    let mut world = World::new();
    world.store_as(BEN, "file", "nightly/outputs/out.txt", "x");
    world.ok_as(BEN, submit("sweep/5", |_| ()));
    world.must_as(ANNA, submit("nightly", |_| ()), OTHER_GROUP);
    world.must_as(ANNA, array_job("sweep", 9), OTHER_GROUP);
    world.ok_as(ANNA, submit("night", |_| ()));
    world.ok_as(BEN, submit("nightly", |_| ()));
}

#[test]
fn a_deleted_task_takes_only_the_files_and_keys_of_its_group() {
    let mut world = World::with_nodes();
    world.store_as(ANNA, "output", "t/outputs/f", "x");
    // His own names hide hers from the check of a new id.
    for number in 0..NAMES_CHECKED_MAX {
        world.store_as(BEN, "file", &format!("t/a{number}"), "x");
    }
    world.ok(put_key("checkpoint/t/c", "1"));
    world.ok(put_key("groups/b/checkpoint/t/c", "1"));
    let task_sequences = vec![world.ok_as(BEN, submit("t", |_| ())).number];
    world.end("t", TaskStatus::COMPLETED);
    world.ok(Kind::delete_ended(DeleteEnded { task_sequences, ..DeleteEnded::default() }));
    assert_eq!((world.usage("a").artifact_bytes, world.usage("b").key_bytes), (1, 0));
    assert!(views::kv(&world.rows, "checkpoint/t/c").expect("memory").is_some());
}

#[test]
fn a_report_names_only_artifacts_of_the_group_of_its_task() {
    let mut world = World::with_nodes();
    let worker = world.ok(join_node("node-a", "w")).id;
    let [own, other] =
        [ANNA, ""].map(|principal| world.store_as(principal, "log", "", "text").to_string());
    world.ok_as(ANNA, submit("t", |_| ()));
    let epoch = world.assign("t", "node-a");
    let reporting = |log: &str| {
        let kind = report("t", epoch, TaskStatus::COMPLETED, |it| {
            it.log_artifact = log.into();
        });
        with_token("", &worker, None, kind)
    };
    world.must_send(reporting(&other), OTHER_GROUP);
    world.must_send(reporting(&own), Outcome::OK);
    assert_eq!(world.task("t").log_artifact, own);
}

#[test]
fn a_report_cannot_name_a_log_that_does_not_exist_yet() {
    let mut world = World::with_nodes();
    let worker = world.ok(join_node("node-a", "w")).id;
    world.ok_as(ANNA, submit("t", |_| ()));
    let epoch = world.assign("t", "node-a");
    let kind = report("t", epoch, TaskStatus::COMPLETED, |it| it.log_artifact = "not-yet".into());
    world.must_send(with_token("", &worker, None, kind), Outcome::OK);
    assert_eq!(world.task("t").log_artifact, "");
}

#[test]
fn a_contribution_cannot_take_the_state_of_another_group() {
    let mut world = World::with_nodes();
    let epoch = world.training("j", |_| ())[0];
    let state = world.store_as(BEN, "shard-state", "", "s");
    let artifact = world.begin("j", "gradient", "g");
    let Kind::commit_gradient(mut commit) =
        gradient("j", 0, 0, &trainer("j", 0), epoch, artifact, "g")
    else {
        unreachable!()
    };
    commit.mut_description().shard_state_artifact = state.to_string();
    world.must_as("shared/sam", Kind::commit_gradient(commit), OTHER_GROUP);
}

#[test]
fn a_submitter_cannot_change_an_object_that_another_group_has_taken() {
    let mut world = World::new();
    world.ok_as(BEN, submit("t", |_| ()));
    world.ok_as(BEN, array_job("j", 1));
    world.ok_as(BEN, schedule(""));
    world.store_as(BEN, "file", "f", "x");
    let cancel_job = Kind::cancel_job(CancelJob { job_id: "j".into(), ..CancelJob::default() });
    let remove =
        Kind::remove_artifact(RemoveArtifact { artifact: "f".into(), ..RemoveArtifact::default() });
    for kind in [cancel("t"), cancel_job, trigger(), remove] {
        let command = raftgrid_state_machine::command_for(ANNA, "", kind);
        world.must_send(Command { confined: true, ..command.clone() }, OTHER_GROUP);
        world.must_send(command, Outcome::OK);
    }
}

#[test]
fn a_lease_of_keys_belongs_to_the_group_that_created_it() {
    let mut world = World::new();
    world.ok_as(
        ANNA,
        Kind::kv_grant_lease(KvGrantLease { lease: 7, ttl_s: 9, ..KvGrantLease::default() }),
    );
    let mut put = RequestOp::new();
    put.set_request_put(PutRequest { key: "groups/b/k".into(), lease: 7, ..PutRequest::default() });
    let mut txn = KvTxn::new();
    txn.mut_request().success.push(put);
    world.must_as(BEN, Kind::kv_txn(txn), OTHER_GROUP);
    let revoke = Kind::kv_revoke_lease(KvRevokeLease { lease: 7, ..KvRevokeLease::default() });
    world.must_as(BEN, revoke.clone(), OTHER_GROUP);
    world.ok_as("a/alex", revoke);
}

#[test]
fn an_out_of_line_value_belongs_to_the_group_of_its_key() {
    let mut world = World::new();
    let artifact_id = world.begin("", "value", "v");
    let stored = KvStoredValue { artifact_id, receipts: receipts("v"), ..KvStoredValue::default() };
    world.ok(KvWrite { stored: Some(stored), ..KvWrite::put("groups/a/k", "") }.into_kind());
    assert_eq!(owner(&world, artifact_id), "a/");
}
