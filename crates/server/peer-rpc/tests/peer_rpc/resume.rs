use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use futures::SinkExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, RpcStatusCode, WriteFlags};
use raftgrid_proto::v1::{PeerHello, SnapshotChunk, SnapshotProgressRequest};
use raftgrid_raft_driver::{Message, Snapshot, SnapshotMeta, Transport};
use raftgrid_rpc::methods::{PEER_SNAPSHOT, PEER_SNAPSHOT_PROGRESS};
use raftgrid_rpc::sink::OpenStream;
use raftgrid_transport::AddressBook;

use crate::ground::*;
use raftgrid_tcp_proxy::CuttingProxy;

const LARGE: usize = 12_000_000;

fn files() -> BTreeMap<String, Vec<u8>> {
    let bytes = |seed: u32, many: usize| {
        (0..many as u32).map(|at| (at.wrapping_mul(31) ^ seed) as u8).collect()
    };
    [
        ("000012.sst", bytes(1, LARGE)),
        ("000014.sst", bytes(2, 3_000_000)),
        ("CURRENT", bytes(3, 20)),
    ]
    .map(|(name, data)| (name.to_owned(), data))
    .into()
}

fn snapshots() -> Arc<TestSnapshots> {
    let snapshots = TestSnapshots::default();
    snapshots.kept.lock().insert("checkpoint-7".to_owned(), files());
    Arc::new(snapshots)
}

fn snapshot(to: u64) -> Message {
    let meta = SnapshotMeta { index: 70, term: 3, ..SnapshotMeta::default() };
    let snapshot = Snapshot { meta, name: "checkpoint-7".to_owned() };
    Message { to, from: 1, data: b"MsgSnapshot".to_vec().into(), snapshot: Some(snapshot) }
}

fn hello(from: u64) -> PeerHello {
    let mut hello = PeerHello::new();
    hello.set_cluster_id("blue".to_owned());
    hello.set_from_node(from);
    hello.set_to_node(2);
    hello.set_store_uuid(vec![from as u8; 16]);
    hello
}

fn begun(test_peer: &TestPeer) -> u32 {
    *test_peer.snapshots.begun.lock()
}

#[test]
fn a_snapshot_with_a_broken_stream_resumes_at_the_last_verified_byte() {
    let two = plain_peer(2);
    let proxy = CuttingProxy::to(&two.address, &[5_000_000, 6_000_000], false);
    let (mut transport, reports) =
        transport(&two.env, "blue", book(2, &proxy.address()), snapshots());
    transport.send(vec![snapshot(2)]);
    let RaftCall::Step(message) = two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("stepped")
    else {
        panic!("not a message")
    };
    let staged = message.snapshot.expect("it names the staged files");
    assert!(two.snapshots.kept.lock()[&staged.name] == files(), "the same files");
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, true)
    );
    assert!(reports.try_recv().is_err() && two.raft_calls.try_recv().is_err(), "once");
    assert_eq!(begun(&two), 1, "all three streams belong to one transfer");
    assert!(proxy.connections() >= 3, "it was cut twice");
}

#[test]
fn a_snapshot_without_progress_is_reported_as_failed_once() {
    let two = plain_peer(2);
    let proxy = CuttingProxy::to(&two.address, &[200_000], true);
    let (mut transport, reports) =
        transport(&two.env, "blue", book(2, &proxy.address()), snapshots());
    transport.send(vec![snapshot(2)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, false)
    );
    assert!(
        reports.try_recv().is_err() && two.raft_calls.try_recv().is_err(),
        "once, and nothing was stepped"
    );
}

#[test]
fn a_peer_that_accepts_nothing_delays_no_message_and_is_reported() {
    let two = plain_peer(2);
    // The kernel accepts connections, but no program reads.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let five = silent.local_addr().expect("bound").to_string();
    let book = Arc::new(AddressBook::new([(2, two.address.clone()), (5, five)]));
    let (mut transport, reports) = transport(&two.env, "blue", book, snapshots());
    transport.send(vec![snapshot(5), message(2, b"heartbeat")]);
    let event = two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("stepped");
    assert_eq!(
        event,
        RaftCall::Step(Message {
            to: 2,
            from: 1,
            data: b"heartbeat".to_vec().into(),
            snapshot: None
        })
    );
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(5, false)
    );
}

/// A chunk with the first `bytes` bytes of the large file.
fn first_chunk(from: u64, name: &str, resumed: bool, bytes: usize) -> SnapshotChunk {
    let mut chunk = SnapshotChunk::new();
    chunk.set_hello(hello(from));
    chunk.set_message(b"MsgSnapshot".to_vec());
    chunk.set_index(70);
    chunk.set_term(3);
    chunk.set_snapshot(name.to_owned());
    chunk.set_resumed(resumed);
    chunk.set_file("000012.sst".to_owned());
    let data = files()["000012.sst"][..bytes].to_vec();
    chunk.set_crc32c(crc32c::crc32c(&data));
    chunk.set_data(data);
    chunk
}

/// Sends the first `bytes` bytes of the large file and then ends the stream.
fn send_part(
    test_peer: &TestPeer,
    from: u64,
    name: &str,
    resumed: bool,
    bytes: usize,
) -> RpcStatusCode {
    let client = Client::new(raftgrid_rpc::channel(&test_peer.env, &test_peer.address));
    let (mut sender, receiver) = client
        .open_upload(&PEER_SNAPSHOT.method, CallOption::default().timeout(WAIT_TIMEOUT))
        .expect("started");
    let _ = block_on(sender.send((first_chunk(from, name, resumed, bytes), WriteFlags::default())));
    let _ = block_on(sender.close());
    match block_on(receiver) {
        Err(grpcio::Error::RpcFailure(status)) => status.code(),
        other => panic!("{:?}", other),
    }
}

/// Returns whether the transfer is known, and the number of verified bytes.
fn query_progress(
    test_peer: &TestPeer,
    from: u64,
    name: &str,
    index: u64,
) -> Result<(bool, u64), RpcStatusCode> {
    let mut request = SnapshotProgressRequest::new();
    request.set_hello(hello(from));
    request.set_index(index);
    request.set_term(3);
    request.set_snapshot(name.to_owned());
    let client = Client::new(raftgrid_rpc::channel(&test_peer.env, &test_peer.address));
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    match client.unary_call(&PEER_SNAPSHOT_PROGRESS.method, &request, option) {
        Ok(answer) => Ok((answer.get_known(), answer.get_offset())),
        Err(grpcio::Error::RpcFailure(status)) => Err(status.code()),
        Err(error) => panic!("{error}"),
    }
}

fn progress(test_peer: &TestPeer, from: u64, name: &str, index: u64) -> (bool, u64) {
    query_progress(test_peer, from, name, index).expect("answered")
}

#[test]
fn progress_is_unavailable_until_the_previous_stream_has_ended() {
    let two = plain_peer(2);
    let client = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let (mut sender, receiver) =
        client.open_upload(&PEER_SNAPSHOT.method, option).expect("started");
    let chunk = first_chunk(1, "checkpoint-7", false, 700_000);
    block_on(sender.send((chunk, WriteFlags::default()))).expect("sent");
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while begun(&two) == 0 {
        assert!(Instant::now() < deadline, "the stream has begun");
        sleep(Duration::from_millis(1));
    }
    assert_eq!(query_progress(&two, 1, "checkpoint-7", 70), Err(RpcStatusCode::UNAVAILABLE));
    assert_eq!(
        query_progress(&two, 3, "checkpoint-7", 70),
        Ok((false, 0)),
        "the transfer of another sender is unknown"
    );
    sender.cancel();
    drop((sender, receiver));
    let known = loop {
        match query_progress(&two, 1, "checkpoint-7", 70) {
            Err(RpcStatusCode::UNAVAILABLE) if Instant::now() < deadline => {
                sleep(Duration::from_millis(1))
            }
            other => break other,
        }
    };
    assert_eq!(known, Ok((true, 700_000)));
}

#[test]
fn only_the_same_snapshot_of_the_same_sender_is_resumed() {
    let two = plain_peer(2);
    assert_eq!(progress(&two, 1, "checkpoint-7", 70), (false, 0));
    assert_eq!(
        send_part(&two, 1, "checkpoint-7", true, 5),
        RpcStatusCode::ABORTED,
        "nothing is kept yet"
    );
    assert_eq!(send_part(&two, 1, "checkpoint-7", false, 700_000), RpcStatusCode::DATA_LOSS);
    assert_eq!(progress(&two, 1, "checkpoint-7", 70), (true, 700_000));
    for (from, name, index) in
        [(3, "checkpoint-7", 70), (1, "checkpoint-8", 70), (1, "checkpoint-7", 71)]
    {
        assert_eq!(progress(&two, from, name, index), (false, 0), "{from} {name} {index}");
    }
    // A stream of another sender discards it.
    assert_eq!(send_part(&two, 3, "checkpoint-9", false, 10), RpcStatusCode::DATA_LOSS);
    assert_eq!(progress(&two, 1, "checkpoint-7", 70), (false, 0));
    assert_eq!(send_part(&two, 1, "checkpoint-7", false, 10), RpcStatusCode::DATA_LOSS);
    assert_eq!(
        send_part(&two, 1, "checkpoint-8", true, 10),
        RpcStatusCode::ABORTED,
        "another snapshot's part is kept"
    );
    assert_eq!(begun(&two), 3);
    let (mut transport, reports) = transport(&two.env, "blue", book(2, &two.address), snapshots());
    transport.send(vec![snapshot(2)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, true)
    );
    assert!(two.snapshots.kept.lock()["staged-70"] == files(), "the same files");
}
