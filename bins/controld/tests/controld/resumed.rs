//! Transfers of models and gradients resume after a broken connection, and hardly any byte is sent
//! twice.

use std::io::Cursor;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use crate::harness::gradient::{Case, Tensor, tensor_file};
use crate::harness::trainer::{Heartbeats, Nodes, SHARDS, final_model, submit};
use crate::harness::{Cluster, wait_for};
use raftgrid_client::{Client, ClientConfig, ClientError, Upload};
use raftgrid_proto::v1::*;
use raftgrid_tcp_proxy::CuttingProxy;
use sha2::{Digest, Sha256};

const MIB: u64 = 1 << 20;
const ELEMENTS: usize = 6 << 20;
/// Bytes that may be sent twice for each break: a window of HTTP/2, which grows from 4 MiB.
/// Starting again would take more.
const AGAIN: u64 = 8 * MIB;
const CALL: Duration = Duration::from_secs(60);

/// Returns a tensor file with 24 MiB of f32.
fn vector(seed: u32) -> Vec<u8> {
    let value = |at: usize| {
        (at as u32).wrapping_mul(2_654_435_761).wrapping_add(seed) as f32 / u32::MAX as f32
    };
    let data = (0..ELEMENTS).flat_map(|at| value(at).to_le_bytes()).collect();
    tensor_file(&[Tensor { name: "w".to_owned(), dtype: "F32", shape: vec![ELEMENTS], data }])
}

fn client_through(proxy: &CuttingProxy) -> Client {
    Client::new(ClientConfig::new([proxy.address()])).expect("an endpoint")
}

#[test]
fn a_transfer_resumes_at_the_last_complete_chunk_after_a_broken_connection() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let server = cluster.endpoints()[0].clone();
    let model = vector(1);
    let upload = Upload { kind: "model".to_owned(), ..Upload::default() };
    let stored = client
        .put_artifact(&upload, &mut Cursor::new(model.clone()), &mut |_, _| ())
        .expect("stored");
    submit(&client, "broken", &stored.artifact_id, 1);
    let nodes = Arc::new(Nodes::register(cluster.client(), &["trainer"]));
    let _heartbeats = Heartbeats::start(&nodes);
    let trainer = nodes.trainer("trainer");

    let mut request = ModelRequest::new();
    request.set_job_id(trainer.job.clone());
    request.set_task_id(trainer.task.clone());
    request.set_lease_epoch(trainer.epoch);
    download_over_two_broken_connections(&server, request, &model);

    // Upload gradients over two broken connections each, with the call that workerd uses.
    let mut given = std::collections::BTreeSet::new();
    wait_for("both shards", || {
        for step in nodes
            .ask(&trainer)
            .into_iter()
            .filter(|step| !given.contains(&step.shard))
            .collect::<Vec<_>>()
        {
            let up = CuttingProxy::to(&server, &[9 * MIB, 8 * MIB], false);
            let case = Case::new(vector(10 + step.shard), &trainer, step.shard);
            let ack = client_through(&up).send_gradients_once(
                &case.head,
                &mut Cursor::new(case.bytes.clone()),
                CALL,
            );
            let ack = ack.expect("the upload is resumed");
            assert!(ack.success && ack.outcome == AckOutcome::ACK_ACCEPTED, "{ack:?}");
            let passed = up.forwarded_bytes();
            let connections = up.connections();
            assert!(
                connections >= 3 && passed < case.bytes.len() as u64 + 2 * AGAIN,
                "{connections}: {passed} bytes"
            );
            given.insert(step.shard);
        }
        (given.len() == SHARDS as usize).then_some(())
    });
    final_model(&client, "broken");
}

fn download_over_two_broken_connections(server: &str, mut request: ModelRequest, model: &[u8]) {
    let down = CuttingProxy::back_from(server, &[9 * MIB, 8 * MIB]);
    let mut got = Vec::new();
    let mut attempts = 0;
    while got.len() < model.len() {
        attempts += 1;
        assert!(attempts < 10, "{} bytes of {} after {attempts} attempts", got.len(), model.len());
        request.set_offset(got.len() as u64);
        let fetched = client_through(&down).get_model_once(&request, CALL, &mut |chunk| {
            assert_eq!(chunk.offset, got.len() as u64);
            got.extend_from_slice(&chunk.data);
            Ok(ControlFlow::Continue(()))
        });
        assert!(matches!(fetched, Ok(()) | Err(ClientError::Unavailable { .. })), "{fetched:?}");
    }
    assert_eq!(Sha256::digest(&got), Sha256::digest(model));
    let passed = down.forwarded_bytes();
    assert!(
        attempts > 2 && passed < model.len() as u64 + 2 * AGAIN,
        "{attempts} attempts, {passed} bytes"
    );
}

#[test]
fn the_progress_of_an_upload_is_reported_only_for_the_same_gradient() {
    let cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let server = cluster.endpoints()[0].clone();
    let upload = Upload { kind: "model".to_owned(), ..Upload::default() };
    let stored =
        client.put_artifact(&upload, &mut Cursor::new(vector(1)), &mut |_, _| ()).expect("stored");
    submit(&client, "asked", &stored.artifact_id, 1);
    let nodes = Arc::new(Nodes::register(cluster.client(), &["trainer"]));
    let _heartbeats = Heartbeats::start(&nodes);
    let trainer = nodes.trainer("trainer");
    let step = wait_for("a step", || nodes.ask(&trainer).into_iter().next());
    let case = Case::new(vector(2), &trainer, step.shard);
    // The connection breaks for good.
    let up = CuttingProxy::to(&server, &[9 * MIB, 1_000], true);
    let broken = client_through(&up).send_gradients_once(
        &case.head,
        &mut Cursor::new(case.bytes.clone()),
        CALL,
    );
    assert!(matches!(broken, Err(ClientError::Unavailable { .. })), "{broken:?}");

    let ask = |head: &GradientChunk| {
        let mut nothing = Cursor::new(Vec::new());
        client.send_gradients_once(head, &mut nothing, CALL).expect("an answer")
    };
    let here = wait_for("the stream's end", || {
        Some(ask(&case.head).resume_offset).filter(|here| *here > 0)
    });
    // gRPC drops the chunks that the replica hasn't read yet.
    assert!(here % raftgrid_proto::limits::CHUNK_BYTES as u64 == 0 && here <= 9 * MIB, "{here}");
    for change in [
        (|head: &mut GradientChunk| head.set_weight(2.0)) as fn(&mut GradientChunk),
        |head| head.set_round(1),
        |head| head.set_digest(vec![7; 32]),
        |head| head.set_lease_epoch(head.lease_epoch + 1),
    ] {
        let mut other = case.head.clone();
        change(&mut other);
        let ack = ask(&other);
        assert!(!ack.success && ack.resume_offset == 0, "{ack:?}");
    }
    // A chunk that leaves a gap is refused, and the received part is kept.
    let stub = cluster.stub(0);
    let mut wrong = case.clone();
    wrong.cuts = vec![(here as usize + MIB as usize, MIB as usize)];
    let refused = crate::harness::gradient::send(&stub, wrong.chunks()).expect_err("a gap");
    assert!(refused.message.contains("offset"), "{refused:?}");
    assert_eq!(ask(&case.head).resume_offset, here);
    // Sending the rest completes the upload.
    let mut rest = case.clone();
    rest.cuts = (here..case.bytes.len() as u64)
        .step_by(MIB as usize)
        .map(|at| (at as usize, (case.bytes.len() - at as usize).min(MIB as usize)))
        .collect();
    let ack = crate::harness::gradient::send(&stub, rest.chunks()).expect("the rest");
    assert_eq!(ack.outcome, AckOutcome::ACK_ACCEPTED);
}
