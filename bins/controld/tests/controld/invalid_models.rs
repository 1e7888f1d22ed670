//! A job that starts from an invalid model fails, and stops no replica.

use std::io::Cursor;
use std::sync::Arc;

use raftgrid_base::SplitMix64;
use raftgrid_client::Upload;
use raftgrid_proto::v1::JobPhase;

use crate::harness::gradient::{Case, send, tensor_file, tensors};
use crate::harness::trainer::{Heartbeats, Nodes, job, submit};
use crate::harness::{Cluster, wait_for};

/// Returns a file without data. Each tensor is valid, and their offsets end just below 2^64.
fn header_that_overflows() -> Vec<u8> {
    let bytes = (1_u64 << 61) - 4;
    let tensor = |n: u64| {
        serde_json::json!({
            "dtype": "F32",
            "shape": [bytes / 4],
            "data_offsets": [n * bytes, (n + 1) * bytes],
        })
    };
    let header: serde_json::Map<_, _> = (0..8).map(|n| (format!("t{n}"), tensor(n))).collect();
    let text = serde_json::to_vec(&header).expect("JSON");
    [&(text.len() as u64).to_le_bytes()[..], &text].concat()
}

#[test]
fn a_header_with_offsets_near_the_end_of_u64_fails_only_its_job() {
    let cluster = Cluster::start(1, &["--bootstrap"]);
    let client = cluster.client();
    let model = client.put_artifact(
        &Upload::default(),
        &mut Cursor::new(header_that_overflows()),
        &mut |_, _| (),
    );
    let nodes = Arc::new(Nodes::register(cluster.client(), &["node"]));
    let _heartbeats = Heartbeats::start(&nodes);
    submit(&client, "boom", &model.expect("stored").artifact_id, 1);
    let trainer = nodes.trainer("node");
    let step = wait_for("a shard", || nodes.ask(&trainer).pop());
    let gradient = Case::new(tensor_file(&tensors(&mut SplitMix64::new(1))), &trainer, step.shard);
    let refusal = send(&cluster.stub(0), gradient.chunks()).expect_err("no gradient fits");
    let failed = job(&client, "boom");
    assert_eq!((failed.phase, &failed.reason), (JobPhase::JOB_FAILED, &refusal.message));
    assert!(
        failed.reason.contains("is not a valid model") && !failed.reason.contains("panicked"),
        "{}",
        failed.reason
    );
}
