use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{RpcStatus, RpcStatusCode, WriteFlags};
use raftgrid_api::limits;
use raftgrid_proto::v1::*;
use raftgrid_rpc::chunk::chunks;
use raftgrid_rpc::methods;
use raftgrid_rpc::sink::OpenStream;
use sha2::{Digest, Sha256};

use raftgrid_fake_replica::*;

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at * 7 + at / 251) as u8).collect()
}

fn gradient(node: &TestServer, chunks: Vec<GradientChunk>) -> Result<Ack, RpcStatus> {
    let (mut sender, receiver) =
        node.client.open_upload(&methods::SEND_GRADIENTS.method, option()).expect("started");
    for chunk in chunks {
        if block_on(sender.send((chunk, WriteFlags::default()))).is_err() {
            break;
        }
    }
    let _ = block_on(sender.close());
    block_on(receiver).map_err(status_of)
}

fn gradient_chunks(data: &[u8]) -> Vec<GradientChunk> {
    let mut all: Vec<GradientChunk> = Vec::new();
    for (offset, piece, crc32c) in chunks(data, 0) {
        let chunk = GradientChunk { offset, data: piece.to_vec(), crc32c, ..Default::default() };
        all.push(chunk);
    }
    all[0].set_job_id("digits".to_owned());
    all[0].set_round(3);
    all[0].set_shard(2);
    all[0].set_lease_epoch(65_536);
    all[0].set_total_bytes(data.len() as u64);
    all[0].set_digest(Sha256::digest(data).to_vec());
    all
}

#[test]
fn an_upload_of_three_mebibytes_arrives_whole_and_in_order() {
    let node = start(1, 1);
    let data = content(3 * 1024 * 1024 + 17);
    let all = gradient_chunks(&data);
    assert_eq!(all.len(), 4);
    assert!(gradient(&node, all).expect("acknowledged").get_success());
    let state = node.replica.state();
    assert_eq!(state.finished[0].0, "digits/3/2");
    assert!(state.finished[0].1 == data, "the same bytes");
}

#[test]
fn a_corrupt_missing_or_surplus_chunk_ends_the_upload() {
    let node = start(1, 1);
    let data = content(2 * 1024 * 1024 + 5);
    let refused = |change: fn(&mut Vec<GradientChunk>)| {
        let mut all = gradient_chunks(&data);
        change(&mut all);
        gradient(&node, all).expect_err("refused")
    };
    let corrupt = refused(|all| all[1].mut_data()[77] ^= 1);
    assert_eq!(corrupt.code(), RpcStatusCode::DATA_LOSS);
    assert!(corrupt.message().contains("1048576"), "{}", corrupt.message());
    let missing = refused(|all| {
        all.remove(1);
    });
    assert_eq!(missing.code(), RpcStatusCode::INVALID_ARGUMENT);
    let short = refused(|all| {
        all.pop();
    });
    assert_eq!(short.code(), RpcStatusCode::DATA_LOSS);
    let long = refused(|all| all[0].set_total_bytes(1_048_577));
    assert_eq!(long.code(), RpcStatusCode::RESOURCE_EXHAUSTED);
    let empty = refused(Vec::clear);
    assert_eq!(empty.code(), RpcStatusCode::INVALID_ARGUMENT);
    assert_eq!(node.replica.state().finished.len(), 0, "none of them was stored");
}

#[test]
fn a_model_is_streamed_in_checked_chunks_and_can_be_resumed() {
    let node = start(1, 1);
    let data = content(3 * 1024 * 1024 + 9);
    node.replica.state().models.insert("digits".to_owned(), data.clone());
    let get = |offset: u64| -> Vec<ModelChunk> {
        let request = ModelRequest { job_id: "digits".to_owned(), offset, ..Default::default() };
        let stream = node
            .client
            .server_streaming(&methods::GET_MODEL.method, &request, option())
            .expect("started");
        block_on(stream.try_collect()).expect("streamed")
    };
    let whole = get(0);
    assert_eq!((whole[0].get_version(), whole[0].get_total_bytes()), (4, data.len() as u64));
    assert_eq!(whole[0].get_digest(), Sha256::digest(&data).as_slice());
    let mut joined = Vec::new();
    for (number, chunk) in whole.iter().enumerate() {
        assert_eq!(
            (chunk.get_chunk_id() as usize, chunk.get_offset()),
            (number, joined.len() as u64)
        );
        assert_eq!(chunk.get_crc32c(), crc32c::crc32c(chunk.get_data()));
        joined.extend_from_slice(chunk.get_data());
    }
    assert!(joined == data, "the same bytes");
    let rest: Vec<u8> = get(2_000_000).iter().flat_map(|chunk| chunk.get_data().to_vec()).collect();
    assert!(rest == data[2_000_000..], "the rest");
    let end = get(data.len() as u64);
    assert_eq!(
        (end.len(), end[0].get_total_bytes()),
        (1, data.len() as u64),
        "the head is sent even if no bytes are left"
    );
}

#[test]
fn an_artifact_is_stored_and_an_unknown_one_is_not_found() {
    let node = start(1, 1);
    let data = content(100);
    let (mut sender, receiver) =
        node.client.open_upload(&methods::PUT_ARTIFACT.method, option()).expect("started");
    let mut chunk = PutArtifactChunk::new();
    chunk.set_name("bundle-1".to_owned());
    chunk.set_kind("bundle".to_owned());
    chunk.set_crc32c(crc32c::crc32c(&data));
    chunk.set_total_bytes(100);
    chunk.set_data(data.clone());
    block_on(sender.send((chunk, WriteFlags::default()))).expect("sent");
    let _ = block_on(sender.close());
    let put = block_on(receiver).expect("durable");
    assert_eq!((put.get_artifact_id(), put.get_digest()), ("77", Sha256::digest(&data).as_slice()));
    assert_eq!(node.replica.state().finished[0].0, "bundle:bundle-1");
    let request = GetArtifactRequest { artifact: "nothing".to_owned(), ..Default::default() };
    let stream = node
        .client
        .server_streaming(&methods::GET_ARTIFACT.method, &request, option())
        .expect("started");
    let status = block_on(stream.try_collect::<Vec<ArtifactChunk>>())
        .map_err(status_of)
        .expect_err("unknown");
    assert_eq!(status.code(), RpcStatusCode::NOT_FOUND);
}

#[test]
fn a_replica_without_a_leader_does_not_answer_that_an_artifact_is_unknown() {
    let node = start(1, 0);
    let request = GetArtifactRequest { artifact: "77".to_owned(), ..Default::default() };
    let stream = node
        .client
        .server_streaming(&methods::GET_ARTIFACT.method, &request, option())
        .expect("started");
    let status = block_on(stream.try_collect::<Vec<ArtifactChunk>>())
        .map_err(status_of)
        .expect_err("unknown");
    assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE);
    assert_eq!(reason(&status), FailureReason::REASON_NO_LEADER, "{}", status.message());
}

#[test]
fn uploads_that_send_nothing_more_free_their_permits() {
    let node = start_with(1, 1, Duration::from_millis(200));
    let data = content(2 * 1024 * 1024);
    let stalled: Vec<_> = (0..limits::UPLOADS_MAX)
        .map(|shard| {
            let (mut sender, receiver) = node
                .client
                .open_upload(&methods::SEND_GRADIENTS.method, option())
                .expect("started");
            let mut first = gradient_chunks(&data).remove(0);
            first.set_shard(shard as u32);
            // On a busy machine, the call may have been ended already.
            let _ = block_on(sender.send((first, WriteFlags::default())));
            (sender, receiver)
        })
        .collect();
    // These must end first, or the next upload could take the place of one. The senders stay open.
    let (_senders, receivers): (Vec<_>, Vec<_>) = stalled.into_iter().unzip();
    for receiver in receivers {
        let status = block_on(receiver).map_err(status_of).expect_err("ended");
        assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{}", status.message());
    }
    // On a busy machine, this upload can stall, too.
    let stored = (0..300).any(|_| match gradient(&node, gradient_chunks(&data)) {
        Ok(ack) => ack.get_success(),
        Err(status) => {
            assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE, "{}", status.message());
            std::thread::park_timeout(Duration::from_millis(10));
            false
        }
    });
    assert!(stored, "the stalled uploads keep their places");
}

#[test]
fn a_download_that_is_not_read_is_ended() {
    let node = start_with(1, 1, Duration::from_millis(200));
    node.replica.state().models.insert("digits".to_owned(), content(24 * 1024 * 1024));
    let ended = (0..100).any(|_| {
        let request = ModelRequest { job_id: "digits".to_owned(), ..Default::default() };
        let mut stream = node
            .client
            .server_streaming(&methods::GET_MODEL.method, &request, option())
            .expect("started");
        let Ok(first) = block_on(stream.try_next()) else { return false };
        assert!(first.is_some());
        // On a busy machine, the replica may notice later. Then the next round shows it.
        std::thread::park_timeout(Duration::from_millis(500));
        block_on(stream.try_collect::<Vec<ModelChunk>>()).is_err()
    });
    assert!(ended, "a client can keep a download open without reading it");
}
