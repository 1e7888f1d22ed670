//! Retried requests take effect once.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{limits, views};

#[test]
fn a_retried_request_gets_the_first_reply_and_must_be_the_same() {
    let mut world = World::new();
    let id = uuid(world.now_ms, 1);
    let first = world.run_as("ann", &id, submit("", |_| ()));
    assert_eq!(first.outcome, Outcome::OK);
    let again = world.run_as("ann", &id, submit("", |_| ()));
    assert_eq!(
        (again.outcome, again.position, again.id),
        (Outcome::EXISTING, first.position, first.id.clone())
    );
    assert_eq!(
        world.run_as("ann", &id, submit("", |s| s.priority = 1)).outcome,
        Outcome::ALREADY_EXISTS
    );
    let other = world.run_as("bob", &id, submit("", |_| ()));
    assert_eq!(other.outcome, Outcome::OK, "a principal has its own ids");
}

#[test]
fn refusals_are_saved_too() {
    let mut world = World::new();
    let id = uuid(world.now_ms, 1);
    assert_eq!(world.run_as("ann", &id, cancel("t")).outcome, Outcome::NOT_FOUND);
    world.submit("t");
    assert_eq!(
        world.run_as("ann", &id, cancel("t")).outcome,
        Outcome::NOT_FOUND,
        "the first answer again"
    );
    assert_eq!(world.task("t").status, TaskStatus::PENDING);
}

#[test]
fn a_retry_can_have_another_placement() {
    let mut world = World::new();
    let id = uuid(world.now_ms, 1);
    let Kind::begin_artifact(mut upload) = begin("", "file", "", "x") else { unreachable!() };
    let first = world.run_as("ann", &id, Kind::begin_artifact(upload.clone()));
    upload.placement = vec![2, 3];
    upload.expires_ms = 99;
    let again = world.run_as("ann", &id, Kind::begin_artifact(upload.clone()));
    assert_eq!((again.outcome, again.number), (Outcome::EXISTING, first.number));
    upload.total_bytes += 1;
    assert_eq!(
        world.run_as("ann", &id, Kind::begin_artifact(upload)).outcome,
        Outcome::ALREADY_EXISTS
    );
}

#[test]
fn a_request_id_must_be_a_uuid_v7_and_can_be_ahead_of_cluster_time() {
    let mut world = World::new();
    let reply = world.run_as("ann", "retry-1", submit("", |_| ()));
    assert_eq!(reply.outcome, Outcome::INVALID);
    assert!(reply.message.starts_with("request_id:"), "{}", reply.message);
    // The cluster was down for a day, so its time is behind.
    let ahead = uuid(world.now_ms + 24 * 3_600_000, 1);
    assert_eq!(world.run_as("ann", &ahead, submit("", |_| ())).outcome, Outcome::OK);
    assert_eq!(world.run_as("ann", &ahead, submit("", |_| ())).outcome, Outcome::EXISTING);
    // The requests of other clients still work.
    let now = uuid(world.now_ms, 2);
    assert_eq!(world.run_as("bob", &now, submit("", |_| ())).outcome, Outcome::OK);
}

#[test]
fn a_request_is_not_executed_again_after_its_reply_was_deleted() {
    let mut world = World::new();
    let old = uuid(world.now_ms, 1);
    world.run_as("ann", &old, submit("", |_| ()));
    world.now_ms += limits::REQUEST_AGE_MS_MAX;
    let id = uuid(world.now_ms, 2);
    world.run_as("ann", &id, submit("", |_| ()));
    assert_eq!(
        world.run_as("ann", &old, submit("", |_| ())).outcome,
        Outcome::EXISTING,
        "kept for its whole day"
    );
    world.now_ms += 1;
    let id = uuid(world.now_ms, 3);
    world.run_as("ann", &id, submit("", |_| ()));
    let before = views::meta(&world.rows).expect("memory").next_task_sequence;
    assert_eq!(world.run_as("ann", &old, submit("", |_| ())).outcome, Outcome::OUTCOME_UNKNOWN);
    assert_eq!(views::meta(&world.rows).expect("memory").next_task_sequence, before);
    assert_eq!(views::meta(&world.rows).expect("memory").request_rows, 2);
}

#[test]
fn the_leader_chooses_how_long_replies_are_kept() {
    let mut world = World::new();
    for number in 0..20 {
        world.now_ms += 50_000;
        let command = raftgrid_state_machine::command_for(
            "ann",
            &uuid(world.now_ms, number),
            submit("", |_| ()),
        );
        let batch = CommandBatch {
            cluster_time_ms: world.now_ms,
            commands: vec![command].into(),
            request_age_ms: 120_000,
            ..CommandBatch::default()
        };
        world.entry(vec![protobuf::Message::write_to_bytes(&batch).expect("it encodes")]);
    }
    assert_eq!(views::meta(&world.rows).expect("memory").request_rows, 3);
}
