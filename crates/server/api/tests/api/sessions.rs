use std::time::Duration;

use futures::executor::block_on;
use futures::{SinkExt, StreamExt, TryStreamExt};
use grpcio::{RpcStatusCode, WriteFlags};
use raftgrid_api::limits::{SESSION_CALL_OVERHEAD_BYTES, SESSIONS_BYTES_MAX};
use raftgrid_proto::limits::{SESSION_CALLS_MAX, SESSION_VALUE_BYTES_MAX};
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;
use raftgrid_rpc::sink::OpenStream;

use raftgrid_fake_replica::*;

type Call = SessionCall_oneof_call;

fn batch(batch_id: u64, calls: Vec<Call>) -> SessionBatch {
    let calls =
        calls.into_iter().map(|call| SessionCall { call: Some(call), ..SessionCall::default() });
    SessionBatch { batch_id, calls: calls.collect(), ..SessionBatch::default() }
}

/// Sends the batches in one session. Returns all answers in the order of their arrival.
fn converse(node: &TestServer, batches: Vec<SessionBatch>) -> Vec<SessionAnswers> {
    let (mut sink, stream) =
        node.client.open_duplex(&methods::SESSION.method, option()).expect("started");
    block_on(async move {
        let send = async {
            for batch in batches {
                // If the call has ended, the stream of answers says why.
                if sink.send((batch, WriteFlags::default())).await.is_err() {
                    return;
                }
            }
            let _ = sink.close().await;
        };
        let (_, answers) = futures::future::join(send, stream.try_collect::<Vec<_>>()).await;
        answers.expect("it ends when the client has closed its side")
    })
}

fn named(task_id: &str) -> Call {
    let mut request = submission(b"{}");
    request.set_task_id(task_id.to_owned());
    Call::submit(request)
}

#[test]
fn the_answers_of_a_batch_have_the_order_of_its_calls() {
    let node = start(1, 1);
    let calls =
        vec![named("a"), Call::submit(submission(b"{no json")), named("b"), named("a/../b c")];
    let mut with_empty_call = batch(7, calls);
    with_empty_call.mut_calls().push(SessionCall::default());
    let answers = converse(&node, vec![with_empty_call]);
    assert_eq!((answers.len(), answers[0].get_batch_id()), (1, 7));
    let codes: Vec<i32> = answers[0].get_answers().iter().map(SessionAnswer::get_status).collect();
    let wrong = i32::from(RpcStatusCode::INVALID_ARGUMENT);
    assert_eq!(codes, [0, wrong, 0, wrong, wrong]);
    assert_eq!(answers[0].get_answers()[2].get_submit().get_task_id(), "b");
    assert!(answers[0].get_answers()[1].get_message().contains("task_data"), "{:?}", answers[0]);
    let listed = node.call(&methods::LIST_TASKS, &ListTasksRequest::new()).expect("listed");
    let ids: Vec<&str> = listed.get_tasks().iter().map(Task::get_task_id).collect();
    assert_eq!(ids, ["a", "b"]);
}

#[test]
fn every_batch_is_answered() {
    let node = start(1, 1);
    let batches =
        (0..200).map(|id| batch(id, (0..20).map(|n| named(&format!("t-{id}-{n}"))).collect()));
    let answers = converse(&node, batches.collect());
    let mut ids: Vec<u64> = answers.iter().map(SessionAnswers::get_batch_id).collect();
    ids.sort_unstable();
    assert_eq!(ids, (0..200).collect::<Vec<_>>());
    assert!(
        answers.iter().all(|answer| answer.get_answers().iter().all(|one| one.get_status() == 0))
    );
    assert_eq!(node.replica.state().index, 4_000);
}

#[test]
fn a_session_survives_calls_that_fail_without_a_leader() {
    let node = start(1, 2);
    let calls = vec![named("a"), named("b")];
    let answers = converse(&node, vec![batch(1, calls.clone()), batch(2, calls)]);
    assert_eq!(answers.len(), 2);
    for answer in answers.iter().flat_map(|answers| answers.get_answers()) {
        assert_eq!(answer.get_status(), i32::from(RpcStatusCode::UNAVAILABLE), "{answer:?}");
        assert_eq!(answer.get_leader(), "127.0.0.1:2", "{answer:?}");
    }
}

#[test]
fn a_batch_with_too_many_calls_has_no_effect() {
    let node = start(1, 1);
    let many = SESSION_CALLS_MAX + 1;
    let answers =
        converse(&node, vec![batch(1, (0..many).map(|n| named(&format!("t-{n}"))).collect())]);
    assert_eq!(answers[0].get_answers().len(), many);
    assert!(
        answers[0].get_answers().iter().all(|answer| answer.get_message().starts_with("calls: "))
    );
    assert_eq!(node.replica.state().index, 0);
}

#[test]
fn abandoned_sessions_free_their_permits() {
    let node = start(1, 1);
    for round in 0..50 {
        let (mut sink, mut stream) =
            node.client.open_duplex(&methods::SESSION.method, option()).expect("started");
        block_on(async {
            sink.send((batch(1, vec![named(&format!("left-{round}"))]), WriteFlags::default()))
                .await
                .expect("sent");
            if round % 2 == 0 {
                stream.next().await.expect("an answer").expect("answered");
            }
        });
        drop((sink, stream));
    }
    // The server accepts a new session.
    let answers = converse(&node, vec![batch(1, vec![named("last")])]);
    assert_eq!(answers[0].get_answers()[0].get_submit().get_task_id(), "last");
}

#[test]
fn each_put_of_a_batch_has_its_own_revision_or_error() {
    let put = |key: &str| Call::put(AddRequest { key: key.to_owned(), ..AddRequest::default() });
    let answers = converse(&start(1, 1), vec![batch(1, vec![put("a"), put(""), put("a")])]);
    let found: Vec<_> = answers[0]
        .answers
        .iter()
        .map(|answer| (answer.status, answer.get_put().revision))
        .collect();
    assert_eq!(found, [(0, 2), (RpcStatusCode::INVALID_ARGUMENT.into(), 0), (0, 3)]);
}

#[test]
fn gets_see_the_puts_of_their_batch_and_return_only_small_values() {
    let put = |key: &str, bytes| {
        Call::put(AddRequest { key: key.into(), data: vec![7; bytes], ..Default::default() })
    };
    let get = |key: &str| Call::get(GetRequest { key: key.to_owned(), ..GetRequest::default() });
    let small = put("small", SESSION_VALUE_BYTES_MAX);
    let large = put("large", SESSION_VALUE_BYTES_MAX + 1);
    let calls = vec![get("small"), get("large"), get("absent"), get(""), small, large];
    let answers = converse(&start(1, 1), vec![batch(1, calls)]).remove(0).take_answers();
    let codes: Vec<RpcStatusCode> =
        answers.iter().take(4).map(|answer| answer.status.into()).collect();
    let ok = RpcStatusCode::OK;
    assert_eq!(codes, [ok, RpcStatusCode::OUT_OF_RANGE, ok, RpcStatusCode::INVALID_ARGUMENT]);
    let found = answers[0].get_get();
    let revision = answers[4].get_put().revision;
    assert_eq!(
        (found.found, found.revision, &found.data),
        (true, revision, &vec![7; SESSION_VALUE_BYTES_MAX])
    );
    assert!(answers[2].has_get() && !answers[2].get_get().found);
}

fn empty_calls(count: usize) -> SessionBatch {
    SessionBatch { calls: vec![SessionCall::default(); count].into(), ..SessionBatch::default() }
}

#[test]
fn a_batch_that_would_fill_the_memory_ends_its_session() {
    let node = start(1, 1);
    let (mut sink, mut stream) =
        node.client.open_duplex(&methods::SESSION.method, option()).expect("started");
    // The message has only 1 MiB, but each call takes memory.
    let huge = empty_calls(SESSIONS_BYTES_MAX / SESSION_CALL_OVERHEAD_BYTES);
    // The call may end before the client learns that it was sent.
    let _ = block_on(sink.send((huge, WriteFlags::default())));
    let status = block_on(stream.try_next()).map(drop).map_err(status_of).expect_err("refused");
    assert!(status.message().ends_with("send them in several requests"), "{}", status.message());
    assert_eq!(status.code(), RpcStatusCode::INVALID_ARGUMENT);
}

#[test]
fn a_session_that_reads_no_answers_is_ended() {
    let node = start_with(1, 1, Duration::from_millis(200));
    let (mut sink, stream) =
        node.client.open_duplex(&methods::SESSION.method, option()).expect("started");
    // The answers are much larger than the calls. A send waits when the replica has stopped
    // reading.
    while block_on(sink.send((empty_calls(SESSION_CALLS_MAX), WriteFlags::default()))).is_ok() {}
    let ended = block_on(stream.try_collect::<Vec<_>>()).map(drop).expect_err("ended");
    let timed_out = matches!(
        &ended,
        grpcio::Error::RpcFailure(status) if status.code() == RpcStatusCode::DEADLINE_EXCEEDED
    );
    assert!(!timed_out, "the replica kept the session until the client's deadline");
}
