//! Programs must not match on the text of an error. Here, every refusal has the message "x", and
//! the client must still understand it.

use futures::executor::block_on;
use grpcio::{Client as Stub, RpcStatus, Server};
use protobuf::Message;
use raftgrid_client::{Client, ClientConfig, ClientError};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods::{self, Rpc};
use raftgrid_rpc::serve::{Handlers, listen};
use raftgrid_state_machine::limits::REQUEST_AGE_MS_MAX;
use uuid::{NoContext, Timestamp, Uuid};

use raftgrid_fake_replica::*;

/// Adds a method that passes calls on to `server` and replaces the messages of its errors.
fn reword<Req: Message, Resp: Message + Unpin>(
    handlers: Handlers,
    rpc: &'static Rpc<Req, Resp>,
    server: &Stub,
) -> Handlers {
    let server = server.clone();
    handlers.unary(rpc, move |_, request, sink| {
        let server = server.clone();
        // The call blocks, so it needs its own thread.
        std::thread::spawn(move || {
            let answer = match call(&server, &rpc.method, &request) {
                Ok(response) => sink.success(response),
                Err(status) => {
                    let details = status.details().to_vec();
                    sink.fail(RpcStatus::with_details(status.code(), "x".to_owned(), details))
                }
            };
            let _ = block_on(answer);
        });
    })
}

/// Starts a proxy for `server` and returns its address.
fn proxy(server: &TestServer) -> (Server, String) {
    let handlers = reword(Handlers::new(), &methods::SUBMIT_TASK, &server.client);
    let handlers = reword(handlers, &methods::START_TASK, &server.client);
    let (proxy, port) =
        listen(&server.env, "127.0.0.1:0", vec![handlers.build()]).expect("a free port");
    (proxy, format!("127.0.0.1:{port}"))
}

fn request_id(created_ms: u64) -> String {
    let nanoseconds = u32::try_from(created_ms % 1_000 * 1_000_000).expect("less than a second");
    Uuid::new_v7(Timestamp::from_unix(NoContext, created_ms / 1_000, nanoseconds)).to_string()
}

#[test]
fn a_client_understands_refusals_without_their_messages() {
    let leader = start(1, 1);
    let follower = start(2, 1);
    let (_leader_proxy, leader_address) = proxy(&leader);
    let (_follower_proxy, follower_address) = proxy(&follower);
    // The follower can't reach the leader, so it refuses writes and names the leader.
    follower.replica.state().leader_address = Some(leader_address.clone());
    let client = Client::new(ClientConfig::new([follower_address])).expect("a valid address");

    let mut first = submission(b"{\"n\":1}");
    first.set_task_id("mine".to_owned());
    first.set_request_id(request_id(wall_ms()));
    client.submit_task(first.clone()).expect("the client finds the leader");
    assert_eq!(client.preferred(), leader_address);

    let mut other = submission(b"{\"n\":2}");
    other.set_task_id("mine".to_owned());
    let refused = client.submit_task(other).expect_err("the name exists");
    assert!(
        matches!(&refused, ClientError::AlreadyExists(message) if message == "x"),
        "{refused:?}"
    );

    let start =
        StartTaskRequest { task_id: "mine".to_owned(), lease_epoch: 5, ..Default::default() };
    let refused = client
        .call(&methods::START_TASK, &start, client.config().timeout)
        .expect_err("there is no lease");
    assert!(matches!(&refused, ClientError::StaleLease(message) if message == "x"), "{refused:?}");

    // After a day, the answer to the first request is no longer kept.
    leader.replica.state().clock_offset_ms = REQUEST_AGE_MS_MAX + 1_000;
    let mut later = submission(b"{}");
    later.set_request_id(request_id(wall_ms() + REQUEST_AGE_MS_MAX + 1_000));
    client.submit_task(later).expect("a new request");
    let refused = client.submit_task(first).expect_err("the outcome is no longer known");
    assert!(
        matches!(&refused, ClientError::OutcomeUnknown(message) if message == "x"),
        "{refused:?}"
    );
}
