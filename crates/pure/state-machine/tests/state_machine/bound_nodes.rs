//! Nodes that run only the tasks of some groups.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};

fn invitation(secret: &str, groups: &[&str]) -> Kind {
    create_token(secret, |request| {
        request.role = AccessRole::ROLE_INVITATION;
        request.ttl_ms = 1_000;
        request.uses = 1;
        request.principal.clear();
        request.groups = groups.iter().map(|group| (*group).to_owned()).collect();
    })
}

/// Returns the id of the node's token.
fn join(world: &mut World, node_id: &str, secret: &str, groups: &[&str]) -> String {
    let invitation = world.ok(invitation(&format!("invitation {secret}"), groups)).id;
    world.must_send(with_token("", &invitation, None, join_node(node_id, secret)), Outcome::OK).id
}

#[test]
fn a_bound_node_gets_only_the_tasks_of_its_groups_whatever_it_reports() {
    let mut world = World::new();
    let token = join(&mut world, "n", "secret", &["a"]);
    let mut register = RegisterNode { boot_nonce: 1, ..RegisterNode::default() };
    register.set_node(Node {
        node_id: "n".into(),
        groups: vec!["b".to_owned()].into(),
        ..Node::default()
    });
    world.ok(Kind::register_node(register));
    for (principal, task_id) in [(ANNA, "anna"), (BEN, "ben"), ("", "shared")] {
        world.ok_as(principal, submit(task_id, |_| ()));
    }
    assert!(
        world
            .must(assign(&[("ben", "n")]), Outcome::PRECONDITION)
            .message
            .contains("no tasks of group b")
    );
    world.must(assign(&[("shared", "n")]), Outcome::PRECONDITION);
    world.assign("anna", "n");

    world.ok(revoke_token(&token));
    world.register("n", 2);
    world.must(assign(&[("ben", "n")]), Outcome::PRECONDITION);
}

#[test]
fn a_worker_that_takes_over_a_name_gets_no_lease_of_another_group() {
    let mut world = World::with_nodes();
    world.ok_as(BEN, submit("ben", |_| ()));
    world.assign("ben", "node-a");
    join(&mut world, "node-a", "secret", &["a"]);
    assert_eq!(world.row("ben").open_epoch, 0);
    world.must(assign(&[("ben", "node-a")]), Outcome::PRECONDITION);
    world.assign("ben", "node-b");
}

#[test]
fn only_an_invitation_has_groups_and_they_must_be_valid() {
    let mut world = World::new();
    world.must(invitation("x", &["a/b"]), Outcome::INVALID);
    world.must(create_token("x", |request| request.groups.push("a".into())), Outcome::INVALID);
    world.ok(invitation("x", &["a", "shared"]));
    world.must(invitation("x", &[]), Outcome::ALREADY_EXISTS);
}
