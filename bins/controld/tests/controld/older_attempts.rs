//! A trainer that continues after its lease was given to another attempt: many generated
//! calls of each kind by older attempts. Each is refused as a stale lease and changes nothing, and
//! the job then trains as usual.

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::harness::gradient::{Case, Refusal, send, tensor_file, tensors};
use crate::harness::trainer::{
    Heartbeats, Nodes, SHARDS, Trainer, first_model, job, submit, train_correctly,
};
use crate::harness::{Cluster, number_from_env, test_seed, wait_for};
use futures::SinkExt;
use futures::executor::block_on;
use raftgrid_base::SplitMix64;
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::{CallOption, Client as Stub, Error, WriteFlags};
use raftgrid_rpc::methods::*;
use raftgrid_rpc::sink::OpenStream;

fn cases() -> u64 {
    number_from_env("RAFTGRID_INVALID_CALLS", 120)
}

/// Concurrent senders.
const SENDERS: u64 = 8;
const CALL: Duration = Duration::from_secs(20);
/// Number of older attempts.
const OLDER: usize = 4;

/// The outcome of a call: the answer or the refusal.
type Outcome = Result<String, Refusal>;

fn to_outcome<T: std::fmt::Debug>(answer: Result<T, Error>) -> Outcome {
    answer.map(|answer| format!("{answer:?}")).map_err(Refusal::from)
}

fn option() -> CallOption {
    CallOption::default().timeout(CALL)
}

fn is_stale_lease(refusal: &Refusal) -> bool {
    refusal.reason == FailureReason::REASON_STALE_LEASE
}

type Call = fn(&mut SplitMix64, &Stub, &Trainer) -> Outcome;

const KINDS: [(&str, Call); 7] = [
    ("gradients", gradient),
    ("gradients in other pieces and names", gradient_of_another),
    ("results", result),
    ("starts", start),
    ("questions for shards", ask),
    ("keys", key),
    ("lines of the log", log),
];

fn gradient(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let shard = rng.index(SHARDS as usize) as u32;
    // Sometimes send exactly the bytes that the newest attempt will send.
    let seed = if rng.index(4) == 0 { u64::from(shard) } else { rng.next_u64() };
    let case = Case::new(tensor_file(&tensors(&mut SplitMix64::new(seed))), older, shard);
    send(stub, case.chunks()).map(|ack| format!("{ack:?}"))
}

fn gradient_of_another(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let shard = rng.index(SHARDS as usize) as u32;
    let mut case = Case::new(tensor_file(&tensors(rng)), older, shard).in_pieces(rng);
    case.head.set_worker_id(format!("worker-{}", rng.index(10)));
    case.head.set_weight(1.0 + rng.index(100) as f64);
    case.head.set_metrics_json(format!("{{\"loss\":{}}}", rng.index(100)).into_bytes());
    send(stub, case.chunks()).map(|ack| format!("{ack:?}"))
}

fn result(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let mut request = ReportTaskResultRequest::new();
    request.set_task_id(older.task.clone());
    request.set_lease_epoch(older.epoch);
    request.set_final_status(*rng.pick(&[TaskStatus::COMPLETED, TaskStatus::FAILED]));
    request.set_exit_code(rng.index(3) as i32);
    request.set_result_data(format!("result {}", rng.next_u64()));
    request.set_infrastructure(rng.index(2) == 0);
    to_outcome(stub.unary_call(&REPORT_TASK_RESULT.method, &request, option()))
}

fn start(_: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let request = StartTaskRequest {
        task_id: older.task.clone(),
        lease_epoch: older.epoch,
        ..Default::default()
    };
    to_outcome(stub.unary_call(&START_TASK.method, &request, option()))
}

fn ask(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let mut request = NextShardsRequest::new();
    request.set_job_id(older.job.clone());
    request.set_task_id(older.task.clone());
    request.set_lease_epoch(older.epoch);
    request.set_wait_ms(rng.index(100) as u32);
    to_outcome(stub.unary_call(&NEXT_SHARDS.method, &request, option()))
}

fn key(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    let task = older.task.clone();
    let epoch = older.epoch;
    let key = format!("older/{}", rng.index(3));
    match rng.index(3) {
        0 => {
            let mut request = AddRequest::new();
            request.set_key(key);
            request.set_val(format!("{}", rng.next_u64()));
            request.set_task_id(task);
            request.set_lease_epoch(epoch);
            to_outcome(stub.unary_call(&KV_ADD.method, &request, option()))
        }
        1 => {
            let mut request = CompareAndSetRequest::new();
            request.set_key(key);
            request.set_data(rng.next_u64().to_le_bytes().to_vec());
            request.set_task_id(task);
            request.set_lease_epoch(epoch);
            to_outcome(stub.unary_call(&KV_COMPARE_AND_SET.method, &request, option()))
        }
        _ => {
            let request = DeleteRequest {
                key: "kept".to_owned(),
                task_id: task,
                lease_epoch: epoch,
                ..Default::default()
            };
            to_outcome(stub.unary_call(&KV_DELETE.method, &request, option()))
        }
    }
}

fn append(stub: &Stub, trainer: &Trainer, offset: u64, data: Vec<u8>) -> Outcome {
    let request = WriteLogRequest {
        task_id: trainer.task.clone(),
        lease_epoch: trainer.epoch,
        write: Some(LogWrite { offset, data, ..Default::default() }).into(),
        ..Default::default()
    };
    to_outcome(stub.unary_call(&WRITE_LOG.method, &request, option()))
}

fn log(rng: &mut SplitMix64, stub: &Stub, older: &Trainer) -> Outcome {
    append(stub, older, rng.below(30), b"an older attempt says".to_vec())
}

/// Sends all cases of a kind from `SENDERS` threads to the replicas in turn. Returns those that
/// were not refused as expected.
fn run_kind(stubs: &[Stub], older: &[Trainer], kind: usize) -> Vec<String> {
    let (name, call) = KINDS[kind];
    let one = move |number: u64| {
        let mut rng = SplitMix64::new((kind as u64) << 32 | (test_seed() + number));
        let older = rng.pick(older);
        match call(&mut rng, &stubs[number as usize % stubs.len()], older) {
            Ok(answer) => Some(format!("{name}, case {number}: answered: {answer}")),
            Err(refusal) if is_stale_lease(&refusal) => None,
            Err(refusal) => Some(format!("{name}, case {number}: {refusal:?}")),
        }
    };
    let share = |sender: u64| -> Vec<String> {
        (0..cases()).filter(|n| n % SENDERS == sender).filter_map(one).collect()
    };
    thread::scope(|scope| {
        let senders: Vec<_> =
            (0..SENDERS).map(|sender| scope.spawn(move || share(sender))).collect();
        senders.into_iter().flat_map(|sender| sender.join().expect("a sender ends")).collect()
    })
}

/// Sends a gradient of an open attempt, and calls `action` before the last chunk. Returns both
/// outcomes.
fn send_across<T>(stub: &Stub, trainer: &Trainer, action: impl FnOnce() -> T) -> (Outcome, T) {
    let mut rng = SplitMix64::new(trainer.epoch);
    let chunks =
        Case::new(tensor_file(&tensors(&mut rng)), trainer, 0).in_pieces(&mut rng).chunks();
    let (mut sink, answer) =
        stub.open_upload(&SEND_GRADIENTS.method, option()).expect("a call can be made");
    let mut send = |chunk: &GradientChunk| {
        block_on(sink.send((chunk.clone(), WriteFlags::default()))).expect("the stream stays open");
    };
    let (last, first) = chunks.split_last().expect("three at least");
    first.iter().for_each(&mut send);
    let value = action();
    send(last);
    block_on(sink.close()).expect("it ends");
    let outcome = match block_on(answer) {
        Ok(ack) if !ack.success => Err(Refusal { reason: ack.failure, message: ack.reason }),
        other => to_outcome(other),
    };
    (outcome, value)
}

/// Returns everything that an older attempt must not change.
fn state(cluster: &Cluster, name: &str, task: &str) -> String {
    let client = cluster.client();
    let job = job(&client, name);
    let (code, artifacts, errors) = cluster.gridctl(&["artifact", "ls", "--output", "json"]);
    assert_eq!(code, 0, "{errors}");
    let keys = client.kv_list("").expect("a majority runs");
    let task = client.get_task(task).expect("the task exists");
    format!(
        "{:?} {} {} {:?} {:?} {} {} {}\n{artifacts}\n{keys:?}",
        job.phase,
        job.accepted,
        job.model_version,
        job.model_digest,
        task.status,
        task.attempt,
        task.lease_epoch,
        task.result_data,
    )
}

#[test]
fn calls_of_each_kind_by_older_attempts_are_refused_and_change_nothing() {
    let cluster = Cluster::start_steady(3, &[]);
    let client = cluster.client();
    let model = first_model(&cluster);
    submit(&client, "fenced", &model, 1);
    let nodes = Arc::new(Nodes::register(cluster.client(), &["trainer"]));
    let _heartbeats = Heartbeats::start(&nodes);
    let stubs = cluster.stubs();

    let mut newest = nodes.trainer("trainer");
    let mut older = Vec::new();
    for at in 0..OLDER {
        wait_for("a shard", || nodes.ask(&newest).into_iter().next());
        // The trainer's process restarts while its gradient is being sent.
        let (outcome, next) = send_across(&stubs[at % stubs.len()], &newest, || {
            nodes.boot("trainer");
            nodes.trainer("trainer")
        });
        assert!(outcome.as_ref().is_err_and(is_stale_lease), "{outcome:?}");
        assert_eq!(next.task, newest.task, "the job has one trainer");
        assert!(next.epoch > newest.epoch, "{next:?} after {newest:?}");
        older.push(std::mem::replace(&mut newest, next));
    }
    wait_for("a shard", || nodes.ask(&newest).into_iter().next());
    client.kv_put("kept", b"as it is", "").expect("a key is set");
    for stub in &stubs {
        append(stub, &newest, 0, b"the newest attempt".to_vec()).expect("it may write its log");
    }
    let before = state(&cluster, "fenced", &newest.task);
    for (kind, (name, ..)) in KINDS.iter().enumerate() {
        let wrong = run_kind(&stubs, &older, kind);
        assert!(
            wrong.is_empty(),
            "{} cases, first: {:#?}",
            wrong.len(),
            &wrong[..wrong.len().min(3)]
        );
        assert_eq!(state(&cluster, "fenced", &newest.task), before, "{name}");
    }
    wait_for("nothing left of refused uploads", || (cluster.uploads_on_disks() == 0).then_some(()));
    let task_id = newest.task.clone();
    let lease_epoch = newest.epoch;
    let delete =
        DeleteRequest { key: "kept".to_owned(), task_id, lease_epoch, ..Default::default() };
    let deleted = || {
        stubs[0].unary_call(&KV_DELETE.method, &delete, option()).expect("it may delete").deleted
    };
    assert_eq!([deleted(), deleted()], [true, false], "a missing key is no error");

    let model_after = train_correctly(&stubs, &nodes, &newest, "fenced");
    submit(&client, "quiet", &model, 1);
    let quiet = wait_for("the other job's trainer", || {
        Some(nodes.trainer("trainer")).filter(|it| it.job == "quiet")
    });
    assert_eq!(
        train_correctly(&stubs, &nodes, &quiet, "quiet"),
        model_after,
        "the older attempts had no effect"
    );
}
