//! What a replica without data learns from the other bootstrap members.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_raft_driver::{NodeId, Transport};
use raftgrid_transport::{BootstrapCheck, Identity};

use crate::ground::*;

fn closed_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0")
        .expect("a free port")
        .local_addr()
        .expect("bound")
        .port()
}

/// Replica `node` of cluster "blue" with this store id (empty: none yet), which knows these
/// addresses.
fn check(
    node: NodeId,
    store_uuid: Vec<u8>,
    members: &[(NodeId, String)],
    wait: Duration,
) -> Result<(), String> {
    let own = members.iter().find(|(member, _)| *member == node);
    let check = BootstrapCheck {
        same_user: None,
        env: raftgrid_rpc::environment("founder"),
        tls: None,
        identity: Identity { store_uuid, ..identity("blue", node) },
        listen: own.expect("it is a member").1.clone(),
        members: members.to_vec(),
        hints: None,
        wait,
        logger: logger(),
    };
    check.run().map_err(|error| error.to_string())
}

#[test]
fn a_replica_without_data_may_not_create_a_cluster_in_which_it_had_some() {
    let two = plain_peer(2);
    let members = [(1, "127.0.0.1:0".to_owned()), (2, two.address.clone())];
    assert_eq!(check(1, Vec::new(), &members, Duration::MAX), Ok(()), "replica 2 has not met it");
    let (mut transport, _reports) =
        transport(&two.env, "blue", book(2, &two.address), Arc::default());
    transport.send(vec![message(2, b"hello")]);
    two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("it arrives");
    let refused = check(1, Vec::new(), &members, WAIT_TIMEOUT).expect_err("it lost its data");
    assert!(refused.contains("replica 2 knows another data directory of replica 1"), "{refused}");
    assert!(check(1, vec![9; 16], &members, WAIT_TIMEOUT).is_err(), "another directory");
    assert_eq!(check(1, vec![1; 16], &members, WAIT_TIMEOUT), Ok(()), "the same directory");
}

#[test]
fn members_of_a_new_cluster_answer_each_other_while_they_ask() {
    let ports = [closed_port(), closed_port()];
    let members: Vec<_> =
        (1..).zip(ports).map(|(node, port)| (node, format!("127.0.0.1:{port}"))).collect();
    let start = |node: NodeId, port: u16| {
        let outcome = check(node, Vec::new(), &members, WAIT_TIMEOUT);
        // The replica itself opens the port then. The other one may still ask.
        (outcome, test_peer("blue", node, port, TestSnapshots::default(), Echo(Ok(0))))
    };
    std::thread::scope(|scope| {
        let one = scope.spawn(|| start(1, ports[0]));
        let two = start(2, ports[1]);
        assert_eq!((one.join().expect("no panic").0, two.0), (Ok(()), Ok(())));
    });
}

#[test]
fn a_missing_member_does_not_prevent_a_new_cluster() {
    let members = [(1, "127.0.0.1:0".to_owned()), (2, format!("127.0.0.1:{}", closed_port()))];
    assert_eq!(check(1, Vec::new(), &members, Duration::from_millis(200)), Ok(()));
}
