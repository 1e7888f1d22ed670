//! Responses of unary calls over a real connection: a message, an error status, and success without
//! a message.

use std::time::Duration;

use futures::executor::block_on;
use grpcio::{
    CallOption, Client, Error, RpcContext, RpcStatus, RpcStatusCode, ServerStreamingSink, UnarySink,
};
use raftgrid_proto::v1::{
    LeaderRequest, LeaderResponse, StateRequest, StateResponse, StatsRequest, StatsResponse,
    WhoamiRequest,
};
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::methods::{CLUSTER_LEADER, CLUSTER_STATE, CLUSTER_STATS};
use raftgrid_rpc::serve::{Handlers, listen};
use raftgrid_rpc::{channel, environment};

#[test]
fn a_successful_call_without_a_response_is_an_error_not_a_panic() {
    let env = environment("answers");
    let service = Handlers::new()
        .unary(
            &CLUSTER_STATE,
            |ctx: RpcContext<'_>, _: StateRequest, sink: UnarySink<StateResponse>| {
                let state = StateResponse { node_id: 7, ..Default::default() };
                ctx.spawn(async move {
                    let _ = sink.success(state).await;
                });
            },
        )
        .unary(
            &CLUSTER_STATS,
            |ctx: RpcContext<'_>, _: StatsRequest, sink: UnarySink<StatsResponse>| {
                let status =
                    RpcStatus::with_message(RpcStatusCode::FAILED_PRECONDITION, "no".to_owned());
                ctx.spawn(async move {
                    let _ = sink.fail(status).await;
                });
            },
        )
        // A server that is killed while it responds can cause this.
        .server_streaming(
            &CLUSTER_LEADER,
            |ctx: RpcContext<'_>,
             _: LeaderRequest,
             mut sink: ServerStreamingSink<LeaderResponse>| {
                ctx.spawn(async move {
                    let _ = futures::SinkExt::close(&mut sink).await;
                });
            },
        )
        .build();
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service]).expect("a port is free");
    let client = Client::new(channel(&env, &format!("127.0.0.1:{port}")));
    let state =
        ask_now(&client, &CLUSTER_STATE.method, &StateRequest::new(), CallOption::default());
    assert_eq!(state.expect("it is served").node_id, 7);
    let code = |error: Error| match error {
        Error::RpcFailure(status) => status.code(),
        other => panic!("{other}"),
    };
    let refused =
        ask_now(&client, &CLUSTER_STATS.method, &StatsRequest::new(), CallOption::default());
    assert_eq!(code(refused.expect_err("it is refused")), RpcStatusCode::FAILED_PRECONDITION);
    let nothing =
        ask_now(&client, &CLUSTER_LEADER.method, &LeaderRequest::new(), CallOption::default());
    assert_eq!(code(nothing.expect_err("there is no answer")), RpcStatusCode::UNAVAILABLE);
}

#[test]
fn a_call_that_waits_for_its_connection_outlives_its_client() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("it is bound").to_string();
    let client = Client::new(raftgrid_rpc::channel::api_channel(
        &raftgrid_rpc::environment("test"),
        &address,
        None,
    ));
    let option = CallOption::default().timeout(Duration::from_millis(200));
    let answer = raftgrid_rpc::answer::ask(
        &client,
        &raftgrid_rpc::methods::WHOAMI.method,
        &WhoamiRequest::new(),
        option,
    )
    .expect("it starts");
    drop(client);
    let Err(Error::RpcFailure(status)) = block_on(answer) else { panic!("the port is silent") };
    assert_eq!(status.code(), RpcStatusCode::DEADLINE_EXCEEDED, "{status}");
}
