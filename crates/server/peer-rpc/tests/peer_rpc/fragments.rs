use futures::SinkExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, RpcStatusCode, WriteFlags};
use raftgrid_peer_rpc::PeerClients;
use raftgrid_proto::v1::{FragmentChunk, PeerHello};
use raftgrid_replica::ports::{CallError, Download, FragmentSource, Peers};
use raftgrid_rpc::methods::PEER_PUT_FRAGMENT;
use raftgrid_rpc::sink::OpenStream;

use crate::ground::*;

fn content() -> Vec<u8> {
    (0..2_300_000_u32).map(|at| (at % 241) as u8).collect()
}

#[test]
fn a_fragment_is_stored_at_a_peer_and_fetched_again() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    for (fragment, data) in [(0, content()), (1 << 40, Vec::new())] {
        let mut source = Sent::with_digest(data.clone());
        clients.put_fragment(2, 5, fragment, &mut source).expect("durable there");
        assert!(two.fragments.lock()[&(5, fragment)] == data, "the same bytes");
        let mut back = Vec::new();
        let mut take = |piece: &[u8]| -> Result<(), CallError> {
            back.extend_from_slice(piece);
            Ok(())
        };
        clients.get_fragment(2, 5, fragment, &mut take).expect("streamed");
        assert!(back == data, "the same bytes");
    }
    let missing = clients.get_fragment(2, 6, 0, &mut |_| Ok(()));
    assert_eq!(missing, Err(CallError::NotFound("no such fragment".to_owned())));
}

#[test]
fn the_receipt_has_the_digest_that_the_sender_did_not_know() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    assert_eq!(
        clients.put_fragment(2, 5, 0, &mut Sent(Kept(content()), None)),
        Ok(Kept(content()).digest())
    );
}

#[test]
fn a_fragment_with_a_wrong_digest_or_a_corrupt_chunk_is_not_stored() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    let refused = clients.put_fragment(2, 5, 0, &mut Sent(Kept(content()), Some([7; 32])));
    assert_eq!(refused, Err(CallError::Invalid("digest: differs".to_owned())));

    let mut hello = PeerHello::new();
    hello.set_cluster_id("blue".to_owned());
    hello.set_from_node(1);
    hello.set_to_node(2);
    hello.set_store_uuid(vec![1; 16]);
    let mut chunk = FragmentChunk::new();
    chunk.set_hello(hello);
    chunk.set_artifact_id(5);
    chunk.set_total_bytes(3);
    chunk.set_digest(vec![0; 32]);
    chunk.set_data(b"abc".to_vec());
    chunk.set_crc32c(1);
    let client = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
    let (mut sender, receiver) = client
        .open_upload(&PEER_PUT_FRAGMENT.method, CallOption::default().timeout(WAIT_TIMEOUT))
        .expect("started");
    let _ = block_on(sender.send((chunk, WriteFlags::default())));
    let _ = block_on(sender.close());
    match block_on(receiver) {
        Err(grpcio::Error::RpcFailure(status)) => {
            assert_eq!(status.code(), RpcStatusCode::DATA_LOSS)
        }
        other => panic!("{:?}", other),
    }
    assert!(two.fragments.lock().is_empty());
}

#[test]
fn a_peer_that_is_down_is_unavailable_and_found_again_when_it_is_back() {
    let two = plain_peer(2);
    let port: u16 =
        two.address.rsplit(':').next().and_then(|port| port.parse().ok()).expect("a port");
    let env = raftgrid_rpc::environment("sender");
    let clients = PeerClients::new(env, identity("blue", 1), book(2, &two.address));
    let put = || {
        let mut source = Sent::with_digest(b"abc".to_vec());
        clients.put_fragment(2, 5, 0, &mut source).map(drop)
    };
    assert_eq!(put(), Ok(()));
    drop(two.server);
    // The connection may look alive for one more call.
    assert!((0..10).any(|_| matches!(put(), Err(CallError::Unavailable(_)))));
    let _back = test_peer("blue", 2, port, TestSnapshots::default(), Echo(Ok(0)));
    assert!((0..100).any(|_| put() == Ok(())));
}

#[test]
fn a_large_transfer_waits_longer_for_a_stalled_peer() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    let _stall = two.disk.stall_at(1);
    let outcome = clients.put_fragment(2, 6, 0, &mut Sent::with_digest(vec![0; 128 << 20]));
    assert_eq!(
        outcome,
        Err(CallError::Unavailable("replica 2 transferred nothing for 10 s".to_owned()))
    );
}

struct Patient(Sent);

impl FragmentSource for Patient {
    fn total_bytes(&self) -> u64 {
        self.0.total_bytes()
    }
    fn digest(&self) -> Option<[u8; 32]> {
        self.0.digest()
    }
    fn is_patient(&self) -> bool {
        true
    }
    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.0.read_at(offset, buffer)
    }
}

#[test]
fn a_patient_transfer_outlasts_a_stall_that_ends_another_one() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    let stall = two.disk.stall_at(1);
    std::thread::scope(|scope| {
        let mut state = Patient(Sent::with_digest(content()));
        let clients = &clients;
        let background = scope.spawn(move || clients.put_fragment(2, 5, 0, &mut state));
        for artifact in [6, 7] {
            let mut update = Sent::with_digest(content());
            assert!(clients.put_fragment(2, artifact, 0, &mut update).is_err());
        }
        drop(stall);
        background.join().unwrap().expect("it has waited");
    });
}

#[test]
fn a_transfer_with_a_stalled_peer_times_out() {
    let two = plain_peer(2);
    let clients = PeerClients::new(two.env.clone(), identity("blue", 1), book(2, &two.address));
    let mut source = Sent::with_digest(content());
    clients.put_fragment(2, 5, 0, &mut source).expect("durable there");
    let stall = two.disk.stall_at(1);
    let mut got = 0;
    let mut take = |piece: &[u8]| -> Result<(), CallError> {
        got += piece.len();
        Ok(())
    };
    // The call has no deadline, but each chunk has one.
    let outcome = clients.get_fragment(2, 5, 0, &mut take);
    assert!(
        matches!(&outcome, Err(CallError::Unavailable(why)) if why.contains("transferred nothing")),
        "{outcome:?}"
    );
    assert_eq!(got, raftgrid_proto::limits::CHUNK_BYTES, "the first chunk arrived");
    let outcome = clients.put_fragment(2, 6, 0, &mut source);
    assert!(matches!(outcome, Err(CallError::Unavailable(_))), "{outcome:?}");
    drop(stall);
    clients.get_fragment(2, 5, 0, &mut |_| Ok(())).expect("the peer works again");
}
