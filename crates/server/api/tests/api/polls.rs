//! Calls that wait for work.

use grpcio::RpcStatusCode;
use protobuf::Message;
use raftgrid_fake_replica::start;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{NEXT_SHARDS, POLL_TASK, Rpc};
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
