//! Tokens that are wrong, used up or revoked, and workers that act as others.

use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::RpcStatusCode;
use raftgrid_rpc::methods::*;
use raftgrid_rpc::token::{Token, TokenKind};

use super::caller::{DENIED, OK, PRECONDITION, UNAUTHENTICATED};
use super::secured::{Running, Secured, batch, put};
use crate::harness::trainer::{NodeProcess, heartbeat_request};
use crate::harness::wait_for;

#[test]
fn expired_foreign_and_malformed_tokens_are_refused() {
    let secured = Secured::single();
    let valid = secured.submitter("a/anna");
    let anonymous = secured.connect(0);
    assert_eq!(anonymous.with(&valid).whoami(), OK);
    let foreign = [TokenKind::User, TokenKind::Invitation, TokenKind::Worker, TokenKind::Task];
    let foreign = foreign.map(|kind| Token::generate(kind).to_header());
    let malformed = ["", "Bearer", "Basic a b", "rgu_", "rgt_....", "e30.e30."].map(str::to_owned);
    let almost =
        [format!("{}0", valid.expose()), valid.expose().replace("rgu_", "rgn_"), valid.id()];
    for header in foreign.iter().chain(&malformed).chain(&almost).chain([&"x".repeat(7_001)]) {
        assert_eq!(anonymous.with_header(header).whoami(), UNAUTHENTICATED, "{header}");
    }

    let (expiring, _) =
        secured.admin.add_user("a/eve", AccessRole::ROLE_ADMIN, 1).expect("an admin adds users");
    let refused = wait_for("the expiry", || {
        anonymous.with(&expiring).call(&WHOAMI.method, WhoamiRequest::new()).err()
    });
    assert!(
        refused.code() == UNAUTHENTICATED && refused.message().contains("expired"),
        "{refused}"
    );
}

#[test]
fn one_of_a_hundred_workers_gets_the_only_use_of_an_invitation() {
    let secured = Secured::single();
    let invited = secured.caller(&secured.invitation(1));
    let join = |node: usize, token: &Token| {
        message!(JoinRequest { node_id: format!("w{node}"), token_sha256: token.sha256() })
    };
    let tokens = [(); 100].map(|()| Token::generate(TokenKind::Worker));
    let mut calls = Vec::new();
    for (node, token) in tokens.iter().enumerate() {
        let mut call = invited.open(&JOIN.method);
        call.send_last(join(node, token));
        calls.push(call);
    }
    let codes: Vec<_> = calls.into_iter().map(|call| call.end()).collect();
    assert_eq!(codes.iter().filter(|code| **code == PRECONDITION).count(), 99, "{codes:?}");
    let winner = codes.iter().position(|code| *code == OK).expect("one has joined");
    for (node, token) in tokens.iter().enumerate() {
        assert_eq!(invited.with(token).whoami(), if node == winner { OK } else { UNAUTHENTICATED });
    }

    assert_eq!(invited.code(&JOIN, join(winner, &tokens[winner])), OK, "a worker repeats a call");
    let usurper = invited.with(&secured.invitation(1));
    assert_eq!(
        usurper.code(&JOIN, join(winner, &Token::generate(TokenKind::Worker))),
        PRECONDITION
    );
    assert_eq!(invited.with(&tokens[winner]).whoami(), OK);
}

#[test]
fn a_revocation_ends_open_watches_and_sessions() {
    let secured = Secured::single();
    let token = secured.submitter("shared/sam");
    let caller = secured.caller(&token);
    let mut session = caller.open(&SESSION.method);
    let mut watch = caller.open(&KV_WATCH.method);
    session.send(batch([SessionCall_oneof_call::put(put("before"))]));
    assert_eq!(session.receive().expect("it is open").expect("an answer").answers[0].status, 0);
    watch.send_last(message!(WatchRequest { key: "before" }));
    assert_eq!(watch.receive().expect("it is open").expect("a change").value, "value");

    secured.admin.revoke_token(&token.id()).expect("an admin revokes");
    session.send(batch([SessionCall_oneof_call::put(put("after"))]));
    assert_eq!(caller.whoami(), UNAUTHENTICATED);
    for code in [session.end(), watch.end()] {
        assert_ne!(code, RpcStatusCode::DEADLINE_EXCEEDED, "the replica must end the stream");
    }
    assert_eq!(secured.admin.kv_get("after").expect("an admin reads"), None);
}

#[test]
fn workers_and_tasks_cannot_act_as_others() {
    let secured = Secured::single();
    let user = secured.submitter("vision/anna");
    let running = secured.run_task(&user);
    let other_worker = secured.worker("b");
    act_as_node_a(&secured, &running, &other_worker);
    forge_task_tokens(&secured, &running, &other_worker, &user);

    let task = secured.caller(&running.task_token);
    assert_eq!(task.code(&KV_ADD, put("groups/vision/key")), OK);
    assert_eq!(
        task.code(&NEXT_SHARDS, message!(NextShardsRequest { lease_epoch: running.epoch + 1 })),
        DENIED
    );
    secured.admin.revoke_token(&running.worker_token.id()).expect("an admin revokes");
    assert_eq!(task.whoami(), UNAUTHENTICATED, "the tokens of tasks end with that of their worker");
}

fn act_as_node_a(secured: &Secured, running: &Running, worker: &Token) {
    let caller = secured.caller(worker);
    let id = &running.task_id;
    let epoch = running.epoch;
    let beat =
        |node: &str| heartbeat_request(node, &NodeProcess { nonce: 9, ..NodeProcess::default() });
    let poll = message!(PollTaskRequest { node_id: "a" });
    let report = |epoch: u64| {
        message!(ReportTaskResultRequest {
            task_id: id,
            lease_epoch: epoch,
            final_status: TaskStatus::COMPLETED
        })
    };
    let codes = [
        caller.code(&HEARTBEAT, beat("a")),
        caller.code(&HEARTBEAT, HeartbeatRequest { node_id: "b".to_owned(), ..beat("a") }),
        caller.code(&POLL_TASK, poll),
        caller.code(&DEREGISTER, message!(DeregisterRequest { node_id: "a" })),
        caller.code(&START_TASK, message!(StartTaskRequest { task_id: id, lease_epoch: epoch })),
        caller.code(&WRITE_LOG, message!(WriteLogRequest { task_id: id, lease_epoch: epoch })),
        caller.code(&REPORT_TASK_RESULT, report(epoch)),
    ];
    assert_eq!(codes, [DENIED; 7]);
    assert_eq!(
        caller.code(&REPORT_TASK_RESULT, report(0)),
        PRECONDITION,
        "older agents send no epoch"
    );
    assert_eq!(secured.admin.get_task(id).expect("it exists").status, TaskStatus::RUNNING);
}

fn forge_task_tokens(secured: &Secured, running: &Running, other_worker: &Token, user: &Token) {
    let caller = secured.connect(0);
    let id = running.task_id.as_str();
    let epoch = running.epoch;
    let signed_by_other = other_worker.for_task(id, epoch);
    let mut without_mac: Vec<&str> = running.task_token.expose().splitn(4, '.').collect();
    without_mac[2] = "";
    for forged in [
        signed_by_other.expose().replace(&other_worker.id(), &running.worker_token.id()),
        user.for_task(id, epoch).to_header(),
        without_mac.join("."),
        format!("{}x", running.task_token.expose()),
    ] {
        assert_eq!(caller.with_header(&forged).whoami(), UNAUTHENTICATED, "{forged}");
    }
    // A worker can sign anything, but only its own open leases count.
    let queued = secured.submit(user);
    let own = &running.worker_token;
    for signed in [signed_by_other, own.for_task(id, epoch + 1), own.for_task(&queued, 0)] {
        assert_eq!(caller.with(&signed).whoami(), PRECONDITION, "{}", signed.expose());
    }
}
