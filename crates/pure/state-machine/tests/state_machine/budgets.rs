//! Limits for the artifacts of a principal or on a replica.

use crate::common::*;
use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{command_for, encode_batch, views};

/// k = 2, m = 1.
const TWO_ONE: u32 = 0x0001_0201;

fn of_size(bytes: u64, placement: &[u64]) -> BeginArtifact {
    let Kind::begin_artifact(mut begin) = begin("", "file", "", "x") else { unreachable!() };
    begin.total_bytes = bytes;
    begin.placement = placement.to_vec();
    begin
}

fn room(node_id: u64, bytes_max: u64) -> Kind {
    Kind::set_disk_quota(SetDiskQuota { node_id, bytes_max, ..SetDiskQuota::default() })
}

/// The (bytes, artifacts) that count for a replica.
fn on(world: &World, node: u64) -> (u64, u64) {
    let row = views::replica_usage(&world.rows, node).expect("memory");
    (row.bytes, row.artifacts)
}

fn held(world: &World, principal: &str) -> u64 {
    views::principal_bytes(&world.rows, principal).expect("memory")
}

fn newest(members: u64) -> World {
    let mut world = World::with_nodes();
    for node_id in 1..=members {
        world.ok(Kind::put_member(PutMember { node_id, ..PutMember::default() }));
    }
    world
}

#[test]
fn a_principal_cannot_exceed_its_budget() {
    let mut world = newest(3);
    let begin = |world: &mut World, who: &str, bytes: u64| {
        let begin = BeginArtifact { principal_bytes_max: 100, ..of_size(bytes, &[1, 2]) };
        let payload =
            encode_batch(world.now_ms, vec![command_for(who, "", Kind::begin_artifact(begin))]);
        world.entry(vec![payload]).remove(0).remove(0)
    };
    let first = begin(&mut world, "ann", 60);
    assert_eq!((first.outcome, held(&world, "ann")), (Outcome::OK, 60));
    let refused = begin(&mut world, "ann", 41);
    assert_eq!(
        (refused.outcome, held(&world, "ann")),
        (Outcome::EXHAUSTED, 60),
        "{}",
        refused.message
    );
    assert!(refused.message.contains("ann hold 60 of 100 bytes"), "{}", refused.message);
    assert_eq!(begin(&mut world, "bob", 100).outcome, Outcome::OK, "each has his own");
    assert_eq!(begin(&mut world, "ann", 40).outcome, Outcome::OK, "to the last byte");
    assert_eq!(begin(&mut world, "ann", ARTIFACT_BYTES_MAX).outcome, Outcome::EXHAUSTED);
    assert_eq!(begin(&mut world, "ann", u64::MAX).outcome, Outcome::INVALID, "no sum overflows");
    world.ok(delete_artifact(first.number, false));
    assert_eq!(held(&world, "ann"), 40, "from the start of its deletion");
    world.ok(delete_artifact(first.number, true));
    assert_eq!((held(&world, "ann"), begin(&mut world, "ann", 60).outcome), (40, Outcome::OK));
}

#[test]
fn a_replica_gets_no_more_than_its_limit() {
    let mut world = newest(3);
    world.ok(room(2, 100));
    world.must(room(2, 100), Outcome::EXISTING);
    world.must(room(9, 100), Outcome::NOT_FOUND);
    world.ok(Kind::begin_artifact(of_size(60, &[1, 2])));
    let reply = world.must(Kind::begin_artifact(of_size(41, &[1, 2])), Outcome::EXHAUSTED);
    assert_eq!(
        reply.message,
        "replica 2 holds 60 of 100 bytes of artifacts, and would get 41 more"
    );
    world.ok(Kind::begin_artifact(of_size(41, &[1, 3])));
    assert_eq!((on(&world, 1), on(&world, 2), on(&world, 3)), ((101, 2), (60, 1), (41, 1)));
    // Only the fragment counts: 128 KiB with k = 2 have fragments of 64 KiB.
    world.ok(room(2, 60 + 65_536));
    world.ok(Kind::begin_artifact(BeginArtifact {
        code_id: TWO_ONE,
        ..of_size(131_072, &[1, 2, 3])
    }));
    assert_eq!(on(&world, 2), (60 + 65_536, 2));
    world.ok(room(2, 0));
    world.ok(Kind::begin_artifact(of_size(1_000_000, &[2, 3])));
    world.ok(room(2, 1));
    world.must(Kind::begin_artifact(of_size(0, &[2, 3])), Outcome::EXHAUSTED);
}

#[test]
fn bytes_count_for_the_replicas_that_stored_them() {
    let mut world = newest(3);
    let id = world.ok(Kind::begin_artifact(of_size(10, &[1, 2]))).number;
    let receipt = |node_id| Receipt { node_id, digest: sha("x"), ..Receipt::default() };
    let receipts = vec![receipt(1), receipt(3)].into();
    world.ok(Kind::commit_artifact(CommitArtifact {
        artifact_id: id,
        receipts,
        ..CommitArtifact::default()
    }));
    assert_eq!(
        (on(&world, 1), on(&world, 2), on(&world, 3)),
        ((10, 1), (0, 0), (10, 1)),
        "one stepped in"
    );
    let receipts = vec![receipt(2)].into();
    world.ok(Kind::add_receipts(AddReceipts {
        artifact_id: id,
        receipts,
        ..AddReceipts::default()
    }));
    assert_eq!((on(&world, 2), held(&world, "")), ((10, 1), 10));
    world.ok(delete_artifact(id, false));
    assert_eq!(
        (on(&world, 1), on(&world, 2), on(&world, 3), held(&world, "")),
        ((0, 0), (0, 0), (0, 0), 0)
    );
}
