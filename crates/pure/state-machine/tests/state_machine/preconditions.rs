//! Preconditions of commands. The tests of the controllers cover those of tasks and nodes.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{command, precondition, views};

fn given(precondition: Precondition, kind: Kind) -> Command {
    Command { preconditions: vec![precondition].into(), ..command(kind) }
}

#[test]
fn a_job_that_got_a_gradient_since_does_not_fail_but_gets_its_assignments() {
    let mut world = World::with_nodes();
    let epochs = world.training("j", |_| ());
    let seen = views::job_row(&world.rows, "j").expect("memory").expect("the job exists");
    assert_eq!(world.gradient("j", 0, 0, 0, epochs[0], "g").outcome, Outcome::OK);
    let fail = FailJob { job_id: "j".into(), phase: JobPhase::JOB_REJECTED, ..FailJob::default() };
    world.must_send(
        given(precondition::job(seen.sequence, Some(&seen)), Kind::fail_job(fail)),
        Outcome::STALE,
    );
    let assign = assign_shards("j", 0, vec![lease(1, &trainer("j", 1), epochs[1], false)]);
    world
        .must_send(given(precondition::job_phase(seen.sequence, Some(&seen)), assign), Outcome::OK);
}

#[test]
fn only_an_upload_that_is_not_committed_can_be_abandoned() {
    let mut world = World::new();
    let abandon = |id| given(precondition::artifact(id, Some(id)), delete_artifact(id, false));
    let begun = world.begin("", "file", "x");
    let committed = world.store_as("", "file", "", "y");
    world.must_send(abandon(begun), Outcome::OK);
    world.must_send(abandon(committed), Outcome::STALE);
}

#[test]
fn a_receipt_for_the_files_of_an_older_generation_does_not_count() {
    let mut world = World::new();
    let artifact_id = world.store_as("", "file", "", "x");
    let recode = RecodeArtifact {
        artifact_id,
        generation: 64,
        receipts: receipts("x"),
        ..RecodeArtifact::default()
    };
    world.ok(Kind::recode_artifact(recode));
    let add = |generation| {
        let receipts = vec![Receipt { node_id: 3, digest: sha("x"), ..Receipt::default() }].into();
        let add =
            Kind::add_receipts(AddReceipts { artifact_id, receipts, ..AddReceipts::default() });
        given(precondition::artifact_files(artifact_id, Some(generation)), add)
    };
    world.must_send(add(0), Outcome::STALE);
    world.must_send(add(64), Outcome::OK);
}

#[test]
fn the_first_address_of_a_replica_does_not_replace_a_newer_one() {
    let mut world = World::new();
    let put = |address: &str| {
        Kind::put_member(PutMember {
            node_id: 1,
            raft_address: address.into(),
            ..PutMember::default()
        })
    };
    world.must_send(given(precondition::member(1, false), put("old:1")), Outcome::OK);
    world.ok(put("new:1"));
    world.must_send(given(precondition::member(1, false), put("old:1")), Outcome::STALE);
}
