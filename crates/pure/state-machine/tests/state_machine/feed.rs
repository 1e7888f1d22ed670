//! The feed shows what each command of an entry did.

use raftgrid_proto::v1::{Command_oneof_kind as Kind, KvGrantLease, KvRevokeLease};
use raftgrid_state_machine::{KvWrite, Table, apply, command, encode_batch};

use crate::common::World;

/// Applies the commands as one entry. Returns for each change of the table whether the row exists
/// then.
fn feed_of(world: &World, table: Table, commands: Vec<Kind>) -> Vec<bool> {
    let payload = encode_batch(world.now_ms, commands.into_iter().map(command).collect());
    let applied = apply(&world.rows, world.index + 1, &[payload]).expect("the entry applies");
    applied
        .feed
        .iter()
        .filter(|change| change.table == table)
        .map(|change| change.value.is_some())
        .collect()
}

fn grant() -> Kind {
    Kind::kv_grant_lease(KvGrantLease { lease: 7, ttl_s: 5, ..KvGrantLease::default() })
}

#[test]
fn a_key_that_one_entry_creates_and_deletes_is_in_the_feed() {
    let put = KvWrite::put("k", "").into_kind();
    let delete = KvWrite::delete("k").into_kind();
    assert_eq!(feed_of(&World::new(), Table::Kv, vec![put, delete]), [true, false]);
}

#[test]
fn a_lease_that_one_entry_revokes_and_grants_again_ends_in_the_feed() {
    let mut world = World::new();
    world.ok(grant());
    let revoke = Kind::kv_revoke_lease(KvRevokeLease { lease: 7, ..KvRevokeLease::default() });
    assert_eq!(
        feed_of(&world, Table::KvLease, vec![grant(), revoke, grant()]),
        [false, true],
        "the first is refused"
    );
}
