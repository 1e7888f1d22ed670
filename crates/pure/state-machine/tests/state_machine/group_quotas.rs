//! What groups use, and their quotas.

use crate::common::*;
use protobuf::Message;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::{
    GROUP_SCHEDULES_DEFAULT, KV_BYTES_MAX, KV_LEASES_MAX, LEDGER_ROUNDS, ROW_BYTES, SCHEDULES_MAX,
};
use raftgrid_state_machine::{Table, command, command_for, encode_batch, views};

use Outcome::PRECONDITION;

#[test]
fn the_shared_group_has_no_row_and_no_quota() {
    let mut world = World::with_nodes();
    world.submit("t");
    world.ok(put_key("k", "v"));
    world.store_as("shared/sam", "file", "f", "x");
    world.must(set_quota("shared", |quota| quota.open_tasks = 1), Outcome::INVALID);
    world.must(set_quota("a/b", |quota| quota.open_tasks = 1), Outcome::INVALID);
    world.ok(set_quota("a", |quota| quota.open_tasks = 1));
    assert_eq!(views::list_groups(&world.rows, None).expect("memory").len(), 1);
    world.ok(set_quota("a", |_| ()));
    assert!(world.rows.iter().all(|(table, ..)| table != Table::Group));
}

#[test]
fn a_group_submits_again_after_a_task_has_ended() {
    let mut world = World::with_nodes();
    world.ok(set_quota("a", |quota| quota.open_tasks = 2));
    world.ok_as(ANNA, submit("one", |_| ()));
    let message = world.must_as(ANNA, submit_job(train_spec("j")), PRECONDITION).message;
    assert!(
        message.contains("uses 1 of its quota of 2 open tasks, and this needs 2 more"),
        "{message}"
    );
    assert!(message.contains("after tasks have ended"), "{message}");
    world.end("one", TaskStatus::FAILED);
    world.ok_as(ANNA, submit("two", |_| ()));
    world.ok_as("a/alex", submit("three", |_| ()));
    world.must_as(ANNA, submit("four", |_| ()), PRECONDITION);
    world.must_as("ops/olga", retry("one"), PRECONDITION);
    world.must_as(ANNA, submit("two", |_| ()), Outcome::EXISTING);
    world.ok_as(BEN, submit("four", |_| ()));
}

#[test]
fn the_elements_of_an_array_wait_for_the_quota() {
    let mut world = World::with_nodes();
    world.ok(set_quota("a", |quota| quota.open_tasks = 2));
    world.ok_as(ANNA, array_job("j", 9));
    assert_eq!(world.ok(next_elements("j", 0, 9)).number, 2);
    world.must(next_elements("j", 2, 7), PRECONDITION);
    world.end("j/0", TaskStatus::COMPLETED);
    assert_eq!(world.ok(next_elements("j", 2, 7)).number, 1);
}

#[test]
fn keys_may_shrink_above_the_quota() {
    let mut world = World::new();
    world.ok(set_quota("a", |quota| quota.key_bytes = 14));
    world.ok_as(ANNA, put_key("groups/a/k", "1234"));
    world.must_as(ANNA, put_key("groups/a/k", "12345"), PRECONDITION);
    world.ok(set_quota("a", |quota| quota.key_bytes = 11));
    world.ok_as(ANNA, put_key("groups/a/k", "123"));
    assert_eq!(world.usage("a").key_bytes, 13);
    world.ok_as(ANNA, delete_key("groups/a/k"));
    world.ok_as(ANNA, put_key("groups/a/l", "1"));
}

#[test]
fn a_group_uploads_again_after_deleting_an_artifact() {
    let mut world = World::new();
    world.ok(set_quota("a", |quota| quota.artifact_bytes = 5));
    let id = world.store_as(ANNA, "file", "f", "123");
    world.must_as("a/alex", begin("", "file", "g", "456"), PRECONDITION);
    world.must_as(ANNA, begin("", "file", "f", "123"), Outcome::EXISTING);
    world.ok(delete_artifact(id, false));
    world.store_as("a/alex", "file", "g", "456");
}

#[test]
fn training_finishes_its_round_and_pauses_at_the_quota() {
    let mut world = World::with_nodes();
    let worker = world.ok(join_node("node-a", "w")).id;
    world.ok(set_quota("a", |quota| quota.artifact_bytes = 3));
    world.ok_as(ANNA, submit_job(train_spec("j")));
    let epoch = world.assign("j/trainer-0", "node-a");
    let model = world.ok_as(ANNA, begin("j", "model", "", "m0")).number;
    world.ok(model_0("j", epoch, model, "m0"));
    let state = with_token(
        ANNA,
        &worker,
        Some(("j/trainer-0", epoch)),
        begin("", "shard-state", "", "123"),
    );
    world.must_send(state.clone(), Outcome::OK);
    world.must_send(state, Outcome::EXHAUSTED);
    world.ok_as(ANNA, begin("j", "gradient", "", "above any quota"));

    for shard in 0..2 {
        world.gradient("j", 0, shard, 0, epoch, &format!("a large gradient of shard {shard}"));
    }
    let commit = world.next_model("j", 0);
    world.ok(Kind::commit_model(commit));
    assert_eq!(world.job("j").phase, JobPhase::JOB_PAUSED);
    assert!(world.job("j").reason.contains("its quota of 3 bytes of artifacts"));
    world.ok(set_quota("a", |_| ()));
    world.ok(Kind::resume_job(ResumeJob { job_id: "j".into(), ..ResumeJob::default() }));
    world.whole_round("j", 1, epoch);
    assert_eq!(world.job("j").phase, JobPhase::JOB_RUNNING);
}

#[test]
fn the_rounds_that_the_ledger_keeps_count_as_records() {
    let mut world = World::with_nodes();
    let mut spec = train_spec("j");
    spec.mut_train().rounds = 1_000;
    world.ok_as(ANNA, submit_job(spec));
    let epoch = world.assign("j/trainer-0", "node-a");
    let model = world.ok_as(ANNA, begin("j", "model", "", "m0")).number;
    world.ok(model_0("j", epoch, model, "m0"));
    let bytes_after = |world: &mut World, round| {
        world.whole_round("j", round, epoch);
        views::job_row(&world.rows, "j").expect("memory").expect("it exists").ledger_bytes
    };
    let sizes: Vec<u64> =
        (0..LEDGER_ROUNDS + 3).map(|round| bytes_after(&mut world, round)).collect();
    let growth = |at: usize| sizes[at] - sizes[at - 1];
    assert!(
        growth(sizes.len() - 1) < growth(5) / 2,
        "a round that leaves the ledger no longer counts: {sizes:?}"
    );
    assert!(world.usage("a").record_bytes > sizes[sizes.len() - 1]);
}

fn schedule(id: &str) -> Kind {
    let mut put = PutSchedule::new();
    let schedule = put.mut_schedule();
    schedule.schedule_id = id.into();
    schedule.cron = "0 0 1 1 *".into();
    schedule.mut_task().task_type = "command".into();
    Kind::put_schedule(put)
}

fn limits(world: &World, group: &str) -> GroupResources {
    views::get_group(&world.rows, group).expect("memory").take_limits()
}

#[test]
fn a_group_without_a_quota_gets_a_part_of_each_limit_of_the_cluster() {
    let mut world = World::new();
    for (node_id, bytes_max) in [(1, 0), (2, 100), (3, 200)] {
        world.ok(Kind::put_member(PutMember {
            node_id,
            raft_address: "a:1".into(),
            ..PutMember::default()
        }));
        world.run(Kind::set_disk_quota(SetDiskQuota {
            node_id,
            bytes_max,
            ..SetDiskQuota::default()
        }));
    }
    let it = limits(&world, "a");
    let parts = [
        (it.open_tasks, 1_000_000),
        (it.key_bytes, KV_BYTES_MAX),
        (it.artifact_bytes, 100),
        (it.schedules, SCHEDULES_MAX as u64),
        (it.leases, KV_LEASES_MAX),
    ];
    assert!(parts.iter().all(|(part, whole)| (1..=whole / 2).contains(part)), "{parts:?}");
    world.must_as(ANNA, begin("", "file", "", &"x".repeat(51)), PRECONDITION);
    world.ok(begin("", "file", "", &"x".repeat(51)));
    assert_eq!(limits(&world, "shared"), GroupResources::default());
}

#[test]
fn one_group_cannot_take_all_schedules_but_a_cluster_without_groups_can() {
    let mut world = World::new();
    for (principal, refused) in [(ANNA, 1), ("shared/sam", 0)] {
        let put = |n| command_for(principal, "", schedule(&format!("{}{n}", &principal[..1])));
        let payload = encode_batch(world.now_ms, (0..=GROUP_SCHEDULES_DEFAULT).map(put).collect());
        let replies = world.entry(vec![payload]).remove(0);
        assert_eq!(replies.iter().filter(|reply| reply.outcome != Outcome::OK).count(), refused);
    }
    world.ok_as(BEN, schedule("nightly"));
    world.ok_as(ANNA, schedule("a0"));
    world.ok_as(
        ANNA,
        Kind::delete_schedule(DeleteSchedule { schedule_id: "a0".into(), ..Default::default() }),
    );
    world.ok_as(ANNA, schedule("another"));
}

#[test]
fn a_group_gets_a_lease_again_after_one_has_ended() {
    let mut world = World::new();
    world.ok(set_quota("a", |quota| quota.leases = 1));
    let grant =
        |lease| Kind::kv_grant_lease(KvGrantLease { lease, ttl_s: 9, ..KvGrantLease::default() });
    world.ok_as(ANNA, grant(1));
    world.must_as(ANNA, grant(2), PRECONDITION);
    world.ok_as(BEN, grant(2));
    world.ok(Kind::kv_revoke_lease(KvRevokeLease { lease: 1, ..KvRevokeLease::default() }));
    world.ok_as(ANNA, grant(3));
}

#[test]
fn each_task_of_a_dag_counts_its_copy_of_the_spec_as_it_is_in_memory() {
    let mut world = World::new();
    let dag = |name: &str, tasks: u32| {
        let mut spec =
            JobSpec { name: name.into(), field_type: "dag".into(), ..JobSpec::default() };
        // 32 KB in the log, and many times as much in memory.
        spec.mut_task().outputs = vec!["a".to_owned(); 8_000].into();
        let task = |n| DagTask {
            name: format!("t{n}"),
            field_type: "command".into(),
            ..DagTask::default()
        };
        spec.dag = (0..tasks).map(task).collect();
        submit_job(spec)
    };
    world.ok(set_quota("a", |quota| quota.spec_bytes = 2 << 20));
    assert!(world.must_as(ANNA, dag("fat", 10), PRECONDITION).message.contains("bytes of specs"));
    world.ok_as(ANNA, dag("slim", 2));
    world
        .ok_as(ANNA, Kind::cancel_job(CancelJob { job_id: "slim".into(), ..CancelJob::default() }));
    assert_eq!(world.usage("a").spec_bytes, 0);
    assert!(world.usage("a").record_bytes > 1 << 20);
    world
        .ok_as(ANNA, Kind::remove_job(RemoveJob { job_id: "slim".into(), ..RemoveJob::default() }));
    assert_eq!(world.usage("a"), GroupResources::default());
}

#[test]
fn empty_artifacts_and_ended_tasks_count_but_a_result_is_never_refused() {
    let mut world = World::with_nodes();
    world.ok(set_quota("a", |quota| quota.record_bytes = 3 * ROW_BYTES));
    world.ok_as(ANNA, submit("t", |_| ()));
    world.store_as(ANNA, "file", "", "");
    world.must_as(ANNA, begin("", "file", "", ""), PRECONDITION);
    let epoch = world.assign("t", "node-a");
    world.ok_as(
        ANNA,
        report("t", epoch, TaskStatus::COMPLETED, |report| report.result_data = "1".repeat(9_000)),
    );
    world.must_as(ANNA, submit("u", |_| ()), PRECONDITION);
}

#[test]
fn an_array_is_refused_if_its_records_cannot_fit_and_waits_while_specs_fill_the_quota() {
    let mut world = World::with_nodes();
    world.ok(set_quota("a", |quota| {
        quota.record_bytes = 20 * ROW_BYTES;
        quota.spec_bytes = 3 * ROW_BYTES;
    }));
    world.must_as(ANNA, array_job("j", 20), PRECONDITION);
    world.ok_as(ANNA, array_job("j", 9));
    world.ok(next_elements("j", 0, 2));
    world.must(next_elements("j", 2, 1), PRECONDITION);
    world.end("j/0", TaskStatus::COMPLETED);
    world.ok(next_elements("j", 2, 1));
}

#[test]
fn the_runs_of_a_schedule_count() {
    let mut world = World::new();
    world.ok(set_quota("a", |quota| quota.open_tasks = 1));
    world.ok_as(ANNA, schedule("s"));
    let fire = || {
        Kind::fire_schedule(FireSchedule {
            schedule_id: "s".into(),
            manual: true,
            ..Default::default()
        })
    };
    world.ok(fire());
    world.must(fire(), PRECONDITION);
}

#[test]
fn unknown_fields_reach_neither_the_log_nor_the_state() {
    let mut spec = TaskSpec::new();
    spec.mut_resources().mut_unknown_fields().add_varint(100, 1);
    spec.mut_unknown_fields().add_length_delimited(100, vec![1; 1_000]);
    let sent = command(submit("t", |it| *it = spec));
    let plain = command(submit("t", |it| it.set_resources(Resources::new())));
    assert_eq!(
        encoded(&Command::parse_from_bytes(&encoded(&sent)).expect("it is valid")),
        encoded(&plain)
    );
    let mut world = World::new();
    let mut other = World::new();
    world.run_command(sent);
    other.run_command(plain);
    assert!(world.rows == other.rows);
}
