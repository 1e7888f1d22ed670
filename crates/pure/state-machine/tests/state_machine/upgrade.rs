//! Upgrades to a synthetic cluster version. Run them with
//! `cargo test -p raftgrid-state-machine --features next-version`.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::{
    CLUSTER_VERSION, KvWrite, NEWEST_KEY_BYTES_MAX, minimum_version, views,
};

use crate::common::*;

/// The longest key in bytes before that version.
const SHORT: usize = 4 << 10;

fn put(key_bytes: usize) -> Kind {
    KvWrite::put("k".repeat(key_bytes), vec![1]).into_kind()
}

fn set(version: u64) -> Kind {
    Kind::set_cluster_version(SetClusterVersion { version, ..SetClusterVersion::default() })
}

#[test]
fn a_new_command_is_refused_until_the_cluster_reaches_its_version() {
    assert_eq!((minimum_version(&put(1)), minimum_version(&put(SHORT + 1))), (1, CLUSTER_VERSION));
    let mut world = World::new();
    world.ok(put(SHORT));
    // An older leader can propose it. The reply is saved, so it must be that of the older binary.
    world.ok(set(CLUSTER_VERSION - 1));
    world.must(put(SHORT + 1), Outcome::INVALID);
    world.ok(set(CLUSTER_VERSION));
    world.ok(put(NEWEST_KEY_BYTES_MAX));
    world.must(put(NEWEST_KEY_BYTES_MAX + 1), Outcome::INVALID);
}

#[test]
fn the_state_records_when_it_reached_its_version() {
    let mut world = World::new();
    let since = |world: &World| {
        let meta = views::meta(&world.rows).expect("memory");
        (meta.cluster_version, meta.version_since, meta.version_since_ms)
    };
    world.ok(set(1));
    assert_eq!(since(&world), (1, 0, 0));
    let position = world.ok(set(2)).position;
    assert_eq!(since(&world), (2, position, world.now_ms));
    let before = since(&world);
    world.ok(set(2));
    assert_eq!(since(&world), before);
    world.must(set(1), Outcome::PRECONDITION);
}
