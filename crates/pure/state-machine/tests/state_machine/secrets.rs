//! Secrets belong to a group.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::views;

#[test]
fn a_group_sees_and_deletes_only_its_own_secrets() {
    let mut world = World::new();
    let put = |name: &str| {
        Kind::put_secret(PutSecret { name: name.into(), ciphertext: vec![7], ..Default::default() })
    };
    let delete = || Kind::delete_secret(DeleteSecret { name: "KEY".into(), ..Default::default() });
    world.ok_as("vision/anna", put("KEY"));
    world.must_as("vision/anna", put("A=B"), Outcome::INVALID);
    let count = |world: &World, group| {
        views::list_secrets(&world.rows, group).expect("memory does not fail").len()
    };
    assert_eq!(["vision", "vis", "speech"].map(|group| count(&world, group)), [1, 0, 0]);
    world.must_as("speech/eve", delete(), Outcome::NOT_FOUND);
    world.ok_as("vision/ben", delete());
    assert_eq!(count(&world, "vision"), 0);
}
