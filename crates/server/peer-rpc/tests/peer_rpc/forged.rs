//! Sends a thousand generated streams of each invalid kind. Each is refused with a message that
//! says why, and nothing is stored.

use futures::SinkExt;
use futures::executor::block_on;
use grpcio::{CallOption, Client, RpcStatus, RpcStatusCode, WriteFlags};
use raftgrid_base::SplitMix64;
use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use raftgrid_proto::v1::{FragmentChunk, PeerHello};
use raftgrid_rpc::methods::PEER_PUT_FRAGMENT;
use raftgrid_rpc::sink::OpenStream;
use sha2::{Digest, Sha256};

use crate::ground::*;

const CASES: u64 = 1_000;

/// A valid fragment in three to six chunks.
fn good(rng: &mut SplitMix64) -> Vec<FragmentChunk> {
    let data: Vec<u8> = (0..100 + rng.index(3_000)).map(|_| rng.next_u64() as u8).collect();
    let pieces = 3 + rng.index(4);
    let at = |piece: usize| piece * data.len() / pieces;
    let mut chunks: Vec<FragmentChunk> =
        (0..pieces).map(|piece| chunk(at(piece), &data[at(piece)..at(piece + 1)])).collect();
    let mut hello = PeerHello::new();
    hello.set_cluster_id("blue".to_owned());
    hello.set_from_node(1);
    hello.set_to_node(2);
    hello.set_store_uuid(vec![1; 16]);
    chunks[0].set_hello(hello);
    chunks[0].set_artifact_id(1 + rng.below(1_000));
    chunks[0].set_fragment(rng.below(1_000));
    chunks[0].set_total_bytes(data.len() as u64);
    chunks[0].set_digest(Sha256::digest(&data).to_vec());
    chunks
}

fn chunk(offset: usize, data: &[u8]) -> FragmentChunk {
    FragmentChunk {
        offset: offset as u64,
        crc32c: crc32c::crc32c(data),
        data: data.to_vec(),
        ..Default::default()
    }
}

type Forge = fn(&mut SplitMix64, &mut Vec<FragmentChunk>);

/// Each kind with words of which one must be in the error message.
const KINDS: [(&str, &[&str], Forge); 10] = [
    ("chunks with other bytes", &["crc32c"], |rng, chunks| {
        let at = rng.index(chunks.len());
        let byte = rng.index(chunks[at].get_data().len());
        chunks[at].mut_data()[byte] ^= 1 << rng.index(8);
    }),
    ("chunks out of order, twice, and left out", &["chunk at offset"], |rng, chunks| {
        // The first chunk describes the fragment, so it stays.
        let at = 1 + rng.index(chunks.len() - 2);
        match rng.index(3) {
            0 => chunks.swap(at, at + 1),
            1 => chunks.insert(at + 1, chunks[at].clone()),
            _ => {
                chunks.remove(at);
            }
        }
    }),
    ("streams that end too early", &["bytes instead of"], |rng, chunks| {
        let left = 1 + rng.index(chunks.len() - 1);
        chunks.truncate(left);
    }),
    ("streams that are longer", &["more than"], |rng, chunks| {
        let total = chunks[0].get_total_bytes();
        chunks[0].set_total_bytes(1 + rng.below(total - 1));
    }),
    ("streams that say that they are longer", &["bytes instead of"], |rng, chunks| {
        let total = chunks[0].get_total_bytes();
        chunks[0].set_total_bytes(total + 1 + rng.below(1_000));
    }),
    ("more than any fragment has", &["more than"], |rng, chunks| {
        chunks[0].set_total_bytes(ARTIFACT_BYTES_MAX + 1 + (rng.next_u64() >> rng.index(60) >> 5));
    }),
    ("digests of other bytes", &["digest: differs"], |rng, chunks| {
        let at = rng.index(32);
        chunks[0].mut_digest()[at] ^= 1 << rng.index(8);
    }),
    ("digests of other lengths", &["not 32 bytes"], |rng, chunks| {
        // An empty digest is valid: the sender of a new fragment doesn't know it.
        let length = *rng.pick(&[1, 20, 31, 33, 64]);
        chunks[0].mut_digest().resize(length, 7);
    }),
    ("other clusters and nodes", &["cluster", "node"], |rng, chunks| {
        let hello = chunks[0].mut_hello();
        match rng.index(3) {
            0 => hello.set_cluster_id(format!("blue{}", rng.index(1_000))),
            1 => hello.set_to_node(3 + rng.below(1_000)),
            _ => hello.set_store_uuid(vec![2 + rng.index(200) as u8; 16]),
        }
    }),
    ("no hello", &["hello"], |_, chunks| {
        chunks[0].take_hello();
    }),
];

fn put(client: &Client, chunks: Vec<FragmentChunk>) -> Result<(), RpcStatus> {
    let option = CallOption::default().timeout(WAIT_TIMEOUT);
    let (mut sender, receiver) =
        client.open_upload(&PEER_PUT_FRAGMENT.method, option).expect("started");
    for chunk in chunks {
        // The receiver stops reading when it refuses a chunk.
        if block_on(sender.send((chunk, WriteFlags::default()))).is_err() {
            break;
        }
    }
    let _refused_midway = block_on(sender.close());
    match block_on(receiver) {
        Ok(_) => Ok(()),
        Err(grpcio::Error::RpcFailure(status)) => Err(status),
        Err(other) => panic!("no answer: {other}"),
    }
}

#[test]
fn a_thousand_invalid_streams_of_each_kind_are_refused_and_nothing_is_stored() {
    let two = plain_peer(2);
    let client = Client::new(raftgrid_rpc::channel(&two.env, &two.address));
    // The receiver records the store of node 1 from its first stream.
    put(&client, good(&mut SplitMix64::new(0))).expect("a valid stream is accepted");
    let kept = two.fragments.lock().clone();
    for (kind, (name, words, forge)) in KINDS.iter().enumerate() {
        for case in 0..CASES {
            let mut rng = SplitMix64::new((kind as u64) << 32 | case);
            let mut chunks = good(&mut rng);
            forge(&mut rng, &mut chunks);
            let status =
                put(&client, chunks).expect_err(&format!("{name}, case {case}: was accepted"));
            let why = status.message();
            assert!(
                words.iter().any(|word| why.contains(word)),
                "{name}, case {case}: {} {why}",
                status.code()
            );
            assert_ne!(status.code(), RpcStatusCode::INTERNAL, "{name}, case {case}: {why}");
        }
        assert!(*two.fragments.lock() == kept, "{name}: something was stored");
    }
}
