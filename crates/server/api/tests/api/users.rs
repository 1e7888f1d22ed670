//! Users with a token.

use grpcio::{CallOption, Client, MetadataBuilder, RpcStatus};
use protobuf::Message;
use raftgrid_proto::v1::{AccessRole, Command_oneof_kind, CreateToken, JoinNode, Outcome};
use raftgrid_rpc::methods::Rpc;
use raftgrid_rpc::token::{METADATA_KEY, Token, TokenKind};
use raftgrid_state_machine::command_for;

use raftgrid_fake_replica::{TestServer, option, status_of};

pub struct User {
    pub client: Client,
    pub token: Token,
}

impl User {
    pub fn submitter(node: &TestServer, principal: &str) -> Self {
        Self::with_role(node, principal, AccessRole::ROLE_SUBMITTER)
    }

    pub fn with_role(node: &TestServer, principal: &str, role: AccessRole) -> Self {
        let token = Token::generate(TokenKind::User);
        let mut create = CreateToken::new();
        let request = create.mut_request();
        request.token_sha256 = token.sha256();
        request.principal = principal.to_owned();
        request.role = role;
        apply(node, "", Command_oneof_kind::create_token(create));
        Self { client: node.other_client(), token }
    }

    pub fn worker(node: &TestServer, node_id: &str) -> Self {
        let token = Token::generate(TokenKind::Worker);
        let mut join = JoinNode::new();
        let request = join.mut_request();
        request.token_sha256 = token.sha256();
        request.node_id = node_id.to_owned();
        apply(node, "", Command_oneof_kind::join_node(join));
        Self { client: node.other_client(), token }
    }

    pub fn option(&self) -> CallOption {
        let mut headers = MetadataBuilder::new();
        headers.add_str(METADATA_KEY, &self.token.to_header()).expect("a token is ASCII");
        option().headers(headers.build())
    }

    pub fn call<Req: Message, Resp: Message + Unpin>(
        &self,
        rpc: &Rpc<Req, Resp>,
        request: &Req,
    ) -> Result<Resp, RpcStatus> {
        self.client.unary_call(&rpc.method, request, self.option()).map_err(status_of)
    }
}

/// Applies a command that must succeed. Returns the number in its reply.
#[track_caller]
pub fn apply(node: &TestServer, principal: &str, kind: Command_oneof_kind) -> u64 {
    let reply = node.replica.apply(command_for(principal, "", kind));
    assert_eq!(reply.outcome, Outcome::OK, "{}", reply.message);
    reply.number
}
