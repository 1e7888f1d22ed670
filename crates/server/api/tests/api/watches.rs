use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::RpcStatusCode;
use protobuf::Message;
use raftgrid_api::limits::WATCH_JOB_PAUSE;
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::Woken;
use raftgrid_rpc::methods;
use raftgrid_state_machine::{Change, Table, keys};

use raftgrid_fake_replica::*;

fn row(table: Table, key: Vec<u8>, row: &impl Message) -> Change {
    Change { table, key, value: Some(row.write_to_bytes().expect("no required field")) }
}

/// Returns the rows of a job after `committed` rounds, of which the last was committed at
/// `position`.
fn job(committed: u64, phase: JobPhase, position: u64) -> Vec<Change> {
    let mut job = JobRow::new();
    job.set_sequence(1);
    job.mut_job().set_job_id("digits".to_owned());
    job.mut_job().set_phase(phase);
    job.mut_job().set_rounds_committed(committed);
    job.mut_job().set_revision(position);
    let by_id =
        Change { table: Table::JobById, key: b"digits".to_vec(), value: Some(keys::number(1)) };
    vec![row(Table::Job, keys::number(1), &job), by_id]
}

fn round(number: u64) -> Change {
    let mut round = RoundRow::new();
    round.set_round(number);
    round.set_phase(RoundPhase::ROUND_COMMITTED);
    round.set_accepted(6);
    round.set_metrics_json(format!("{{\"loss\":{number}}}"));
    round.set_committed_position(position(number));
    row(Table::Round, keys::pair(1, number), &round)
}

fn position(round: u64) -> u64 {
    (100 + round) << 16
}

fn commit(node: &TestServer, number: u64, phase: JobPhase) {
    let mut changes = job(number + 1, phase, position(number));
    changes.push(round(number));
    node.replica.write(&changes);
}

fn watch(node: &TestServer, from: u64) -> grpcio::ClientSStreamReceiver<WatchJobResponse> {
    let request =
        WatchJobRequest { job_id: "digits".to_owned(), from_position: from, ..Default::default() };
    node.client.server_streaming(&methods::WATCH_JOB.method, &request, option()).expect("started")
}

fn rounds(messages: &[WatchJobResponse]) -> Vec<u64> {
    messages
        .iter()
        .filter(|message| message.has_round())
        .map(|message| message.get_round().get_round())
        .collect()
}

#[test]
fn a_follower_with_a_full_disk_ends_a_watch_when_it_applies_nothing() {
    let node = start(1, 2);
    commit(&node, 0, JobPhase::JOB_RUNNING);
    node.replica.state().lacks_disk_space = true;
    let messages = block_on(watch(&node, 0).try_collect::<Vec<_>>()).expect("it ends by itself");
    assert_eq!(messages.last().expect("some").get_job().get_phase(), JobPhase::JOB_RUNNING);
}

#[test]
fn a_watch_gives_each_round_once_in_order_and_ends_with_the_job() {
    let node = start(1, 1);
    commit(&node, 0, JobPhase::JOB_RUNNING);
    let mut stream = watch(&node, 0);
    let mut messages = Vec::new();
    // Some rounds are read one by one, some many at a time, and some are committed while the test
    // doesn't read.
    for number in 1..20 {
        if number % 5 == 0 {
            messages.extend(block_on(stream.try_next()).expect("streamed"));
        }
        commit(&node, number, JobPhase::JOB_RUNNING);
    }
    commit(&node, 20, JobPhase::JOB_COMPLETED);
    messages.extend(block_on(stream.try_collect::<Vec<_>>()).expect("it ends by itself"));
    assert_eq!(rounds(&messages), (0..=20).collect::<Vec<u64>>());
    assert!(
        messages.windows(2).all(|pair| pair[0].get_position() < pair[1].get_position()),
        "positions rise"
    );
    let done =
        |message: &WatchJobResponse| message.get_job().get_phase() == JobPhase::JOB_COMPLETED;
    assert!(done(messages.last().expect("some")));
    assert_eq!(messages.iter().filter(|message| done(message)).count(), 1);
    let seven =
        messages.iter().find(|message| message.get_round().get_round() == 7).expect("round 7");
    assert_eq!(
        (seven.get_round().get_contributions(), seven.get_round().get_metrics_json()),
        (6, "{\"loss\":7}")
    );

    for (at, message) in messages.iter().enumerate() {
        let rest: Vec<WatchJobResponse> =
            block_on(watch(&node, message.get_position()).try_collect()).expect("resumed");
        assert_eq!(rounds(&rest), rounds(&messages[at + 1..]), "resumed after message {at}");
    }
}

#[test]
fn a_watch_pauses_after_a_read_and_then_reads_all_changes_at_once() {
    let node = start(1, 1);
    node.replica.state().held_timeout = Some(WATCH_JOB_PAUSE);
    commit(&node, 0, JobPhase::JOB_RUNNING);
    let mut stream = watch(&node, 0);
    assert!(block_on(stream.try_next()).expect("streamed").is_some());
    node.replica.wait_until(|state| !state.held_waits.is_empty());
    commit(&node, 1, JobPhase::JOB_RUNNING);
    commit(&node, 2, JobPhase::JOB_COMPLETED);
    let end_pause = node.replica.state().held_waits.remove(0);
    end_pause(Woken::default());
    let messages = block_on(stream.try_collect::<Vec<_>>()).expect("it ends by itself");
    assert_eq!(rounds(&messages), [1, 2]);
    assert!(
        messages.iter().all(|message| message.get_job().get_rounds_committed() == 3),
        "one read has both"
    );
}

#[test]
fn a_watch_reports_that_missed_rounds_were_deleted() {
    let node = start(1, 1);
    let mut changes = job(10, JobPhase::JOB_RUNNING, position(9));
    changes.extend([round(8), round(9)]);
    node.replica.write(&changes);
    let first =
        block_on(watch(&node, position(2)).try_next()).expect("streamed").expect("a message");
    assert!(first.get_compacted());
    let kept =
        block_on(watch(&node, position(8)).try_next()).expect("streamed").expect("a message");
    assert_eq!(kept.get_round().get_round(), 9);
    let all = block_on(watch(&node, 0).try_next()).expect("streamed").expect("a message");
    assert_eq!(
        all.get_round().get_round(),
        8,
        "a watch from the beginning gets all rounds that are kept"
    );
}

#[test]
fn a_watch_of_a_task_ends_when_it_has_finished() {
    let node = start(1, 1);
    let task_id =
        node.call(&methods::SUBMIT_TASK, &submission(b"{}")).expect("accepted").take_task_id();
    let request = WatchTaskRequest { task_id: task_id.clone(), ..Default::default() };
    let mut stream = node
        .client
        .server_streaming(&methods::WATCH_TASK.method, &request, option())
        .expect("started");
    let first = block_on(stream.try_next()).expect("streamed").expect("the state");
    assert_eq!(first.get_task().get_status(), TaskStatus::PENDING);
    let cancel = CancelTaskRequest { task_id, ..Default::default() };
    node.call(&methods::CANCEL_TASK, &cancel).expect("cancelled");
    let rest: Vec<WatchTaskResponse> = block_on(stream.try_collect()).expect("it ends by itself");
    assert_eq!(rest.last().expect("the end").get_task().get_status(), TaskStatus::FAILED);
    assert!(rest[0].get_position() > first.get_position());
}

#[test]
fn a_replica_that_may_lag_does_not_deny_a_job() {
    let follower = start(2, 1);
    let status = block_on(watch(&follower, 0).try_collect::<Vec<_>>())
        .map_err(status_of)
        .expect_err("it can't know");
    assert_eq!(status.code(), RpcStatusCode::UNAVAILABLE);
}

#[test]
fn a_watch_of_an_unknown_job_fails_with_not_found() {
    let node = start(1, 1);
    let status = block_on(watch(&node, 0).try_collect::<Vec<_>>())
        .map_err(status_of)
        .expect_err("no such job");
    assert_eq!(status.code(), RpcStatusCode::NOT_FOUND);
}

#[test]
fn the_server_survives_clients_that_abandon_watches() {
    let node = start(1, 1);
    commit(&node, 0, JobPhase::JOB_RUNNING);
    // Each client leaves while the server waits or sends. If that ended a completion thread, a
    // later call would get no answer.
    for number in 1..60 {
        let mut stream = watch(&node, 0);
        assert!(block_on(stream.try_next()).expect("streamed").is_some());
        drop(stream);
        commit(&node, number, JobPhase::JOB_RUNNING);
    }
    for _ in 0..60 {
        let client = node.other_client();
        let answer = call(&client, &methods::GET_TASK.method, &GetTaskRequest::new());
        assert_eq!(answer.expect_err("no id").code(), RpcStatusCode::INVALID_ARGUMENT);
    }
}
