//! Tokens of users and workers, invitations, and the proof that a command carries.

use crate::common::*;
use raftgrid_proto::v1::{Command_oneof_kind as Kind, *};
use raftgrid_state_machine::limits::{
    INVITATION_USES_MAX, JOIN_GRACE_MS, TOKENS_MAX, TOKENS_WITHOUT_NODE_MAX,
};
use raftgrid_state_machine::{Change, Table, views};

fn invitation(change: impl FnOnce(&mut CreateTokenRequest)) -> Kind {
    create_token("invitation", |request| {
        request.principal.clear();
        request.role = AccessRole::ROLE_INVITATION;
        request.ttl_ms = 1_000;
        request.uses = 2;
        change(request);
    })
}

fn token(world: &World, token_id: &str) -> Option<TokenInfo> {
    views::token_row(&world.rows, token_id).expect("memory").map(|mut row| row.take_token())
}

#[test]
fn an_invalid_token_is_refused_with_its_field() {
    let mut world = World::new();
    let cases = [
        ("token_sha256", create_token("t", |it| it.token_sha256.truncate(31))),
        ("principal", create_token("t", |it| it.principal = "anna".into())),
        ("role", create_token("t", |it| it.role = AccessRole::ROLE_UNSPECIFIED)),
        ("role", create_token("t", |it| it.role = AccessRole::ROLE_WORKER)),
        ("role", create_token("t", |it| it.role = AccessRole::ROLE_TASK)),
        ("uses", create_token("t", |it| it.uses = 1)),
        ("principal", invitation(|it| it.principal = ANNA.into())),
        ("ttl_ms", invitation(|it| it.ttl_ms = 0)),
        ("uses", invitation(|it| it.uses = 0)),
        ("uses", invitation(|it| it.uses = INVITATION_USES_MAX + 1)),
        ("node_id", join_node("", "t")),
        ("token_id", revoke_token("")),
    ];
    for (field, kind) in cases {
        let message = world.must(kind, Outcome::INVALID).message;
        assert!(message.starts_with(field), "{field}: {message}");
    }
}

#[test]
fn a_token_is_created_once_and_for_one_identity() {
    let mut world = World::new();
    let id = world.ok_as("ops/root", create_token("t", |_| ())).id;
    assert_eq!(token(&world, &id).expect("it exists").created_by, "ops/root");
    assert_eq!(world.must(create_token("t", |_| ()), Outcome::EXISTING).id, id);
    world.must(create_token("t", |it| it.role = AccessRole::ROLE_ADMIN), Outcome::ALREADY_EXISTS);
    world.must(create_token("t", |it| it.token_sha256[31] ^= 1), Outcome::ALREADY_EXISTS);
    world.must(join_node("n", "t"), Outcome::ALREADY_EXISTS);
}

#[test]
fn the_number_of_tokens_is_limited() {
    let mut world = World { unchecked: true, ..World::new() };
    let row = |n: usize| Change {
        table: Table::Token,
        key: n.to_string().into_bytes(),
        value: Some(Vec::new()),
    };
    world.rows.write(&(1..TOKENS_MAX).map(row).collect::<Vec<_>>());
    world.ok(join_node("n", "a worker doesn't count"));
    world.ok(create_token("last", |_| ()));
    world.must(create_token("one more", |_| ()), Outcome::PRECONDITION);
}

#[test]
fn a_revoked_token_changes_nothing_but_gets_its_saved_replies() {
    let mut world = World::new();
    let id = world.ok(create_token("t", |_| ())).id;
    let write = with_token(ANNA, &id, None, put_key("groups/a/k", "v"));
    let with_request_id = Command { request_id: uuid(world.now_ms, 1), ..write.clone() };
    world.must_send(with_request_id.clone(), Outcome::OK);
    world.ok(revoke_token(&id));
    world.must_send(write, Outcome::TOKEN_INVALID);
    world.must_send(with_request_id, Outcome::EXISTING);
    world.must(revoke_token(&id), Outcome::NOT_FOUND);
}

#[test]
fn a_token_expires_and_the_next_new_one_deletes_it() {
    let mut world = World::new();
    let id = world.ok(create_token("t", |it| it.ttl_ms = 1_000)).id;
    let write = with_token(ANNA, &id, None, put_key("groups/a/k", "v"));
    world.now_ms += 999;
    world.must_send(write.clone(), Outcome::OK);
    world.now_ms += 1;
    world.must_send(write, Outcome::TOKEN_INVALID);
    world.ok(create_token("next", |_| ()));
    assert_eq!(token(&world, &id), None);
}

#[test]
fn a_task_token_ends_with_its_lease() {
    let mut world = World::with_nodes();
    let worker = world.ok(join_node("node-a", "w")).id;
    let epoch = world.running("t", |_| ());
    let write = |epoch| with_token("", &worker, Some(("t", epoch)), put_key("k", "v"));
    world.must_send(write(epoch), Outcome::OK);
    world.must_send(write(epoch + 1), Outcome::STALE_LEASE);
    world.ok(expire("t", epoch));
    world.must_send(write(epoch), Outcome::STALE_LEASE);
    world.must_send(write(0), Outcome::STALE_LEASE);
}

#[test]
fn an_invitation_admits_as_many_workers_as_it_has_uses() {
    let mut world = World::new();
    let id = world.ok(invitation(|_| ())).id;
    let join = |node_id: &str| with_token("", &id, None, join_node(node_id, node_id));
    let first = world.must_send(join("one"), Outcome::OK).id;
    assert_eq!(token(&world, &first).expect("it exists").created_by, id);
    world.must_send(join("one"), Outcome::EXISTING);
    world.must_send(join("two"), Outcome::OK);
    world.must_send(join("three"), Outcome::PRECONDITION);
    world.must_send(join("two"), Outcome::EXISTING);
}

#[test]
fn a_worker_takes_the_name_only_of_a_dead_or_revoked_one() {
    let mut world = World::new();
    let first = world.ok(join_node("n", "first")).id;
    world.must(join_node("n", "second"), Outcome::PRECONDITION);
    world.now_ms += JOIN_GRACE_MS;
    let second = world.ok(join_node("n", "second")).id;
    assert_eq!(token(&world, &first), None, "it never registered");

    world.register("n", 1);
    world.now_ms += JOIN_GRACE_MS;
    world.must(join_node("n", "third"), Outcome::PRECONDITION);
    let incarnation = world.node("n").incarnation;
    let status = NodeStatus::UNHEALTHY;
    let silent = NodeStatusChange {
        node_id: "n".into(),
        incarnation,
        status,
        ..NodeStatusChange::default()
    };
    world.ok(Kind::node_status_change(silent));
    let third = world.ok(join_node("n", "third")).id;
    assert_eq!(token(&world, &second), None);

    world.ok(revoke_token(&third));
    world.ok(join_node("n", "fourth"));
}

#[test]
fn only_the_newest_tokens_of_workers_that_have_left_stay() {
    let mut world = World::with_nodes();
    world.unchecked = true;
    let names = [NODES[0].to_owned()]
        .into_iter()
        .chain((0..=TOKENS_WITHOUT_NODE_MAX).map(|at| format!("pod-{at}")));
    let mut ids = Vec::new();
    for name in names {
        world.now_ms += 1;
        ids.push(world.ok(join_node(&name, &name)).id);
    }
    world.ok(invitation(|_| ()));
    assert_eq!([0, 1, 2].map(|at| token(&world, &ids[at]).is_some()), [true, false, true]);
}
