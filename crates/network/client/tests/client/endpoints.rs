//! Tests the client with two scripted servers. The first one fails in the middle of each call, and
//! the second one completes it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, StreamExt, TryStreamExt};
use grpcio::{Environment, RpcStatusCode, Server, ServerStreamingSink, WriteFlags};
use parking_lot::Mutex;
use raftgrid_client::{Client, ClientConfig, ClientError, Upload};
use raftgrid_proto::v1::*;
use raftgrid_rpc::chunk::chunks;
use raftgrid_rpc::methods::*;
use raftgrid_rpc::serve::{Handlers, listen};
use raftgrid_rpc::status::status;
use sha2::{Digest, Sha256};

/// What the servers received: (server, text).
type Received = Arc<Mutex<Vec<(usize, String)>>>;

/// How far the client has read. A client drops unread messages when it gets a status, so server 0
/// waits before it fails.
type Progress = Arc<AtomicU64>;

fn wait_for(reached: &Progress, wanted: u64) {
    while reached.load(Ordering::SeqCst) < wanted {
        std::thread::sleep(Duration::from_millis(1));
    }
}

struct Pair {
    client: Client,
    received: Received,
    reached: Progress,
    _servers: Vec<Server>,
    _env: Arc<Environment>,
}

fn note(received: &Received, server: usize, what: String) {
    received.lock().push((server, what));
}

fn content() -> Vec<u8> {
    (0..3_500_000usize).map(|index| (index * 7 % 253) as u8).collect()
}

/// Server 0 fails in the middle of every call. Server 1 doesn't.
fn handlers(server: usize, received: &Received, reached: &Progress) -> grpcio::Service {
    let fails = server == 0;
    let lost = || status(RpcStatusCode::UNAVAILABLE, "stopping");
    let get_reached = reached.clone();
    let watch_reached = reached.clone();
    let tasks = received.clone();
    let gets = received.clone();
    let puts = received.clone();
    let watches = received.clone();
    Handlers::new()
        .unary(&SUBMIT_TASK, move |ctx, request, sink| {
            note(&tasks, server, request.get_request_id().to_owned());
            let response = SubmitTaskResponse { success: true, ..Default::default() };
            let answer = if fails { sink.fail(lost()) } else { sink.success(response) };
            ctx.spawn(async move {
                let _ = answer.await;
            });
        })
        .server_streaming(&GET_ARTIFACT, move |_, request, sink| {
            note(&gets, server, format!("{} {}", request.get_artifact(), request.get_offset()));
            let answer = send_artifact(request, sink, fails, get_reached.clone());
            std::thread::spawn(move || block_on(answer));
        })
        .client_streaming(&PUT_ARTIFACT, move |ctx, mut stream, sink| {
            let puts = puts.clone();
            ctx.spawn(async move {
                let first = stream.next().await.expect("one chunk").expect("a chunk");
                note(&puts, server, first.get_request_id().to_owned());
                if fails {
                    let _ = sink.fail(status(RpcStatusCode::UNAVAILABLE, "stopping")).await;
                    return;
                }
                let mut bytes = first.get_data().to_vec();
                while let Ok(Some(chunk)) = stream.try_next().await {
                    assert_eq!(chunk.get_offset(), bytes.len() as u64);
                    bytes.extend_from_slice(chunk.get_data());
                }
                let response = PutArtifactResponse {
                    digest: Sha256::digest(&bytes).to_vec(),
                    ..Default::default()
                };
                let _ = sink.success(response).await;
            });
        })
        .unary(&GET_JOB, move |ctx, _, sink| {
            let answer = sink.success(GetJobResponse { found: true, ..GetJobResponse::default() });
            ctx.spawn(async move {
                let _ = answer.await;
            });
        })
        .server_streaming(&WATCH_JOB, move |_, request, sink| {
            note(&watches, server, request.get_from_position().to_string());
            let answer = send_job_changes(sink, fails, watch_reached.clone());
            std::thread::spawn(move || block_on(answer));
        })
        .build()
}

async fn send_artifact(
    request: GetArtifactRequest,
    mut sink: ServerStreamingSink<ArtifactChunk>,
    fails: bool,
    reached: Progress,
) {
    let content = content();
    for (number, (offset, data, crc32c)) in chunks(&content, request.get_offset()).enumerate() {
        if fails && number == 2 {
            wait_for(&reached, offset);
            let _ = sink.fail(status(RpcStatusCode::UNAVAILABLE, "stopping")).await;
            return;
        }
        let mut chunk = ArtifactChunk::new();
        chunk.set_artifact_id("77".to_owned());
        chunk.set_total_bytes(content.len() as u64);
        chunk.set_digest(Sha256::digest(&content).to_vec());
        chunk.set_offset(offset);
        chunk.set_data(data.to_vec());
        chunk.set_crc32c(crc32c);
        if sink.send((chunk, WriteFlags::default())).await.is_err() {
            return;
        }
    }
    let _ = sink.close().await;
}

async fn send_job_changes(
    mut sink: ServerStreamingSink<WatchJobResponse>,
    fails: bool,
    reached: Progress,
) {
    // Server 1 repeats the change from which the client resumes.
    let positions = if fails { vec![10, 20] } else { vec![20, 30, 40] };
    for position in positions {
        let mut response = WatchJobResponse { position, ..Default::default() };
        let over = position == 40;
        response.mut_job().set_phase(if over {
            JobPhase::JOB_COMPLETED
        } else {
            JobPhase::JOB_RUNNING
        });
        if sink.send((response, WriteFlags::default())).await.is_err() {
            return;
        }
    }
    if fails {
        wait_for(&reached, 20);
        let _ = sink.fail(status(RpcStatusCode::UNAVAILABLE, "stopping")).await;
    } else {
        let _ = sink.close().await;
    }
}

fn pair() -> Pair {
    pair_with_timeout(Duration::from_secs(60))
}

fn pair_with_timeout(timeout: Duration) -> Pair {
    let env = raftgrid_rpc::environment("test");
    let received = Received::default();
    let reached = Progress::default();
    let mut endpoints = Vec::new();
    let mut servers = Vec::new();
    for number in 0..2 {
        let (server, port) =
            listen(&env, "127.0.0.1:0", vec![handlers(number, &received, &reached)])
                .expect("a free port");
        endpoints.push(format!("127.0.0.1:{port}"));
        servers.push(server);
    }
    let config = ClientConfig { timeout, ..ClientConfig::new(endpoints) };
    let client = Client::with_environment(config, env.clone()).expect("valid endpoints");
    Pair { client, received, reached, _servers: servers, _env: env }
}

impl Pair {
    fn received(&self) -> Vec<(usize, String)> {
        self.received.lock().clone()
    }
}

#[test]
fn all_attempts_of_a_call_carry_one_request_id() {
    let pair = pair();
    pair.client.submit_task(SubmitTaskRequest::new()).expect("the second server takes it");
    let received = pair.received();
    assert_eq!((received.len(), received[0].0, received[1].0), (2, 0, 1));
    assert!(!received[0].1.is_empty() && received[0].1 == received[1].1, "{received:?}");
    pair.client.submit_task(SubmitTaskRequest::new()).expect("taken");
    let received = pair.received();
    assert_eq!(received[2].0, 1, "the next call starts at the server that answered");
    assert_ne!(received[2].1, received[0].1, "another call has another request id");
}

#[test]
fn a_download_continues_at_the_same_byte_of_the_same_artifact() {
    let pair = pair();
    let mut target = Vec::new();
    let mut progress = |done, _| pair.reached.store(done, Ordering::SeqCst);
    let head = pair
        .client
        .get_artifact("digits/model@latest", &mut target, &mut progress)
        .expect("in two parts");
    assert!(target == content());
    assert_eq!((head.total_bytes, head.artifact_id.as_str()), (3_500_000, "77"));
    let expected =
        [(0, "digits/model@latest 0".to_owned()), (1, format!("77 {}", 2 * 1024 * 1024))];
    assert_eq!(pair.received(), expected);
}

#[test]
fn an_upload_starts_again_on_another_endpoint_with_its_request_id() {
    let pair = pair();
    let upload = Upload { name: "code".to_owned(), kind: "bundle".to_owned(), ..Upload::default() };
    let mut source = std::io::Cursor::new(content());
    let stored = pair
        .client
        .put_artifact(&upload, &mut source, &mut |_, _| {})
        .expect("the second server takes it");
    assert_eq!(stored.get_digest(), Sha256::digest(content()).as_slice());
    let received = pair.received();
    assert_eq!((received.len(), &received[0].1), (2, &received[1].1));
}

#[test]
fn a_watch_returns_each_change_once_although_a_server_fails() {
    let pair = pair();
    let position = |message: Result<WatchJobResponse, ClientError>| {
        let position = message?.get_position();
        pair.reached.store(position, Ordering::SeqCst);
        Ok(position)
    };
    let positions: Result<Vec<u64>, ClientError> =
        pair.client.watch_job("digits", 0).map(position).collect();
    assert_eq!(positions.expect("no gap"), [10, 20, 30, 40]);
    assert_eq!(pair.received(), [(0, "0".to_owned()), (1, "20".to_owned())]);
}

#[test]
fn a_watch_survives_a_failure_in_a_round_that_is_longer_than_the_timeout() {
    let timeout = Duration::from_secs(3);
    let pair = pair_with_timeout(timeout);
    let mut positions =
        pair.client.watch_job("digits", 0).map(|message| message.expect("no error").get_position());
    assert_eq!((positions.next(), positions.next()), (Some(10), Some(20)));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(timeout + timeout / 10);
            pair.reached.store(20, Ordering::SeqCst);
        });
        assert_eq!(positions.collect::<Vec<_>>(), [30, 40]);
    });
}

#[test]
fn the_states_of_all_replicas_include_the_errors_of_those_that_do_not_answer() {
    let pair = pair();
    pair.client.learn(&["127.0.0.1:1".to_owned()]);
    let states = pair.client.cluster_states();
    assert_eq!(states.len(), 3);
    assert!(matches!(states[0].1, Err(ClientError::Unimplemented(_))), "{:?}", states[0].1);
    assert!(matches!(states[2].1, Err(ClientError::Unavailable { .. })), "{:?}", states[2].1);
}

/// Accepts connections and never answers, like a suspended server. No result depends on how long
/// anything takes.
fn silent_server() -> (String, std::net::TcpListener) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    (listener.local_addr().expect("bound").to_string(), listener)
}

#[test]
fn a_replica_that_never_answers_does_not_hide_the_states_of_the_others() {
    let env = raftgrid_rpc::environment("test");
    let answer = |_| {
        let state = Handlers::new().unary(&CLUSTER_STATE, |ctx, _, sink| {
            ctx.spawn(async move {
                let _ = sink.success(StateResponse::new()).await;
            });
        });
        listen(&env, "127.0.0.1:0", vec![state.build()]).expect("a free port")
    };
    let servers: Vec<_> = (0..4).map(answer).collect();
    let (silent, _listener) = silent_server();
    let endpoints =
        [silent].into_iter().chain(servers.iter().map(|(_, port)| format!("127.0.0.1:{port}")));
    let client = Client::new(ClientConfig::new(endpoints)).expect("well-formed");
    let answered: Vec<_> = client.cluster_states().iter().map(|(_, state)| state.is_ok()).collect();
    assert_eq!(answered, [false, true, true, true, true]);
}

#[test]
fn a_transfer_without_any_progress_ends_after_the_timeout_of_a_call() {
    let config =
        ClientConfig { timeout: Duration::from_millis(200), ..ClientConfig::new(["127.0.0.1:1"]) };
    assert!(config.transfer_timeout > Duration::from_secs(600));
    let client = Client::new(config).expect("well-formed");
    let failure = client
        .put_artifact(&Upload::default(), &mut std::io::Cursor::new(content()), &mut |_, _| ())
        .expect_err("there is no server");
    assert!(matches!(failure, ClientError::Unavailable { .. }), "{failure}");
    let mut nowhere = Vec::new();
    assert!(client.get_artifact("77", &mut nowhere, &mut |_, _| ()).is_err());
}

#[test]
fn a_transfer_with_a_server_that_never_answers_ends_after_its_timeout() {
    let (endpoint, _listener) = silent_server();
    let config = ClientConfig {
        transfer_timeout: Duration::from_millis(300),
        ..ClientConfig::new([endpoint])
    };
    let client = Client::new(config).expect("well-formed");
    let upload = client.put_artifact(
        &Upload::default(),
        &mut std::io::Cursor::new(content()),
        &mut |_, _| (),
    );
    assert!(upload.is_err());
    assert!(client.get_artifact("77", &mut Vec::new(), &mut |_, _| ()).is_err());
}

#[test]
fn a_transfer_waits_for_a_replica_that_answers_and_leaves_one_that_does_not() {
    let env = raftgrid_rpc::environment("test");
    // The upload gets its answer only after the client has asked twice whether the server is there.
    let (asked, questions) = std::sync::mpsc::channel();
    let questions = Arc::new(Mutex::new(questions));
    let service = Handlers::new()
        .unary(&WHOAMI, move |ctx, _, sink| {
            asked.send(()).expect("the server runs");
            ctx.spawn(async move {
                let _ = sink.success(WhoamiResponse::new()).await;
            });
        })
        .client_streaming(&PUT_ARTIFACT, move |_, mut stream, sink| {
            let questions = questions.clone();
            std::thread::spawn(move || {
                while let Ok(Some(_)) = block_on(stream.try_next()) {}
                assert_eq!(questions.lock().iter().take(2).count(), 2);
                let _ = block_on(sink.success(PutArtifactResponse::new()));
            });
        });
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service.build()]).expect("a free port");
    let (silent, _listener) = silent_server();
    let client =
        Client::new(ClientConfig::new([silent, format!("127.0.0.1:{port}")])).expect("well-formed");
    let upload = client.put_artifact(
        &Upload::default(),
        &mut std::io::Cursor::new(content()),
        &mut |_, _| (),
    );
    upload.expect("the second server stores it");
}

#[test]
fn a_download_waits_while_the_replica_prepares_a_large_artifact() {
    let env = raftgrid_rpc::environment("test");
    // The first chunk comes only after the first timeout, when the client has asked for the size.
    let (asked, questions) = std::sync::mpsc::channel();
    let questions = Arc::new(Mutex::new(questions));
    let service = Handlers::new()
        .unary(&STAT_ARTIFACT, move |ctx, _, sink| {
            asked.send(()).expect("the server runs");
            let mut response = StatArtifactResponse { found: true, ..Default::default() };
            response.mut_artifact().total_bytes = 1 << 40;
            ctx.spawn(async move {
                let _ = sink.success(response).await;
            });
        })
        .server_streaming(&GET_ARTIFACT, move |_, _, mut sink| {
            let questions = questions.clone();
            std::thread::spawn(move || {
                if questions.lock().recv().is_ok() {
                    let _ = block_on(sink.send((ArtifactChunk::new(), WriteFlags::default())));
                    let _ = block_on(sink.close());
                }
            });
        });
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service.build()]).expect("a free port");
    let mut config = ClientConfig::new([format!("127.0.0.1:{port}")]);
    config.first_chunk_timeout = Duration::from_millis(50);
    config.timeout = Duration::ZERO;
    config.attempt_timeout = Duration::from_secs(60);
    let download = Client::new(config).expect("well-formed").get_artifact(
        "77",
        &mut Vec::new(),
        &mut |_, _| (),
    );
    download.expect("the only attempt succeeds");
}

#[test]
fn a_download_outlasts_its_timeout_while_the_replica_is_busy() {
    let env = raftgrid_rpc::environment("test");
    let calls = Progress::default();
    let service = Handlers::new().server_streaming(&GET_ARTIFACT, move |ctx, _, mut sink| {
        // The pauses between so many attempts are longer than the timeout.
        let is_busy = calls.fetch_add(1, Ordering::SeqCst) < 9;
        ctx.spawn(async move {
            if is_busy {
                let _ = sink.fail(raftgrid_rpc::status::busy("another reader is first")).await;
                return;
            }
            let _ = sink.send((ArtifactChunk::new(), WriteFlags::default())).await;
            let _ = sink.close().await;
        });
    });
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service.build()]).expect("a free port");
    let config = ClientConfig {
        timeout: Duration::from_secs(1),
        ..ClientConfig::new([format!("127.0.0.1:{port}")])
    };
    Client::new(config)
        .expect("well-formed")
        .get_artifact("77", &mut Vec::new(), &mut |_, _| ())
        .expect("it waits");
}

/// A replica doesn't stop a computation when its caller gives up. So a second attempt would run at
/// the same time.
#[test]
fn a_slow_recomputation_is_requested_once() {
    let env = raftgrid_rpc::environment("test");
    let received = Received::default();
    let asked = received.clone();
    let service = Handlers::new().unary(&RECOMPUTE_ROUND, move |_, request, sink| {
        note(&asked, 0, request.get_round().to_string());
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(300));
            let response =
                RecomputeRoundResponse { round: request.get_round(), ..Default::default() };
            // This fails only if the client has ended the call.
            let _ = block_on(sink.success(response));
        });
    });
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service.build()]).expect("a free port");
    let mut config = ClientConfig::new(vec![format!("127.0.0.1:{port}")]);
    config.attempt_timeout = Duration::from_millis(20);
    config.transfer_timeout = Duration::from_secs(60);
    let client = Client::new(config).expect("valid");
    assert_eq!(client.recompute_round("digits", 7).expect("an answer").get_round(), 7);
    assert_eq!(*received.lock(), [(0, "7".to_owned())]);
}

/// The server can't tell the two ways apart. But a stream reports its progress before the response,
/// and a unary call only after a success.
#[test]
fn a_small_upload_is_a_unary_call_once_there_is_a_connection() {
    const SMALL: usize = 32 << 10;
    let env = raftgrid_rpc::environment("test");
    let service = Handlers::new().client_streaming(&PUT_ARTIFACT, move |ctx, mut stream, sink| {
        ctx.spawn(async move {
            let chunk = stream.next().await.expect("one chunk").expect("a chunk");
            while let Ok(Some(_)) = stream.try_next().await {}
            if chunk.get_name() == "refused"
                || chunk.get_crc32c() != crc32c::crc32c(chunk.get_data())
            {
                let _ = sink.fail(status(RpcStatusCode::INVALID_ARGUMENT, "refused")).await;
                return;
            }
            let mut response = PutArtifactResponse::new();
            response.set_digest(Sha256::digest(chunk.get_data()).to_vec());
            let _ = sink.success(response).await;
        });
    });
    let (_server, port) = listen(&env, "127.0.0.1:0", vec![service.build()]).expect("a free port");
    let client = Client::new(ClientConfig::new(vec![format!("127.0.0.1:{port}")])).expect("valid");
    let bytes = content();
    // Returns the digest of the bytes that the server has accepted, and the last progress.
    let put = |name: &str, length: usize| {
        let upload = Upload { name: name.to_owned(), ..Upload::default() };
        let mut source = std::io::Cursor::new(&bytes[..length]);
        let mut sent = 0;
        let stored = client.put_artifact(&upload, &mut source, &mut |done, _| sent = done as usize);
        (stored.ok().map(|stored| stored.get_digest().to_vec()), sent)
    };
    assert_eq!(
        put("refused", SMALL),
        (None, SMALL),
        "only a stream notices early that it can't connect"
    );
    assert_eq!(put("refused", SMALL), (None, 0));
    assert_eq!(put("refused", SMALL + 1), (None, SMALL + 1));
    assert_eq!(put("code", SMALL), (Some(Sha256::digest(&bytes[..SMALL]).to_vec()), SMALL));
}
