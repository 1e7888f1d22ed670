//! Calls that wait for work.

use grpcio::RpcStatusCode;
use protobuf::Message;
use raftgrid_fake_replica::{option, start, status_of};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{NEXT_SHARDS, POLL_TASK, Rpc, SEND_GRADIENTS};
use raftgrid_state_machine::command_for;

use crate::users::User;

/// Returns the code of a call if its token is revoked while it waits.
fn code_after_revocation<Req: Message, Resp: Message + Unpin>(
    rpc: &Rpc<Req, Resp>,
    request: &Req,
) -> RpcStatusCode {
    let node = start(1, 1);
    let user = User::with_role(&node, "a/anna", AccessRole::ROLE_ADMIN);
    user.call(rpc, request).expect("the token is valid");
    let revoke = RevokeToken { token_id: user.token.id(), ..RevokeToken::default() };
    node.replica.state().during_poll =
        Some(command_for("", "", Command_oneof_kind::revoke_token(revoke)));
    user.call(rpc, request).map_or_else(|status| status.code(), |_| RpcStatusCode::OK)
}

#[test]
fn a_poll_returns_no_work_after_its_token_was_revoked() {
    let tasks = PollTaskRequest { node_id: "w".to_owned(), ..PollTaskRequest::default() };
    let shards = NextShardsRequest { task_id: "t".to_owned(), ..NextShardsRequest::default() };
    let codes =
        [code_after_revocation(&POLL_TASK, &tasks), code_after_revocation(&NEXT_SHARDS, &shards)];
    assert_eq!(codes, [RpcStatusCode::UNAUTHENTICATED; 2]);
}

#[test]
fn an_operation_in_the_request_of_an_older_worker_waits_for_its_upgrade() {
    use NextShardsRequest_oneof_moved as Moved;

    let node = start(1, 1);
    let assert_waits = |error: grpcio::Error| {
        let status = status_of(error);
        assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE);
        assert!(status.message().contains("upgrade this worker"), "{status:?}");
    };
    let poll = |moved| {
        let request = NextShardsRequest { task_id: "t".to_owned(), moved, ..Default::default() };
        node.client.unary_call(&NEXT_SHARDS.method, &request, option())
    };
    poll(None).expect("an older worker still gets its steps");
    for moved in [
        Moved::stop(true),
        Moved::problem(ScriptProblem::new()),
        Moved::awaits_pace(true),
        Moved::distrusts_state(true),
    ] {
        assert_waits(poll(Some(moved)).expect_err("it is refused"));
    }
    let mut offer = GradientChunk { lease_epoch: 7, ..GradientChunk::default() };
    offer.set_offered_digest(vec![1; 32]);
    let answer = node.client.unary_call(&SEND_GRADIENTS.method, &offer, option());
    assert_waits(answer.expect_err("it is refused"));
    assert!(node.replica.state().finished.is_empty());
}
