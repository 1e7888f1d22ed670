//! Other users of the machine, at loopback ports without TLS.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use raftgrid_proto::v1::{AccessRole, ListTasksRequest};
use raftgrid_rpc::methods::LIST_TASKS;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::Uid;

use super::caller::{Caller, OK, UNAUTHENTICATED};
use super::relay::Relay;
use crate::harness::certs::{call_unknown_method, cluster_id, hello};
use crate::harness::{Cluster, free_port, wait_for};

const ROOT: u32 = 0;
const OTHER_USER: u32 = 65_534;

/// Runs `work` in a thread of another user. Linux keeps the user for each thread, and a socket
/// belongs to the user that created it. Returns `None` if this process can't change its user.
fn as_user<T: Send + 'static>(uid: u32, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
    let thread = std::thread::spawn(move || {
        rustix::thread::set_thread_uid(Uid::from_raw(uid)).ok().map(|()| work())
    });
    thread.join().expect("it doesn't panic")
}

/// Connects to `address` as `uid`, from `source_port`. Returns a relay that leads into this
/// connection.
fn tunnel(uid: u32, source_port: u16, address: &str) -> Relay {
    let new_socket = || {
        rustix::net::socket_with(
            AddressFamily::INET,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )
    };
    let socket =
        as_user(uid, new_socket).expect("the test runs as root").expect("a descriptor is free");
    // So the port is free as soon as the socket is closed.
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO)).expect("TCP has this option");
    let source = SocketAddr::from(([127, 0, 0, 1], source_port));
    wait_for("the source port", || rustix::net::bind(&socket, &source).ok());
    rustix::net::connect(&socket, &address.parse::<SocketAddr>().expect("an address"))
        .expect("the replica listens");
    let mut stream = Some(TcpStream::from(socket));
    Relay::start(move || stream.take())
}

#[test]
fn another_local_user_is_refused_even_on_the_source_port_of_the_owner() {
    if as_user(ROOT, || ()).and(as_user(OTHER_USER, || ())).is_none() {
        eprintln!("skipped: only root can connect as another user");
        return;
    }
    let cluster = Cluster::start(1, &[]);
    let client = &cluster.replicas[0].client;
    let raft = &cluster.replicas[0].raft;
    let caller = |uid: u32, port: u16, address: &str| {
        Caller::connect(&tunnel(uid, port, address).address, None)
    };

    for address in [client, raft] {
        let port = free_port();
        for (uid, wanted) in [(ROOT, OK), (OTHER_USER, UNAUTHENTICATED)] {
            assert_eq!(
                caller(uid, port, address).code(&LIST_TASKS, ListTasksRequest::new()),
                wanted,
                "{address}"
            );
        }
    }

    let env = raftgrid_rpc::environment("test");
    for uid in [ROOT, OTHER_USER] {
        let channel = raftgrid_rpc::channel(&env, &tunnel(uid, free_port(), raft).address);
        let answer = call_unknown_method(channel, hello(&cluster_id(&cluster), 2, 1, 9));
        let is_refused =
            answer.as_ref().is_err_and(|status| status.message().contains("belongs to user"));
        assert_eq!(is_refused, uid == OTHER_USER, "{answer:?}");
    }

    let (token, _) = cluster
        .client()
        .add_user("a/anna", AccessRole::ROLE_READER, 0)
        .expect("the owner is admin");
    assert_eq!(caller(OTHER_USER, free_port(), client).with(&token).whoami(), OK);
    let owner = Caller::connect(client, None);
    assert_eq!(
        owner.with_header("wrong").whoami(),
        UNAUTHENTICATED,
        "a wrong token is not ignored"
    );
}
