use std::net::TcpListener;
use std::sync::Arc;

use futures::executor::block_on;
use futures::{SinkExt, TryFutureExt};
use grpcio::{CallOption, Client, RpcStatusCode, WriteFlags};
use raftgrid_proto::v1::{PeerHello, RaftFrame};
use raftgrid_raft_driver::{PeerVersions, Transport};
use raftgrid_rpc::methods::PEER_RAFT;
use raftgrid_rpc::sink::OpenStream;

use crate::ground::*;

#[test]
fn messages_arrive_in_order_and_with_their_sender() {
    let two = plain_peer(2);
    // Repeat it: messages that arrive while the stream is being opened must not open it a second
    // time.
    for _ in 0..40 {
        let (mut transport, _reports) =
            transport(&two.env, "blue", book(2, &two.address), Arc::default());
        for number in 0..1_000_u32 {
            transport.send(vec![message(2, &number.to_be_bytes())]);
            if number < 100 {
                std::thread::sleep(std::time::Duration::from_micros(20));
            }
        }
        for number in 0..1_000_u32 {
            let event = two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("it arrives");
            assert_eq!(event, RaftCall::Step(message(2, &number.to_be_bytes())));
        }
    }
}

#[test]
fn a_stream_of_another_cluster_or_for_another_node_is_refused() {
    let two = plain_peer(2);
    let refuse = |hello: Option<PeerHello>| {
        let client = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
        let (mut sender, receiver) = client
            .open_upload(&PEER_RAFT.method, CallOption::default().timeout(WAIT_TIMEOUT))
            .expect("started");
        let mut frame = RaftFrame::new();
        frame.hello = hello.into();
        frame.mut_messages().push(b"vote for me".to_vec());
        // The refusal may arrive before the send completes. Only the status counts.
        let _ = block_on(sender.send((frame, WriteFlags::default())));
        match block_on(receiver.map_ok(|_| ())) {
            Err(grpcio::Error::RpcFailure(status)) => status,
            other => panic!("{other:?}"),
        }
    };
    let hello = |cluster: &str, to: u64| {
        let hello = PeerHello {
            cluster_id: cluster.to_owned(),
            from_node: 1,
            to_node: to,
            ..Default::default()
        };
        Some(hello)
    };
    for (wrong, why) in
        [(hello("red", 2), "cluster"), (hello("blue", 3), "for node 3"), (None, "hello")]
    {
        let status = refuse(wrong);
        assert_eq!(status.code(), RpcStatusCode::FAILED_PRECONDITION);
        assert!(status.message().contains(why), "{}", status.message());
    }
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
}

#[test]
fn who_was_refused_for_its_version_is_sent_nothing_until_it_is_let_in() {
    let two = plain_peer(2);
    let (raft_slot, reports) = raft();
    let versions = PeerVersions::new(|| ());
    raft_slot.set_versions(versions.clone());
    let mut transport = transport_with_slot(
        raft_slot,
        two.env.clone().into(),
        "blue",
        book(2, &two.address),
        Arc::default(),
    );
    let arrives = |data: &[u8]| {
        assert_eq!(
            two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("it arrives"),
            RaftCall::Step(message(2, data))
        );
    };
    transport.send(vec![message(2, b"before")]);
    arrives(b"before");
    versions.mark_refused(2);
    transport.send(vec![message(2, b"meanwhile")]);
    assert_eq!(reports.recv_timeout(WAIT_TIMEOUT).expect("reported"), RaftCall::Unreachable(2));
    let let_in = versions.register(2, 2);
    transport.send(vec![message(2, b"after")]);
    arrives(b"after");
    drop(let_in);
}

#[test]
fn a_refused_transport_reports_the_peer_as_unreachable() {
    let two = plain_peer(2);
    let (mut transport, reports) =
        transport(&two.env, "red", book(2, &two.address), Arc::default());
    // A later message notices the refusal.
    let first_report = (0..600).find_map(|_| {
        transport.send(vec![message(2, b"x")]);
        reports.recv_timeout(std::time::Duration::from_millis(100)).ok()
    });
    assert_eq!(first_report, Some(RaftCall::Unreachable(2)));
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
}

#[test]
fn a_peer_that_comes_back_is_found_on_its_port_and_at_a_new_one() {
    let first = plain_peer(2);
    let book = book(2, &first.address);
    let env = raftgrid_rpc::environment("sender");
    let (mut transport, _reports) = transport(&env, "blue", book.clone(), Arc::default());
    transport.send(vec![message(2, b"first")]);
    assert_eq!(
        first.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("it arrives"),
        RaftCall::Step(message(2, b"first"))
    );
    let port: u16 =
        first.address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    drop(first.server);
    // Raft keeps sending, so some message is the first to get through.
    let mut until_heard = |test_peer: &TestPeer| {
        (0..600).any(|_| {
            transport.send(vec![message(2, b"again")]);
            test_peer.raft_calls.recv_timeout(std::time::Duration::from_millis(100)).is_ok()
        })
    };
    let again = test_peer("blue", 2, port, TestSnapshots::default(), Echo(Ok(0)));
    assert!(until_heard(&again), "on the same port");
    drop(again.server);
    let elsewhere = plain_peer(2);
    book.set(2, elsewhere.address.clone());
    assert!(until_heard(&elsewhere), "at the address that the book has now");
}

#[test]
fn a_peer_that_does_not_read_never_blocks_the_sender() {
    // The kernel accepts connections, but no program answers.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = silent.local_addr().expect("bound").to_string();
    let env = raftgrid_rpc::environment("sender");
    let (mut transport, reports) = transport(&env, "blue", book(2, &address), Arc::default());
    let large = vec![0; 64 * 1024];
    // Far more than the outbox holds. If `send` waited for the peer, this loop would not end.
    for _ in 0..4_096 {
        transport.send(vec![message(2, &large)]);
    }
    assert_eq!(reports.recv_timeout(WAIT_TIMEOUT).expect("reported"), RaftCall::Unreachable(2));
}
