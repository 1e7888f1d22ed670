use std::collections::BTreeMap;
use std::sync::Arc;

use futures::SinkExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, RpcStatusCode, WriteFlags};
use raftgrid_proto::v1::{PeerHello, SnapshotChunk};
use raftgrid_raft_driver::{Message, Snapshot, SnapshotMeta, Transport};
use raftgrid_rpc::methods::PEER_SNAPSHOT;
use raftgrid_rpc::sink::OpenStream;

use crate::ground::*;

fn files() -> BTreeMap<String, Vec<u8>> {
    let large: Vec<u8> = (0..2_500_000_u32).map(|at| (at % 251) as u8).collect();
    [("000012.sst", large), ("CURRENT", b"MANIFEST-000005\n".to_vec()), ("empty.log", Vec::new())]
        .map(|(name, data)| (name.to_owned(), data))
        .into()
}

fn snapshots(lies: bool) -> Arc<TestSnapshots> {
    let snapshots = TestSnapshots { lies, ..TestSnapshots::default() };
    snapshots.kept.lock().insert("checkpoint-7".to_owned(), files());
    Arc::new(snapshots)
}

fn snapshot(to: u64) -> Message {
    let meta = SnapshotMeta { index: 70, term: 3, ..SnapshotMeta::default() };
    let snapshot = Snapshot { meta, name: "checkpoint-7".to_owned() };
    Message { to, from: 1, data: b"MsgSnapshot".to_vec().into(), snapshot: Some(snapshot) }
}

#[test]
fn a_snapshot_arrives_file_by_file_before_its_message() {
    let two = plain_peer(2);
    let (mut transport, reports) =
        transport(&two.env, "blue", book(2, &two.address), snapshots(false));
    transport.send(vec![snapshot(2)]);
    let RaftCall::Step(message) = two.raft_calls.recv_timeout(WAIT_TIMEOUT).expect("stepped")
    else {
        panic!("not a message")
    };
    assert_eq!(&message.data[..], b"MsgSnapshot");
    let staged = message.snapshot.expect("it names the staged files");
    assert_eq!((staged.name.as_str(), staged.meta.index, staged.meta.term), ("staged-70", 70, 3));
    assert!(two.snapshots.kept.lock()["staged-70"] == files(), "the same files");
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, true)
    );
    assert!(reports.try_recv().is_err(), "reported once");
}

#[test]
fn a_snapshot_that_raft_did_not_take_is_sent_again() {
    let stopping = TestSnapshots { steps_dropped: 1, ..TestSnapshots::default() };
    let two = test_peer("blue", 2, 0, stopping, Echo(Ok(0)));
    let (mut transport, reports) =
        transport(&two.env, "blue", book(2, &two.address), snapshots(false));
    transport.send(vec![snapshot(2)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, true)
    );
    assert!(
        matches!(two.raft_calls.try_recv(), Ok(RaftCall::Step(_))),
        "it was stepped before the answer"
    );
    assert_eq!(*two.snapshots.begun.lock(), 2);
}

#[test]
fn a_deposed_leader_stops_to_send_its_snapshot() {
    let two = plain_peer(2);
    // It leads during the first two chunks.
    let (raft_slot, reports) = raft_that(0, 2);
    let mut deposed = transport_with_slot(
        raft_slot,
        two.env.clone().into(),
        "blue",
        book(2, &two.address),
        snapshots(false),
    );
    deposed.send(vec![snapshot(2)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, false)
    );
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
    // The peer has a place for the new leader's.
    let (mut next, reports) = transport(&two.env, "blue", book(2, &two.address), snapshots(false));
    next.send(vec![snapshot(2)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(2, true)
    );
}

#[test]
fn every_failed_snapshot_is_reported_once_and_steps_nothing() {
    let refusing = TestSnapshots { refuses: true, ..TestSnapshots::default() };
    let two = plain_peer(2);
    let three = test_peer("blue", 3, 0, refusing, Echo(Ok(0)));
    let closed = std::net::TcpListener::bind("127.0.0.1:0")
        .expect("a free port")
        .local_addr()
        .expect("bound")
        .to_string();
    let cases = [
        (2, two.address.clone(), snapshots(true), "a file that is shorter than it said"),
        (2, two.address.clone(), Arc::default(), "a snapshot that is gone"),
        (3, three.address.clone(), snapshots(false), "a receiver that finds it corrupt"),
        (4, closed, snapshots(false), "a peer that is down"),
    ];
    for (to, address, snapshots, what) in cases {
        let (mut transport, reports) = transport(&two.env, "blue", book(to, &address), snapshots);
        transport.send(vec![snapshot(to)]);
        assert_eq!(
            reports.recv_timeout(WAIT_TIMEOUT).expect(what),
            RaftCall::SnapshotSent(to, false),
            "{what}"
        );
        assert!(reports.try_recv().is_err(), "{what}: reported once");
    }
    let (mut transport, reports) =
        transport(&two.env, "blue", book(2, &two.address), snapshots(false));
    transport.send(vec![snapshot(9)]);
    assert_eq!(
        reports.recv_timeout(WAIT_TIMEOUT).expect("reported"),
        RaftCall::SnapshotSent(9, false),
        "no address"
    );
    assert!(
        two.raft_calls.try_recv().is_err() && three.raft_calls.try_recv().is_err(),
        "nothing was stepped"
    );
    assert!(two.snapshots.kept.lock().is_empty(), "nothing was kept");
}

#[test]
fn a_corrupt_or_broken_snapshot_stream_is_refused() {
    let two = plain_peer(2);
    let first = |file: &str| {
        let hello = PeerHello {
            cluster_id: "blue".to_owned(),
            from_node: 1,
            to_node: 2,
            ..Default::default()
        };
        let mut chunk = SnapshotChunk::new();
        chunk.set_hello(hello);
        chunk.set_message(b"MsgSnapshot".to_vec());
        chunk.set_index(70);
        chunk.set_term(3);
        chunk.set_file(file.to_owned());
        chunk.set_data(b"abc".to_vec());
        chunk.set_crc32c(crc32c::crc32c(b"abc"));
        chunk
    };
    let send = |chunk: SnapshotChunk| {
        let client = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
        let (mut sender, receiver) = client
            .open_upload(&PEER_SNAPSHOT.method, CallOption::default().timeout(WAIT_TIMEOUT))
            .expect("started");
        let _ = block_on(sender.send((chunk, WriteFlags::default())));
        let _ = block_on(sender.close());
        match block_on(receiver) {
            Err(grpcio::Error::RpcFailure(status)) => status.code(),
            other => panic!("{:?}", other),
        }
    };
    let mut corrupt = first("000001.sst");
    corrupt.set_crc32c(1);
    assert_eq!(send(corrupt), RpcStatusCode::DATA_LOSS);
    assert_eq!(
        send(first("000001.sst")),
        RpcStatusCode::DATA_LOSS,
        "it ends before its last chunk"
    );
    for name in ["../escape", "a/b", "", ".hidden"] {
        assert_eq!(
            send(first(name)),
            RpcStatusCode::INVALID_ARGUMENT,
            "{name:?} is not a file name"
        );
    }
    let mut gap = first("000001.sst");
    gap.set_offset(10);
    assert_eq!(send(gap), RpcStatusCode::INVALID_ARGUMENT);
    assert!(two.raft_calls.try_recv().is_err(), "nothing was stepped");
}
