//! Users and their permissions in the API of etcd.

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{Client, RpcStatus, RpcStatusCode as Code, WriteFlags};
use raftgrid_proto::etcd::*;
use raftgrid_proto::v1::{RenewLeaseRequest, RevokeTokenRequest};
use raftgrid_rpc::methods;
use raftgrid_rpc::sink::OpenStream;

use crate::users::User;
use raftgrid_fake_replica::{call, start, status_of};

const DENIED: &str = "etcdserver: permission denied";
const FAILED: &str = "etcdserver: authentication failed, invalid user ID or password";

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(answer: Result<T, RpcStatus>, code: Code, message: &str) {
    let status = answer.expect_err("it is refused");
    assert_eq!((status.code(), status.message()), (code, message));
}

fn put(key: &str, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), lease, ..PutRequest::default() }
}

fn login(password: &str) -> AuthenticateRequest {
    AuthenticateRequest {
        name: "anna".into(),
        password: password.into(),
        ..AuthenticateRequest::default()
    }
}

#[test]
fn a_token_is_a_password_until_it_is_revoked() {
    let node = start(1, 1);
    let anna = User::submitter(&node, "a/anna");
    let authenticate = |password: &str| node.call(&methods::ETCD_AUTHENTICATE, &login(password));
    assert_eq!(authenticate(anna.token.expose()).expect("valid").token, anna.token.expose());
    assert_refused(
        authenticate("hunter2"),
        Code::FAILED_PRECONDITION,
        "etcdserver: authentication is not enabled",
    );
    let users =
        node.call(&methods::ETCD_USER_LIST, &AuthUserListRequest::new()).expect("listed").users;
    let roles =
        node.call(&methods::ETCD_ROLE_LIST, &AuthRoleListRequest::new()).expect("listed").roles;
    assert_eq!([users.join(" "), roles.join(" ")], ["a/anna", "submitter"]);
    assert_refused(
        anna.call(&methods::ETCD_PUT, &put("groups/b/k", 0)),
        Code::PERMISSION_DENIED,
        DENIED,
    );

    let revoke = RevokeTokenRequest { token_id: anna.token.id(), ..RevokeTokenRequest::default() };
    node.call(&methods::REVOKE_TOKEN, &revoke).expect("revoked");
    assert_refused(authenticate(anna.token.expose()), Code::INVALID_ARGUMENT, FAILED);
    let written = anna.call(&methods::ETCD_PUT, &put("groups/a/k", 0));
    assert_refused(written, Code::UNAUTHENTICATED, "etcdserver: invalid auth token");
    assert!(node.metrics.exposition().contains("raftgrid_auth_refused_total{reason=\"token\"} 2"));
}

#[test]
fn a_port_that_needs_tokens_says_so() {
    let node = start(1, 1);
    let services = node.services.public(raftgrid_api::Anonymous::Refused);
    let (_server, port) =
        raftgrid_rpc::serve::listen(&node.env, "127.0.0.1:0", services).expect("a free port");
    let client = Client::new(raftgrid_rpc::channel(&node.env, &format!("127.0.0.1:{port}")));
    assert!(
        call(&client, &methods::ETCD_AUTH_STATUS.method, &AuthStatusRequest::new())
            .expect("open")
            .enabled
    );
    assert!(
        !node.call(&methods::ETCD_AUTH_STATUS, &AuthStatusRequest::new()).expect("open").enabled
    );
    let written = call(&client, &methods::ETCD_PUT.method, &put("k", 0));
    assert_refused(written, Code::INVALID_ARGUMENT, "etcdserver: user name is empty");
    assert_refused(
        call(&client, &methods::ETCD_AUTHENTICATE.method, &login("hunter2")),
        Code::INVALID_ARGUMENT,
        FAILED,
    );
}

#[test]
fn a_watch_of_other_keys_is_canceled_and_its_stream_continues() {
    let node = start(1, 1);
    let anna = User::submitter(&node, "a/anna");
    let (mut sink, mut stream) =
        anna.client.open_duplex(&methods::ETCD_WATCH.method, anna.option()).expect("open");
    let mut create = |key: &str, range_end: &str| {
        let mut request = WatchRequest::new();
        let watch = request.mut_create_request();
        watch.key = key.into();
        watch.range_end = range_end.into();
        block_on(sink.send((request, WriteFlags::default()))).expect("sent");
        block_on(stream.try_next()).expect("answered").expect("a response")
    };
    for (key, range_end) in [("groups/b/k", ""), ("groups/a/", "\0"), ("", "\0")] {
        let response = create(key, range_end);
        assert_eq!((response.created, response.canceled, response.watch_id), (true, true, -1));
        assert!(response.cancel_reason.ends_with(DENIED), "{}", response.cancel_reason);
    }
    assert!(!create("groups/a/", "groups/a0").canceled);
}

#[test]
fn a_lease_serves_only_its_group() {
    let node = start(1, 1);
    let anna = User::submitter(&node, "a/anna");
    let ben = User::submitter(&node, "b/ben");
    let grant = LeaseGrantRequest { ID: 7, TTL: 60, ..LeaseGrantRequest::default() };
    anna.call(&methods::ETCD_LEASE_GRANT, &grant).expect("granted");
    let keep_alive = |user: &User| {
        let method = &methods::ETCD_LEASE_KEEP_ALIVE.method;
        let (mut sink, mut stream) = user.client.open_duplex(method, user.option()).expect("open");
        let request = LeaseKeepAliveRequest { ID: 7, ..LeaseKeepAliveRequest::default() };
        // A refusal can arrive before the send has ended.
        match block_on(sink.send((request, WriteFlags::default()))) {
            Err(grpcio::Error::RpcFinished(Some(status))) => Err(status),
            _ => block_on(stream.try_next()).map_err(status_of),
        }
    };
    assert_eq!(keep_alive(&anna).expect("renewed").map(|response| response.TTL), Some(60));
    assert_refused(keep_alive(&ben), Code::PERMISSION_DENIED, DENIED);
    assert_refused(
        ben.call(&methods::ETCD_PUT, &put("groups/b/k", 7)),
        Code::PERMISSION_DENIED,
        DENIED,
    );
    let renew = RenewLeaseRequest { lease: 7, ..RenewLeaseRequest::default() };
    assert_eq!(
        ben.call(&methods::KV_RENEW_LEASE, &renew).expect_err("refused").code(),
        Code::PERMISSION_DENIED
    );
    anna.call(&methods::ETCD_PUT, &put("groups/a/k", 7)).expect("attached");
}

#[test]
fn the_management_of_users_names_the_command_to_use() {
    let node = start(1, 1);
    let add = raftgrid_fake_replica::unary::<AuthenticateRequest, AuthStatusResponse>(
        "/etcdserverpb.Auth/UserAdd",
    );
    let status = call(&node.client, &add, &login("secret")).expect_err("it is refused");
    assert!(
        status.code() == Code::UNIMPLEMENTED && status.message().contains("gridctl user add"),
        "{status:?}"
    );
}
