//! Many clients abandon their streams, far more than may be open at once. The server must free
//! everything that belonged to them.

use std::io::Cursor;
use std::time::Duration;

use crate::harness::{Cluster, wait_for};
use futures::TryStreamExt;
use futures::executor::block_on;
use protobuf::Message;
use raftgrid_client::{Client, ClientError, Upload};
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub};
use raftgrid_rpc::methods::{GET_ARTIFACT, GET_MODEL, Rpc, STREAM_LOGS, WATCH_JOB, WATCH_TASK};

/// The api crate allows 256 concurrent downloads and 4,096 watches per replica.
const DOWNLOADS: usize = 300;
const WATCHES: usize = 4_200;
/// Streams that are open at the same time before they are abandoned.
const TOGETHER: usize = 60;
/// Size of the model: more than flow control sends unread.
const MODEL_BYTES: usize = 24 << 20;

/// Opens `count` streams and abandons them, after the first message of each if `first` is set.
fn open_and_abandon<Req: Message, Resp: Message + Unpin>(
    stub: &Stub,
    rpc: &Rpc<Req, Resp>,
    request: &Req,
    count: usize,
    first: bool,
) {
    let mut left = 0;
    while left < count {
        let option = || CallOption::default().timeout(Duration::from_secs(60));
        let mut open: Vec<_> = (0..TOGETHER.min(count - left))
            .map(|_| {
                stub.server_streaming(&rpc.method, request, option()).expect("a call can be made")
            })
            .collect();
        for stream in &mut open {
            if first {
                // The stream may be refused, because the server notices abandoned streams one after
                // another.
                let _ = block_on(stream.try_next());
            }
        }
        left += open.len();
    }
}

/// Returns a safetensors file with one vector of zeros.
fn model() -> Vec<u8> {
    let header = format!(
        r#"{{"w":{{"dtype":"F32","shape":[{}],"data_offsets":[0,{MODEL_BYTES}]}}}}"#,
        MODEL_BYTES / 4
    );
    let padded = header.len().div_ceil(8) * 8;
    let mut file = (padded as u64).to_le_bytes().to_vec();
    file.extend_from_slice(header.as_bytes());
    file.resize(8 + padded + MODEL_BYTES, b' ');
    file[8 + padded..].fill(0);
    file
}

fn submit(client: &Client, model: &PutArtifactResponse) {
    let mut train = TrainSpec::new();
    train.set_shards(1);
    train.set_trainers(1);
    train.set_rounds(2);
    train.set_initial_model(model.artifact_id.clone());
    train.mut_optimizer().set_algorithm("sgd".to_owned());
    train.mut_optimizer().set_learning_rate(0.5);
    let mut spec = JobSpec::new();
    spec.set_name("left".to_owned());
    spec.set_field_type("train".to_owned());
    spec.set_train(train);
    spec.set_task_data(br#"{"script":"none.py","args":[]}"#.to_vec());
    client.submit_job(spec).expect("the job is accepted");
}

#[test]
fn abandoned_streams_free_their_permits() {
    let mut cluster = Cluster::start(1, &[]);
    let client = cluster.client();
    let upload = Upload { name: String::new(), kind: "model".to_owned(), ..Upload::default() };
    let stored =
        client.put_artifact(&upload, &mut Cursor::new(model()), &mut |_, _| ()).expect("stored");
    submit(&client, &stored);
    let env = raftgrid_rpc::environment("leaver");
    let stub = Stub::new(raftgrid_rpc::bulk_channel(&env, &cluster.replicas[0].client));

    let artifact =
        GetArtifactRequest { artifact: stored.artifact_id.clone(), ..Default::default() };
    open_and_abandon(&stub, &GET_ARTIFACT, &artifact, DOWNLOADS, true);
    let model_request = ModelRequest { job_id: "left".to_owned(), ..Default::default() };
    open_and_abandon(&stub, &GET_MODEL, &model_request, DOWNLOADS, true);
    let watch = WatchJobRequest { job_id: "left".to_owned(), ..Default::default() };
    open_and_abandon(&stub, &WATCH_JOB, &watch, WATCHES, true);
    let watch = WatchTaskRequest { task_id: "left/trainer-0".to_owned(), ..Default::default() };
    open_and_abandon(&stub, &WATCH_TASK, &watch, WATCHES, true);
    let logs = StreamLogsRequest {
        task_id: "left/trainer-0".to_owned(),
        follow: true,
        ..Default::default()
    };
    open_and_abandon(&stub, &STREAM_LOGS, &logs, WATCHES, false);

    // Each of these calls needs a permit that an abandoned stream had.
    let busy = |error: &ClientError| {
        matches!(error, ClientError::Busy(_) | ClientError::RateLimited { .. })
    };
    wait_for("a whole download", || {
        let mut bytes = Vec::new();
        match client.get_artifact(&stored.artifact_id, &mut bytes, &mut |_, _| ()) {
            Ok(head) => {
                assert_eq!((head.total_bytes as usize, bytes.len()), (bytes.len(), model().len()));
                Some(())
            }
            Err(error) => (!busy(&error)).then(|| panic!("{error}")),
        }
    });
    wait_for("a watch", || client.watch_job("left", 0).next()?.ok());
    wait_for("the end of the abandoned logs", || {
        let mut whole = logs.clone();
        whole.set_follow(false);
        let option = CallOption::default().timeout(Duration::from_secs(10));
        let mut stream = stub.server_streaming(&STREAM_LOGS.method, &whole, option).ok()?;
        block_on(stream.try_next()).is_ok().then_some(())
    });
    // The server process is still the same, and works.
    assert!(cluster.exit_status(0).is_none());
    cluster.start_worker("worker-1");
    let task = ["task", "run", "--type", "command", "--data", r#"{"argv":["true"]}"#];
    let (code, out, errors) = cluster.gridctl(&task);
    assert_eq!(code, 0, "{out}{errors}");
}
