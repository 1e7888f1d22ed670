//! The limit for messages must remain, although a patch of gRPC omits a filter.

use grpcio::{CallOption, ChannelBuilder, Client, Error, RpcContext, RpcStatusCode, UnarySink};
use protobuf::Message;
use raftgrid_proto::limits::MESSAGE_BYTES_MAX;
use raftgrid_proto::v1::{StateRequest, StateResponse};
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::methods::CLUSTER_STATE;
use raftgrid_rpc::serve::{Handlers, listen};
use raftgrid_rpc::{channel, environment};

fn too_large<M: Message>() -> M {
    let mut message = M::new();
    message.mut_unknown_fields().add_length_delimited(1_000, vec![0; MESSAGE_BYTES_MAX]);
    message
}

#[test]
fn servers_and_clients_refuse_a_message_above_the_limit() {
    let env = environment("size");
    let answer = |ctx: RpcContext<'_>, _: StateRequest, sink: UnarySink<StateResponse>| {
        ctx.spawn(async move {
            let _ = sink.success(too_large()).await;
        });
    };
    let service = Handlers::new().unary(&CLUSTER_STATE, answer).build();
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service]).expect("a port is free");
    let address = format!("127.0.0.1:{port}");
    let is_refused = |client: &Client, request: StateRequest| {
        let outcome = ask_now(client, &CLUSTER_STATE.method, &request, CallOption::default());
        matches!(
            outcome,
            Err(Error::RpcFailure(status)) if status.code() == RpcStatusCode::RESOURCE_EXHAUSTED
        )
    };
    let without_limit =
        Client::new(ChannelBuilder::new(env.clone()).max_receive_message_len(-1).connect(&address));
    assert!(!is_refused(&without_limit, StateRequest::new()));
    assert!(is_refused(&without_limit, too_large()), "the server checks requests");
    assert!(
        is_refused(&Client::new(channel(&env, &address)), StateRequest::new()),
        "our client checks responses"
    );
}
