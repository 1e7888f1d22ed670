//! Tests the task API over real gRPC, as a Python process uses it, with a scripted control plane.

mod raw_gradients;
mod updates;

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{
    CallOption, Client, Environment, MetadataBuilder, RpcStatus, RpcStatusCode, WriteFlags,
};
use parking_lot::Mutex;
use raftgrid_base::hex;
use raftgrid_proto::limits::RESULT_BYTES_MAX;
use raftgrid_proto::v1::*;
use raftgrid_rpc::chunk::chunks;
use raftgrid_rpc::methods::*;
use raftgrid_rpc::sink::OpenStream;
use raftgrid_rpc::status::reason;
use raftgrid_worker::control_plane::ModelSink;
use raftgrid_worker::files::model_cache::Models;
use raftgrid_worker::files::sealed;
use raftgrid_worker::{
    ControlPlane, ControlPlaneError, Fetch, LeaseId, ReadSeek, TaskContext, TaskFacts, TaskTable,
};
use raftgrid_worker_rpc::{Parts, TaskApiServer};
use sha2::{Digest, Sha256};

const MODEL: ModelPart = ModelPart::PART_MODEL;
const UPDATE: ModelPart = ModelPart::PART_UPDATE;
const STATE: ModelPart = ModelPart::PART_OPTIMIZER_STATE;

#[derive(Default)]
struct Script {
    /// Answers to SendGradients and InitModel, in order. After them, ACK_ACCEPTED.
    answers: VecDeque<Result<Ack, ControlPlaneError>>,
    /// The gradients received: head and content.
    gradients: Vec<(GradientChunk, Vec<u8>)>,
    models: Vec<(InitModelChunk, Vec<u8>)>,
    shards: VecDeque<Result<NextShardsResponse, ControlPlaneError>>,
    asked_shards: Vec<NextShardsRequest>,
    committed_states: Vec<CommitStateRequest>,
    model: Vec<u8>,
    model_fetches: usize,
    /// Where the next streams of the model break.
    break_model_at: VecDeque<usize>,
    model_offsets: Vec<u64>,
    cut_model_at: Option<usize>,
    /// Each request for a model or another part.
    model_requests: Vec<(ModelPart, u64)>,
    /// By version: the update, and what a replica says about it.
    updates: BTreeMap<u64, (Vec<u8>, ModelChunk)>,
    state: Vec<u8>,
}

fn blake3(bytes: &[u8]) -> Vec<u8> {
    raftgrid_os::digest::Hasher::blake3().digest_with(bytes).to_vec()
}

/// Identifies a model in these tests. The cluster does so only for model 0.
fn model_id(model: &[u8]) -> Vec<u8> {
    Sha256::digest(model).to_vec()
}

fn head_of_model(model: &[u8]) -> ModelChunk {
    ModelChunk { model_id: model_id(model), model_blake3: blake3(model), ..Default::default() }
}

#[derive(Default)]
struct FakeControlPlane(Mutex<Script>);

impl FakeControlPlane {
    fn change<T>(&self, change: impl FnOnce(&mut Script) -> T) -> T {
        change(&mut self.0.lock())
    }
}

fn ack(outcome: AckOutcome, success: bool) -> Ack {
    Ack { outcome, success, ..Default::default() }
}

fn unused<T>() -> Result<T, ControlPlaneError> {
    Err(ControlPlaneError::Unimplemented("not in this test".to_owned()))
}

impl ControlPlane for FakeControlPlane {
    fn heartbeat(
        &self,
        _: &HeartbeatRequest,
        _: Duration,
    ) -> Result<HeartbeatResponse, ControlPlaneError> {
        unused()
    }
    fn poll(&self, _: &PollTaskRequest) -> Result<PollTaskResponse, ControlPlaneError> {
        unused()
    }
    fn start_task(
        &self,
        _: &StartTaskRequest,
        _: Duration,
    ) -> Result<StartTaskResponse, ControlPlaneError> {
        unused()
    }
    fn report(
        &self,
        _: &ReportTaskResultRequest,
        _: Duration,
    ) -> Result<ReportTaskResultResponse, ControlPlaneError> {
        unused()
    }
    fn write_log(&self, _: &LeaseId, _: &LogWrite) -> Result<LogExtent, ControlPlaneError> {
        unused()
    }
    fn deregister(&self, _: &DeregisterRequest, _: Duration) -> Result<(), ControlPlaneError> {
        unused()
    }
    fn job(&self, _: &str) -> Result<Job, ControlPlaneError> {
        unused()
    }
    fn next_shards(
        &self,
        request: &NextShardsRequest,
    ) -> Result<NextShardsResponse, ControlPlaneError> {
        self.change(|script| {
            script.asked_shards.push(request.clone());
            script.shards.pop_front().unwrap_or_else(|| Ok(NextShardsResponse::new()))
        })
    }
    fn commit_state(&self, request: &CommitStateRequest) -> Result<Ack, ControlPlaneError> {
        self.change(|script| script.committed_states.push(request.clone()));
        Ok(Ack::new())
    }
    fn fetch_model(
        &self,
        request: &ModelRequest,
        sink: ModelSink<'_>,
    ) -> Result<(), ControlPlaneError> {
        let (found, cut, breaks) = self.change(|script| {
            script.model_fetches += 1;
            script.model_requests.push((request.part, request.version));
            script.model_offsets.push(request.get_offset());
            let found = match request.part {
                MODEL => Some((script.model.clone(), head_of_model(&script.model))),
                STATE => Some((script.state.clone(), ModelChunk::default())),
                UPDATE => script.updates.get(&request.version).cloned(),
                ModelPart::PART_UPDATE_SLICES => None,
            };
            let is_found = found.is_some();
            (found, script.cut_model_at.take(), script.break_model_at.pop_front_if(|_| is_found))
        });
        let (model, head) =
            found.ok_or_else(|| ControlPlaneError::NotFound("no update".to_owned()))?;
        let end = cut.or(breaks).unwrap_or(model.len());
        for (offset, data, crc32c) in chunks(&model[..end], request.get_offset()) {
            let mut chunk = ModelChunk { offset, crc32c, data: data.to_vec(), ..head.clone() };
            let algorithm = "sgd".to_owned();
            chunk.set_optimizer(Optimizer {
                algorithm,
                learning_rate: 1.0,
                momentum: 0.5,
                ..Optimizer::default()
            });
            chunk.set_version(request.get_version());
            chunk.set_total_bytes(model.len() as u64);
            chunk.set_blake3(blake3(&model));
            if sink(&chunk)? == Fetch::Enough {
                break;
            }
        }
        match breaks {
            Some(_) => Err(ControlPlaneError::Unavailable("the connection broke".to_owned())),
            None => Ok(()),
        }
    }
    fn send_gradients(
        &self,
        head: &GradientChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        self.change(|script| {
            script.gradients.push((head.clone(), whole(body)));
            script.answers.pop_front().unwrap_or_else(|| Ok(ack(AckOutcome::ACK_ACCEPTED, true)))
        })
    }
    fn init_model(
        &self,
        head: &InitModelChunk,
        body: &mut dyn ReadSeek,
    ) -> Result<Ack, ControlPlaneError> {
        self.change(|script| {
            script.models.push((head.clone(), whole(body)));
            script.answers.pop_front().unwrap_or_else(|| Ok(ack(AckOutcome::ACK_ACCEPTED, true)))
        })
    }
    fn get_artifact(&self, _: &str, _: &mut dyn Write) -> Result<Vec<u8>, ControlPlaneError> {
        unused()
    }
}

fn whole(body: &mut dyn ReadSeek) -> Vec<u8> {
    let mut bytes = Vec::new();
    body.seek(std::io::SeekFrom::Start(0)).expect("a spool");
    body.read_to_end(&mut bytes).expect("a spool");
    bytes
}

/// A task API with one task, whose token is `secret`.
struct Fixture {
    control_plane: Arc<FakeControlPlane>,
    table: Arc<TaskTable>,
    task: Arc<TaskContext>,
    stale: Arc<Mutex<Vec<LeaseId>>>,
    folder: tempfile::TempDir,
    client: Client,
    _server: TaskApiServer,
    _env: Arc<Environment>,
}

fn fixture() -> Fixture {
    let folder = tempfile::tempdir().expect("a folder");
    let control_plane = Arc::new(FakeControlPlane::default());
    let table = TaskTable::new();
    let facts = TaskFacts {
        node_id: "node-1".to_owned(),
        job_id: "digits".to_owned(),
        task_id: "task-7".to_owned(),
        epoch: 77,
        num_shards: 6,
        rounds: 60,
        init_task: true,
        ..Default::default()
    };
    let task = Arc::new(TaskContext::from(facts));
    table.insert("secret".to_owned(), task.clone());
    let stale = Arc::new(Mutex::new(Vec::new()));
    let seen = stale.clone();
    table.on_stale(Box::new(move |lease| seen.lock().push(lease)));
    let env = raftgrid_rpc::environment("test");
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let others = Arc::new(raftgrid_worker_rpc::slices::GrpcSliceClient::default());
    let parts = Parts {
        control_plane: control_plane.clone(),
        table: table.clone(),
        models: Arc::new(
            Models::new(folder.path().join("models"), others.clone(), logger.clone())
                .expect("writable"),
        ),
        slices: Arc::new(raftgrid_worker_rpc::SliceServer::new(
            ([127, 0, 0, 1], 0).into(),
            Vec::new(),
            table.clone(),
            others,
        )),
        logger,
    };
    let server = TaskApiServer::start(&env, folder.path(), parts).expect("a port");
    let client = Client::new(raftgrid_rpc::channel(&env, &server.address()));
    Fixture { control_plane, table, task, stale, folder, client, _server: server, _env: env }
}

fn with_token(token: &str) -> CallOption {
    with_file(token, "")
}

/// `file` is the location of a file, or "".
fn with_file(token: &str, file: &str) -> CallOption {
    let mut metadata = MetadataBuilder::new();
    metadata.add_str("raftgrid-token", token).expect("plain text");
    if !file.is_empty() {
        metadata.add_str("raftgrid-file", file).expect("plain text");
    }
    CallOption::default().timeout(Duration::from_secs(60)).headers(metadata.build())
}

fn status_of<T: std::fmt::Debug>(result: grpcio::Result<T>) -> RpcStatus {
    match result.expect_err("it is refused") {
        grpcio::Error::RpcFailure(status) => status,
        other => panic!("{other}"),
    }
}

fn gradient(bytes: &[u8]) -> Vec<GradientChunk> {
    let mut all: Vec<GradientChunk> = chunks(bytes, 0)
        .map(|(offset, data, crc32c)| GradientChunk {
            offset,
            data: data.to_vec(),
            crc32c,
            ..Default::default()
        })
        .collect();
    all[0].set_round(4);
    all[0].set_shard(2);
    all[0].set_weight(250.0);
    all[0].set_total_bytes(bytes.len() as u64);
    all[0].set_digest(Sha256::digest(bytes).to_vec());
    all
}

fn send(client: &Client, chunks: Vec<GradientChunk>, option: CallOption) -> grpcio::Result<Ack> {
    let (mut sender, receiver) = client.open_upload(&SEND_GRADIENTS.method, option)?;
    for chunk in chunks {
        // The stream ends early if it is refused, and the answer says why.
        if block_on(sender.send((chunk, WriteFlags::default()))).is_err() {
            break;
        }
    }
    let _ = block_on(sender.close());
    block_on(receiver)
}

fn get_model(client: &Client, version: u64, offset: u64) -> grpcio::Result<Vec<ModelChunk>> {
    let request = ModelRequest { version, version_given: true, offset, ..Default::default() };
    let stream = client.server_streaming(&GET_MODEL.method, &request, with_token("secret"))?;
    block_on(stream.try_collect())
}

impl Fixture {
    fn send(&self, chunks: Vec<GradientChunk>) -> grpcio::Result<Ack> {
        send(&self.client, chunks, with_token("secret"))
    }

    fn model(&self, version: u64, offset: u64) -> grpcio::Result<Vec<ModelChunk>> {
        get_model(&self.client, version, offset)
    }

    /// Tells the worker which model a version is, as a step does.
    fn announce(&self, version: u64, model: &[u8]) {
        let step = ShardStep { round: version, model_id: model_id(model), ..Default::default() };
        self.task.note_step(&step);
    }

    fn acks(&self) -> Vec<serde_json::Value> {
        let text = std::fs::read_to_string(self.folder.path().join("acks.jsonl"))
            .expect("made at the start");
        text.lines().map(|line| serde_json::from_str(line).expect("whole lines")).collect()
    }
}

fn bytes(count: usize) -> Vec<u8> {
    (0..count).map(|index| (index * 31 % 251) as u8).collect()
}

#[test]
fn only_the_token_of_a_running_task_opens_the_service() {
    let fixture = fixture();
    let hello = |option| fixture.client.unary_call(&HELLO.method, &HelloRequest::new(), option);
    let task = hello(with_token("secret")).expect("a valid token");
    assert_eq!(
        (task.get_task_id(), task.get_num_shards(), task.get_init_task()),
        ("task-7", 6, true)
    );
    let none = CallOption::default().timeout(Duration::from_secs(60));
    assert_eq!(status_of(hello(none)).code(), RpcStatusCode::UNAUTHENTICATED);
    assert_eq!(status_of(hello(with_token("guessed"))).code(), RpcStatusCode::UNAUTHENTICATED);
    fixture.table.remove(&fixture.task.lease());
    assert_eq!(status_of(hello(with_token("secret"))).code(), RpcStatusCode::UNAUTHENTICATED);
}

#[test]
fn a_gradient_is_sent_with_the_lease_of_its_task_and_its_ack_is_written() {
    let fixture = fixture();
    let body = bytes(2_500_000);
    let answer = fixture.send(gradient(&body)).expect("acknowledged");
    assert!(answer.get_success() && answer.get_outcome() == AckOutcome::ACK_ACCEPTED);
    fixture.control_plane.change(|script| {
        let [(head, sent)] = script.gradients.as_slice() else {
            panic!("{} times", script.gradients.len())
        };
        assert!(*sent == body);
        assert_eq!(
            (head.get_job_id(), head.get_task_id(), head.get_lease_epoch()),
            ("digits", "task-7", 77)
        );
        assert_eq!((head.get_round(), head.get_shard(), head.get_weight()), (4, 2, 250.0));
        assert_eq!((head.get_worker_id(), head.get_total_bytes()), ("node-1", 2_500_000));
        assert!(head.get_data().is_empty());
    });
    let noted = fixture.acks();
    assert_eq!(noted.len(), 1);
    let digest = hex::encode(&blake3(&body));
    assert_eq!(
        (&noted[0]["round"], &noted[0]["shard"], &noted[0]["outcome"]),
        (&4.into(), &2.into(), &"ACCEPTED".into())
    );
    assert_eq!((&noted[0]["digest"], &noted[0]["epoch"]), (&digest.into(), &77.into()));
}

#[test]
fn a_corrupt_gradient_is_not_sent() {
    let fixture = fixture();
    let body = bytes(1_500_000);
    let mut flipped = gradient(&body);
    flipped[1].mut_data()[0] ^= 1;
    assert_eq!(status_of(fixture.send(flipped)).code(), RpcStatusCode::ABORTED);
    let mut other = gradient(&body);
    other[0].set_digest(vec![0; 32]);
    assert_eq!(status_of(fixture.send(other)).code(), RpcStatusCode::ABORTED);
    let mut short = gradient(&body);
    short.pop();
    assert_eq!(status_of(fixture.send(short)).code(), RpcStatusCode::ABORTED);
    let mut moved = gradient(&body);
    moved[1].set_offset(7);
    assert_eq!(status_of(fixture.send(moved)).code(), RpcStatusCode::INVALID_ARGUMENT);
    let mut foreign = gradient(&body);
    foreign[0].set_task_id("task-8".to_owned());
    assert_eq!(status_of(fixture.send(foreign)).code(), RpcStatusCode::INVALID_ARGUMENT);
    fixture.control_plane.change(|script| assert!(script.gradients.is_empty()));
    assert!(fixture.acks().is_empty());
}

#[test]
fn a_gradient_is_sent_again_until_the_control_plane_answers() {
    let fixture = fixture();
    fixture.control_plane.change(|script| {
        let lost = || Err(ControlPlaneError::Unavailable("no leader".to_owned()));
        script.answers.extend([lost(), lost(), Ok(ack(AckOutcome::ACK_DUPLICATE, true))]);
    });
    let answer = fixture.send(gradient(&bytes(1000))).expect("acknowledged");
    assert_eq!(answer.get_outcome(), AckOutcome::ACK_DUPLICATE);
    fixture.control_plane.change(|script| {
        assert_eq!(script.gradients.len(), 3);
        assert!(
            script.gradients.iter().all(|(_, body)| *body == bytes(1000)),
            "each attempt starts at the first byte"
        );
    });
    assert_eq!(fixture.acks().len(), 1);
}

#[test]
fn after_a_stale_lease_nothing_more_is_sent() {
    let fixture = fixture();
    fixture.control_plane.change(|script| {
        script.answers.push_back(Err(ControlPlaneError::StaleLease("epoch 77 is over".to_owned())))
    });
    let status = status_of(fixture.send(gradient(&bytes(1000))));
    assert_eq!(status.code(), RpcStatusCode::FAILED_PRECONDITION);
    assert_eq!(reason(&status), FailureReason::REASON_STALE_LEASE, "{}", status.message());
    assert_eq!(*fixture.stale.lock(), [fixture.task.lease()]);
    let again = status_of(fixture.send(gradient(&bytes(1000))));
    assert_eq!(reason(&again), FailureReason::REASON_STALE_LEASE, "{}", again.message());
    fixture.control_plane.change(|script| assert_eq!(script.gradients.len(), 1));
    assert!(fixture.acks().is_empty());
}

#[test]
fn a_fenced_task_does_not_wait_for_an_unavailable_control_plane() {
    let fixture = fixture();
    fixture.control_plane.change(|script| {
        script.answers.extend(
            (0..100_000).map(|_| Err(ControlPlaneError::Unavailable("no leader".to_owned()))),
        );
    });
    let task = fixture.task.clone();
    let client = fixture.client.clone();
    std::thread::scope(|scope| {
        let sending = scope
            .spawn(move || status_of(send(&client, gradient(&bytes(1000)), with_token("secret"))));
        while fixture.control_plane.change(|script| script.gradients.is_empty()) {
            std::thread::sleep(Duration::from_millis(1));
        }
        task.fence();
        let status = sending.join().expect("no panic");
        assert_eq!(reason(&status), FailureReason::REASON_STALE_LEASE, "{}", status.message());
    });
}

#[test]
fn a_model_is_fetched_once_and_can_be_read_from_any_offset() {
    let fixture = fixture();
    let model = bytes(2_300_000);
    fixture.announce(3, &model);
    fixture.control_plane.change(|script| script.model = model.clone());
    let first: Vec<u8> = fixture
        .model(3, 0)
        .expect("streamed")
        .iter()
        .flat_map(|chunk| chunk.get_data().to_vec())
        .collect();
    assert!(first == model);
    let rest = fixture.model(3, 1_000_000).expect("streamed");
    assert_eq!((rest[0].get_offset(), rest[0].get_version()), (1_000_000, 3));
    assert_eq!(rest[0].model_blake3, blake3(&model));
    assert!(
        rest.iter()
            .flat_map(|chunk| chunk.get_data().to_vec())
            .eq(model[1_000_000..].iter().copied())
    );
    assert_eq!(fixture.model(3, 2_300_000).expect("streamed")[0].get_data(), b"");
    fixture.control_plane.change(|script| assert_eq!(script.model_fetches, 1));
}

#[test]
fn a_broken_download_of_a_model_continues_at_the_last_byte() {
    const MIB: u64 = 1 << 20;
    let fixture = fixture();
    let model = bytes(6 << 20);
    fixture.announce(4, &model);
    fixture.announce(9, &model);
    fixture.control_plane.change(|script| {
        script.model = model.clone();
        script.break_model_at = VecDeque::from([3 << 20, 5 << 20]);
    });
    let got: Vec<u8> = get_model(&fixture.client, 4, 0)
        .expect("it continues")
        .iter()
        .flat_map(|it| it.data.clone())
        .collect();
    assert_eq!(Sha256::digest(&got), Sha256::digest(&model));
    assert_eq!(
        fixture.control_plane.change(|script| std::mem::take(&mut script.model_offsets)),
        [0, 3 * MIB, 5 * MIB]
    );

    // The received part also survives an attempt that gets nothing new.
    fixture
        .control_plane
        .change(|script| script.break_model_at = VecDeque::from([2 << 20, 2 << 20]));
    let got: Vec<u8> = get_model(&fixture.client, 9, 0)
        .expect("again")
        .iter()
        .flat_map(|it| it.data.clone())
        .collect();
    assert_eq!(Sha256::digest(&got), Sha256::digest(&model));
    assert_eq!(
        fixture.control_plane.change(|script| std::mem::take(&mut script.model_offsets)),
        [0, 2 * MIB, 2 * MIB]
    );
}

#[test]
fn a_process_that_can_open_files_gets_the_place_of_the_model() {
    let fixture = fixture();
    let model = bytes(2_300_000);
    fixture.announce(3, &model);
    fixture.control_plane.change(|script| script.model = model.clone());
    let request = ModelRequest { version: 3, version_given: true, ..Default::default() };
    let option = with_file("secret", "1");
    let mut stream =
        fixture.client.server_streaming(&GET_MODEL.method, &request, option).expect("a call");
    let header = block_on(stream.headers())
        .expect("an answer")
        .iter()
        .find(|(key, _)| *key == "raftgrid-file");
    let place = String::from_utf8(header.expect("a place").1.to_vec()).expect("plain text");
    let chunks: Vec<ModelChunk> = block_on(stream.try_collect()).expect("no error");
    let [head] = chunks.as_slice() else { panic!("{} chunks", chunks.len()) };
    assert_eq!(
        (head.get_version(), head.get_total_bytes(), head.get_data().len()),
        (3, 2_300_000, 0)
    );
    assert_eq!(head.model_blake3, blake3(&model));
    assert!(whole(&mut sealed::open(&place).expect("it is sealed")) == model);
    // A process that can't open files gets the same bytes in a stream.
    assert!(
        fixture
            .model(3, 0)
            .expect("streamed")
            .iter()
            .flat_map(|chunk| chunk.get_data().to_vec())
            .eq(model)
    );
    fixture.control_plane.change(|script| assert_eq!(script.model_fetches, 1));
}

#[test]
fn an_incomplete_model_is_fetched_again_and_a_wrong_one_is_never_served() {
    let fixture = fixture();
    let model = bytes(1_200_000);
    fixture.announce(3, &model);
    fixture.control_plane.change(|script| {
        script.model = model.clone();
        script.cut_model_at = Some(1_100_000);
    });
    let got: Vec<u8> = fixture
        .model(3, 0)
        .expect("streamed")
        .iter()
        .flat_map(|chunk| chunk.get_data().to_vec())
        .collect();
    assert!(got == model);
    fixture.control_plane.change(|script| assert_eq!(script.model_fetches, 2));
    // The step has announced another model. The task API retries until the task loses its lease.
    fixture.announce(4, b"another model");
    let task = fixture.task.clone();
    let client = fixture.client.clone();
    std::thread::scope(|scope| {
        let reading = scope.spawn(move || status_of(get_model(&client, 4, 0)));
        while fixture.control_plane.change(|script| script.model_fetches < 4) {
            std::thread::sleep(Duration::from_millis(1));
        }
        task.fence();
        assert_eq!(reason(&reading.join().expect("no panic")), FailureReason::REASON_STALE_LEASE);
    });
}

#[test]
fn a_state_is_committed_with_the_lease_of_the_caller_s_token() {
    let fixture = fixture();
    let task_id = "another".to_owned();
    let request = CommitStateRequest { task_id, lease_epoch: 1, ..Default::default() };
    fixture.client.unary_call(&COMMIT_STATE.method, &request, with_token("secret")).expect("sent");
    let sent = fixture.control_plane.change(|script| script.committed_states.remove(0));
    assert_eq!((sent.get_job_id(), sent.get_task_id(), sent.lease_epoch), ("digits", "task-7", 77));
}

#[test]
fn shards_are_requested_with_the_task_s_lease_until_a_leader_answers() {
    let fixture = fixture();
    let mut response = NextShardsResponse::new();
    let step = ShardStep { round: 4, model_id: vec![5; 32], ..Default::default() };
    response.mut_steps().push(step);
    fixture.control_plane.change(|script| {
        script
            .shards
            .extend([Err(ControlPlaneError::Unavailable("no leader".to_owned())), Ok(response)]);
    });
    let request = NextShardsRequest { wait_ms: 60_000, ..Default::default() };
    let got = fixture
        .client
        .unary_call(&NEXT_SHARDS.method, &request, with_token("secret"))
        .expect("answered");
    assert_eq!(got.get_steps().len(), 1);
    assert_eq!(fixture.task.announced_model(4).expect("it was announced").id, [5; 32]);
    fixture.control_plane.change(|script| {
        assert_eq!(script.asked_shards.len(), 2);
        let asked = &script.asked_shards[0];
        assert_eq!(
            (asked.get_job_id(), asked.get_task_id(), asked.get_lease_epoch()),
            ("digits", "task-7", 77)
        );
        assert!(asked.get_wait_ms() <= 5_000);
    });
}

#[test]
fn the_initial_model_is_sent_with_its_optimizer() {
    let fixture = fixture();
    let body = bytes(1000);
    let mut chunk = InitModelChunk::new();
    chunk.set_data(body.clone());
    chunk.set_crc32c(crc32c::crc32c(&body));
    chunk.mut_optimizer().set_algorithm("sgd".to_owned());
    let (mut sender, receiver) =
        fixture.client.open_upload(&INIT_MODEL.method, with_token("secret")).expect("open");
    block_on(sender.send((chunk, WriteFlags::default()))).expect("open");
    block_on(sender.close()).expect("open");
    assert!(block_on(receiver).expect("acknowledged").get_success());
    fixture.control_plane.change(|script| {
        let (head, sent) = &script.models[0];
        assert!(*sent == body && head.get_digest() == Sha256::digest(&body).as_slice());
        assert_eq!((head.get_optimizer().get_algorithm(), head.get_lease_epoch()), ("sgd", 77));
    });
}

#[test]
fn a_task_sets_its_result_and_learns_that_it_must_stop() {
    let fixture = fixture();
    let set = |json: &str| {
        let request = SetResultRequest { result_json: json.to_owned(), ..Default::default() };
        fixture.client.unary_call(&SET_RESULT.method, &request, with_token("secret"))
    };
    set(r#"{"accuracy":0.97}"#).expect("taken");
    assert_eq!(status_of(set("{")).code(), RpcStatusCode::INVALID_ARGUMENT);
    let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
    assert_eq!(status_of(set(&text(RESULT_BYTES_MAX + 1))).code(), RpcStatusCode::INVALID_ARGUMENT);
    assert_eq!(fixture.task.result().as_deref(), Some(r#"{"accuracy":0.97}"#));
    let stop = || {
        fixture.client.unary_call(
            &SHOULD_STOP.method,
            &ShouldStopRequest::new(),
            with_token("secret"),
        )
    };
    assert!(!stop().expect("answered").get_stop());
    fixture.task.ask_to_stop("drained");
    assert_eq!(stop().expect("answered").get_reason(), "drained");
}

#[test]
fn calls_without_a_request_do_not_delay_those_of_other_tasks() {
    // More than the slots that grpcio has for four threads.
    const CALLS: usize = 4_200;
    let fixture = fixture();
    let hello =
        || fixture.client.unary_call(&HELLO.method, &HelloRequest::new(), with_token("secret"));
    // On an open connection, calls arrive in their order.
    hello().expect("it connects");
    let begin =
        |token| fixture.client.open_duplex(&HELLO.method, with_token(token)).expect("a call");
    let _calls: Vec<_> = (0..CALLS).map(|_| begin("secret")).collect();
    hello().expect("it is served");
    let refusal = block_on(begin("wrong").1.try_next());
    assert!(matches!(
        refusal,
        Err(grpcio::Error::RpcFailure(it)) if it.code() == RpcStatusCode::UNAUTHENTICATED
    ));
}
