//! What groups use, and their quotas.

use crate::common::*;
use raftgrid_manifest::{views, Table};
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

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
    assert!(message.contains("uses 1 of its quota of 2 open tasks, and this needs 2 more"), "{message}");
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
    let state = with_token(ANNA, &worker, Some(("j/trainer-0", epoch)), begin("", "shard-state", "", "123"));
    world.must_send(state.clone(), Outcome::OK);
    world.must_send(state, Outcome::EXHAUSTED);
    world.ok_as(ANNA, begin("j", "gradient", "", "above any quota"));

    world.whole_round("j", 0, epoch);
    assert_eq!(world.job("j").phase, JobPhase::JOB_PAUSED);
    assert!(world.job("j").reason.contains("its quota of 3 bytes of artifacts"));
    world.ok(set_quota("a", |_| ()));
    world.ok(Kind::resume_job(ResumeJob { job_id: "j".into(), ..ResumeJob::default() }));
    world.whole_round("j", 1, epoch);
    assert_eq!(world.job("j").phase, JobPhase::JOB_RUNNING);
}
