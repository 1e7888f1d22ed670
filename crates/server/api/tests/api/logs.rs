use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::RpcStatusCode;
use raftgrid_proto::v1::*;
use raftgrid_rpc::methods;

use raftgrid_fake_replica::*;

fn append(
    node: &TestServer,
    task_id: &str,
    epoch: u64,
    offset: u64,
    data: &[u8],
) -> Result<u64, grpcio::RpcStatus> {
    let mut request = AppendLogRequest::new();
    request.set_task_id(task_id.to_owned());
    request.set_lease_epoch(epoch);
    request.set_offset(offset);
    request.set_data(data.to_vec());
    node.call(&methods::APPEND_LOG, &request).map(|response| response.get_next_offset())
}

fn stream(
    node: &TestServer,
    task_id: &str,
    follow: bool,
) -> grpcio::ClientSStreamReceiver<LogChunk> {
    let request = StreamLogsRequest { task_id: task_id.to_owned(), follow, ..Default::default() };
    node.client.server_streaming(&methods::STREAM_LOGS.method, &request, option()).expect("started")
}

fn text(chunks: &[LogChunk]) -> String {
    chunks.iter().map(|chunk| String::from_utf8_lossy(chunk.get_data()).into_owned()).collect()
}

#[test]
fn a_log_is_appended_once_and_a_stale_attempt_is_refused() {
    let node = start(1, 1);
    let task_id =
        node.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted").take_task_id();
    assert_eq!(append(&node, &task_id, 5, 0, b"epoch 1\n").expect("new"), 8);
    assert_eq!(append(&node, &task_id, 5, 0, b"epoch 1\n").expect("again"), 8);
    assert_eq!(append(&node, &task_id, 5, 8, b"epoch 2\n").expect("more"), 16);
    let stale = append(&node, &task_id, 4, 16, b"ghost\n").expect_err("an older attempt");
    assert_eq!(stale.code(), RpcStatusCode::FAILED_PRECONDITION);
    assert_eq!(reason(&stale), FailureReason::REASON_STALE_LEASE, "{}", stale.message());
    let chunks: Vec<LogChunk> =
        block_on(stream(&node, &task_id, false).try_collect()).expect("streamed");
    assert_eq!(text(&chunks), "epoch 1\nepoch 2\n");
    let unknown =
        block_on(stream(&node, "no-such-task", false).try_collect::<Vec<_>>()).map_err(status_of);
    assert_eq!(unknown.expect_err("no such task").code(), RpcStatusCode::NOT_FOUND);
}

#[test]
fn a_replica_that_may_lag_does_not_deny_a_task() {
    let follower = start(2, 1);
    let log = block_on(stream(&follower, "just-submitted", true).try_collect::<Vec<_>>())
        .map_err(status_of);
    assert_eq!(log.expect_err("it can't know").code(), RpcStatusCode::UNAVAILABLE);
}

#[test]
fn a_followed_log_continues_until_the_task_has_finished() {
    let node = start(1, 1);
    let task_id =
        node.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted").take_task_id();
    append(&node, &task_id, 5, 0, b"one ").expect("new");
    let mut following = stream(&node, &task_id, true);
    let mut chunks =
        vec![block_on(following.try_next()).expect("streamed").expect("the existing log")];
    append(&node, &task_id, 5, 4, b"two ").expect("more");
    chunks.push(block_on(following.try_next()).expect("streamed").expect("the appended log"));
    append(&node, &task_id, 5, 8, b"three").expect("more");
    let cancel = CancelTaskRequest { task_id, ..Default::default() };
    node.call(&methods::CANCEL_TASK, &cancel).expect("cancelled");
    chunks.extend(block_on(following.try_collect::<Vec<_>>()).expect("it ends by itself"));
    assert_eq!(text(&chunks), "one two three");
}

#[test]
fn a_log_continues_on_another_replica() {
    let here = start(1, 1);
    let there = start(2, 1);
    here.replica.state().others.insert(2, there.services.forwarded());
    let task_id =
        here.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted").take_task_id();
    append(&here, &task_id, 5, 0, b"before the leader died, ").expect("new");
    append(&there, &task_id, 5, 24, b"and after").expect("the worker uses another replica");
    let chunks: Vec<LogChunk> =
        block_on(stream(&here, &task_id, false).try_collect()).expect("streamed");
    assert_eq!(text(&chunks), "before the leader died, and after");
    append(&there, &task_id, 9, 0, b"second attempt").expect("a newer attempt");
    let chunks: Vec<LogChunk> =
        block_on(stream(&here, &task_id, false).try_collect()).expect("streamed");
    assert_eq!(text(&chunks), "second attempt");
}
