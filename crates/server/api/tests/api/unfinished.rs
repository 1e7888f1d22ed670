//! Calls that begin and never send their request.

use futures::TryStreamExt;
use futures::executor::block_on;
use futures::future::select_all;
use grpcio::{Client, ClientDuplexReceiver, Method, MethodType, RpcStatusCode as Code, Server};
use raftgrid_api::Anonymous;
use raftgrid_api::limits::UNAUTHENTICATED_CALLS_MAX;
use raftgrid_proto::v1::{AccessRole, WhoamiRequest, WhoamiResponse};
use raftgrid_rpc::methods::{self, at};
use raftgrid_rpc::sink::{OpenStream, RequestSink};

use raftgrid_fake_replica::{TestServer, call, option, start, status_of};

type Call = (RequestSink<WhoamiRequest>, ClientDuplexReceiver<WhoamiResponse>);

/// Opens another port, with one thread.
fn port(node: &TestServer, anonymous: Anonymous) -> (Server, Client) {
    let env = raftgrid_rpc::environment_of("unfinished", 1);
    let services = node.services.public(anonymous);
    let (server, port) =
        raftgrid_rpc::serve::listen(&env, "127.0.0.1:0", services).expect("a free port");
    (server, Client::new(raftgrid_rpc::channel(&node.env, &format!("127.0.0.1:{port}"))))
}

/// No message is sent, so the types don't matter.
fn begin(client: &Client, path: &'static str) -> Call {
    let method: Method<WhoamiRequest, WhoamiResponse> = at(MethodType::Duplex, path);
    client.open_duplex(&method, option()).expect("started")
}

/// Returns the status of the call that ends first.
fn first_end(calls: &mut [Call]) -> Code {
    let (ended, ..) =
        block_on(select_all(calls.iter_mut().map(|(_, responses)| responses.try_next())));
    status_of(ended.expect_err("it has no request")).code()
}

#[test]
fn an_unauthenticated_client_is_refused_before_its_request_arrives() {
    let node = start(1, 1);
    let (_server, client) = port(&node, Anonymous::Refused);
    for path in [methods::GET_TASK.method.name, methods::WATCH_TASK.method.name] {
        assert_eq!(first_end(&mut [begin(&client, path)]), Code::UNAUTHENTICATED, "{path}");
    }
}

#[test]
fn an_address_has_a_limit_for_calls_that_need_no_identity() {
    for path in methods::open_paths() {
        let node = start(1, 1);
        let mut calls: Vec<Call> =
            (0..=UNAUTHENTICATED_CALLS_MAX).map(|_| begin(&node.client, path)).collect();
        assert_eq!(first_end(&mut calls), Code::RESOURCE_EXHAUSTED, "{path}");
        node.call(&methods::WHOAMI, &WhoamiRequest::new()).expect("other methods are served");
    }
}

#[test]
fn unfinished_requests_do_not_delay_other_calls() {
    // More than the slots that grpcio has for one thread.
    const CALLS: usize = 1_100;
    let node = start(1, 1);
    let (_server, client) = port(&node, Anonymous::Role(AccessRole::ROLE_ADMIN));
    let whoami = || call(&client, &methods::WHOAMI.method, &WhoamiRequest::new());
    // On an open connection, calls arrive in their order.
    whoami().expect("it connects");
    let _calls: Vec<Call> =
        (0..CALLS).map(|_| begin(&client, methods::WHOAMI.method.name)).collect();
    whoami().expect("it is served");
}
