//! `raftgrid-bench life`: no-op tasks from submission to report, over sessions, compared with no-op
//! tasks of Ray.
//!
//! A submitter keeps a number of tasks open. Workers with many slots take tasks, report each as
//! done and ask for more. The life of a task ends when the worker gets the acknowledgement of its
//! report. It consists of three commands on three replicas.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::executor::LocalPool;
use futures::task::LocalSpawnExt;
use futures::{FutureExt, SinkExt, StreamExt};
use raftgrid_proto::v1::*;
use raftgrid_rpc::grpcio::{
    CallOption, Client as Stub, ClientDuplexReceiver, ClientDuplexSender, Environment, WriteFlags,
};
use raftgrid_rpc::methods::{HEARTBEAT, SESSION};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::json;

use crate::cli::LifeArgs;
use crate::limits::{CALL_TIMEOUT, HEARTBEAT_INTERVAL};
use crate::python_workers::PythonWorkers;
use crate::ray::Ray;
use crate::setup::Context;
use crate::side::Side;
use crate::spread::Spread;

pub(crate) fn run(context: &Context, args: &LifeArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let folder = context.folder()?;
    let env = raftgrid_rpc::environment("bench");
    let load = Load {
        workers: args.workers.max(1),
        open: args.open.max(args.batch),
        batch: args.batch.clamp(1, 4_096),
    };
    let side = Side::raftgrid(&folder.path().join("raftgrid"), false, &interrupt)?;
    let start =
        |python| PythonWorkers::start(python, folder.path(), &side.leader, load.workers, load.open);
    let mut python = args.serve.as_deref().map(start).transpose()?;
    let mut ray =
        args.ray.as_deref().map(|python| Ray::start(python, folder.path())).transpose()?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    let mut cpu = Vec::new();
    for at in 0..=args.rounds {
        interrupt.check()?;
        let time = if at == 0 { Duration::from_millis(500) } else { args.time };
        let before = side.cpu_seconds();
        let lives = run_load(&env, &side.leader, load, time, python.as_mut())?;
        let spent = side.cpu_seconds() - before;
        let other = ray.as_mut().map(|ray| ray.round(time)).transpose()?;
        if at > 0 {
            ours.push(lives.rate());
            cpu.push(spent * 1_000.0 / lives.ended.max(1) as f64);
            theirs.extend(other);
        }
    }
    let ratio = Spread::from_figures(ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs));
    let ours = Spread::from_figures(ours.into_iter());
    let cpu = Spread::from_figures(cpu.into_iter());
    let did = if python.is_some() { "call in Python, report" } else { "report" };
    let mut rows = vec![vec![
        format!("{}: submit, assign, {did}", side.version),
        ours.whole(),
        if theirs.is_empty() { String::new() } else { ratio.digits(1) },
        cpu.digits(3),
    ]];
    let mut json = json!({ "per_second": ours.json(), "cpu_seconds_per_1000": cpu.json() });
    if let Some(ray) = &ray {
        let theirs = Spread::from_figures(theirs.into_iter());
        rows.push(vec![
            format!("{}: no-op tasks", ray.version),
            theirs.whole(),
            String::new(),
            String::new(),
        ]);
        json["ray_per_second"] = theirs.json();
        json["ratio_to_ray"] = ratio.json();
    }
    context.output.show(&["side", "tasks/s", "× Ray", "cpu s per 1,000"], rows, &json);
    Ok(())
}

/// The result of a round.
#[derive(Clone, Copy, Debug, Default)]
struct Lives {
    ended: u64,
    took: Duration,
}

impl Lives {
    /// Ended tasks per second.
    fn rate(&self) -> f64 {
        self.ended as f64 / self.took.as_secs_f64()
    }
}

/// The size of the load.
#[derive(Clone, Copy, Debug)]
struct Load {
    /// Simulated workers, each with a session.
    workers: usize,
    /// Tasks that are open at once.
    open: u64,
    /// Submissions in one batch, and tasks in one poll.
    batch: u64,
}

/// State of a run. All parts of it are on one thread, so there are no locks.
struct Shared {
    load: Load,
    until: Instant,
    submitted: Cell<u64>,
    ended: Cell<u64>,
    failed: RefCell<Option<String>>,
    /// Gets a message when lives have ended and when a worker stops.
    progress: UnboundedSender<()>,
}

impl Shared {
    fn is_running(&self) -> bool {
        self.failed.borrow().is_none() && Instant::now() < self.until
    }

    fn fail(&self, cause: impl ToString) {
        self.failed.borrow_mut().get_or_insert_with(|| cause.to_string());
    }
}

/// Runs the load at the replica of `address` for `time`, with simulated workers or with those of
/// `python`. Tasks that are open at the end stay open.
fn run_load(
    env: &Arc<Environment>,
    address: &str,
    load: Load,
    time: Duration,
    mut python: Option<&mut PythonWorkers>,
) -> Result<Lives> {
    let stub = Stub::new(raftgrid_rpc::channel(env, address));
    let begin = Instant::now();
    let (progress, ticks) = unbounded();
    let shared = Rc::new(Shared {
        load,
        until: begin + time,
        submitted: Cell::new(0),
        ended: Cell::new(0),
        failed: RefCell::new(None),
        progress,
    });
    let mut pool = LocalPool::new();
    let simulated = if python.is_some() { 0 } else { load.workers };
    let workers = (0..simulated).map(|at| register(&stub, at)).collect::<Result<Vec<_>>>()?;
    for node in workers.iter().cloned() {
        let (sink, answers) = session(&stub, time)?;
        let worker = work(shared.clone(), node, sink, answers);
        pool.spawner().spawn_local(worker).map_err(|error| broken(&error.to_string()))?;
    }
    let (sink, answers) = session(&stub, time)?;
    for part in [
        submit(shared.clone(), sink, ticks).boxed_local(),
        listen(shared.clone(), answers).boxed_local(),
    ] {
        pool.spawner().spawn_local(part).map_err(|error| broken(&error.to_string()))?;
    }
    let (lives, over) = channel();
    thread::scope(|scope| {
        let stub = &stub;
        let workers = &workers;
        scope.spawn(move || send_heartbeats(stub, workers, &over));
        if let Some(python) = &mut python {
            pool.run_until(count(shared.clone(), &mut python.ended));
        }
        pool.run();
        drop(lives);
    });
    let took = begin.elapsed();
    if let Some(python) = python {
        // Tasks that are still open must not count for the next round.
        python.settle(shared.submitted.get() - shared.ended.get())?;
    }
    let failed = shared.failed.borrow_mut().take();
    match failed {
        Some(cause) => Err(broken(&cause)),
        None => Ok(Lives { ended: shared.ended.get(), took }),
    }
}

fn broken(cause: &str) -> Failure {
    Failure::new(format!("a call of the benchmark failed: {cause}"), "the logs of the servers")
}

type Sink = ClientDuplexSender<SessionBatch>;
type Answers = ClientDuplexReceiver<SessionAnswers>;

fn session(stub: &Stub, time: Duration) -> Result<(Sink, Answers)> {
    let option = CallOption::default().timeout(time + CALL_TIMEOUT);
    stub.duplex_streaming(&SESSION.method, option).map_err(|error| broken(&error.to_string()))
}

/// A simulated worker.
#[derive(Clone)]
struct Worker {
    node_id: String,
    boot_nonce: u64,
    incarnation: u64,
}

/// Registers a worker with room for all open tasks.
fn register(stub: &Stub, at: usize) -> Result<Worker> {
    let node_id = format!("bench-{at}");
    let boot_nonce = u64::from(std::process::id()) << 16 | at as u64 | 1 << 40;
    let mut request = HeartbeatRequest::new();
    request.set_node_id(node_id.clone());
    request.set_boot_nonce(boot_nonce);
    request.mut_node().set_node_id(node_id.clone());
    request.mut_node().mut_capacity().set_slots(4_096);
    let option = CallOption::default().timeout(CALL_TIMEOUT);
    let answer = raftgrid_rpc::answer::ask_now(stub, &HEARTBEAT.method, &request, option);
    let answer = answer.map_err(|error| broken(&error.to_string()))?;
    Ok(Worker { node_id, boot_nonce, incarnation: answer.get_incarnation() })
}

/// Sends heartbeats of the workers until the sender of `over` is dropped. They renew no leases,
/// because the tasks are too short to need it.
fn send_heartbeats(stub: &Stub, workers: &[Worker], over: &Receiver<()>) {
    while over.recv_timeout(HEARTBEAT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        for worker in workers {
            let mut request = HeartbeatRequest::new();
            request.set_node_id(worker.node_id.clone());
            request.set_boot_nonce(worker.boot_nonce);
            request.set_incarnation(worker.incarnation);
            let option = CallOption::default().timeout(CALL_TIMEOUT);
            // Ignore a lost heartbeat: the next one replaces it. A worker that counts as dead gets
            // no tasks, which the result shows.
            let _ = raftgrid_rpc::answer::ask_now(stub, &HEARTBEAT.method, &request, option);
        }
    }
}

fn call(call: SessionCall_oneof_call) -> SessionCall {
    SessionCall { call: Some(call), ..SessionCall::default() }
}

async fn submit(shared: Rc<Shared>, mut sink: Sink, mut ticks: UnboundedReceiver<()>) {
    let batch = shared.load.batch;
    while shared.is_running() {
        // Submissions that are not answered yet count as open, so the load never exceeds its bound.
        while shared.submitted.get() + batch <= shared.ended.get() + shared.load.open {
            shared.submitted.set(shared.submitted.get() + batch);
            let calls = (0..batch).map(|_| {
                let mut request = SubmitTaskRequest::new();
                request.set_task_type("noop".to_owned());
                request.set_request_id(raftgrid_client::request_id());
                call(SessionCall_oneof_call::submit(request))
            });
            let message = SessionBatch { calls: calls.collect(), ..SessionBatch::default() };
            if let Err(error) = sink.send((message, WriteFlags::default())).await {
                return shared.fail(error);
            }
        }
        ticks.next().await;
    }
    // If the session has ended, the reader of its answers has the error.
    let _ = sink.close().await;
}

/// Reads the answers of the submissions until the session ends.
async fn listen(shared: Rc<Shared>, mut answers: Answers) {
    while let Some(answered) = answers.next().await {
        match answered {
            Ok(answered) => refused(&shared, &answered),
            Err(error) => return shared.fail(error),
        }
    }
}

/// Fails the run at the first call that was refused.
fn refused(shared: &Shared, answers: &SessionAnswers) {
    if let Some(answer) = answers.get_answers().iter().find(|answer| answer.get_status() != 0) {
        shared.fail(answer.get_message());
    }
}

/// Counts the lives that other processes report, until the run ends.
async fn count(shared: Rc<Shared>, ended: &mut UnboundedReceiver<u64>) {
    while shared.is_running() {
        match ended.next().await {
            Some(more) => shared.ended.set(shared.ended.get() + more),
            None => return shared.fail("the Python workers ended"),
        }
        let _ = shared.progress.unbounded_send(());
    }
    // Wakes the submitter, which may still wait.
    let _ = shared.progress.unbounded_send(());
}

async fn work(shared: Rc<Shared>, node: Worker, sink: Sink, answers: Answers) {
    run_tasks(&shared, &node, sink, answers).await;
    // The submitter may have gone.
    let _ = shared.progress.unbounded_send(());
}

async fn run_tasks(shared: &Shared, node: &Worker, mut sink: Sink, mut answers: Answers) {
    if let Err(error) = sink.send((poll(shared, node), WriteFlags::default())).await {
        return shared.fail(error);
    }
    while shared.is_running() {
        let answered = match answers.next().await {
            Some(Ok(answered)) => answered,
            Some(Err(error)) => return shared.fail(error),
            None => return shared.fail("the session ended"),
        };
        refused(shared, &answered);
        let first = answered.get_answers().first();
        if first.is_none_or(|answer| !answer.has_poll()) {
            shared.ended.set(shared.ended.get() + answered.answers.len() as u64);
            let _ = shared.progress.unbounded_send(());
            continue;
        }
        let reports: Vec<SessionCall> = answered.answers.into_iter().flat_map(reports).collect();
        let mut messages = Vec::new();
        if !reports.is_empty() {
            messages.push(SessionBatch { calls: reports.into(), ..SessionBatch::default() });
        }
        messages.push(poll(shared, node));
        for message in messages {
            if let Err(error) = sink.send((message, WriteFlags::default())).await {
                return shared.fail(error);
            }
        }
    }
    let _ = sink.close().await;
}

fn poll(shared: &Shared, worker: &Worker) -> SessionBatch {
    let mut request = PollTaskRequest::new();
    request.set_node_id(worker.node_id.clone());
    request.set_incarnation(worker.incarnation);
    request.set_wait_ms(200);
    request.set_max_tasks(shared.load.batch as u32);
    SessionBatch {
        calls: vec![call(SessionCall_oneof_call::poll(request))].into(),
        ..SessionBatch::default()
    }
}

fn reports(mut answer: SessionAnswer) -> Vec<SessionCall> {
    let tasks = answer.mut_poll().take_tasks().into_iter().map(|mut task| {
        let mut request = ReportTaskResultRequest::new();
        request.set_lease_epoch(task.get_lease_epoch());
        request.set_task_id(task.take_task_id());
        request.set_final_status(TaskStatus::COMPLETED);
        call(SessionCall_oneof_call::report(request))
    });
    tasks.collect()
}
