//! `raftgrid-bench scale`: what many tasks and many idle workers cost.
//!
//! Tasks are submitted in batches over a session, then pages of them are listed. Each simulated
//! worker has a connection of its own, sends a heartbeat when the leader asks for the next one, and
//! waits in a long poll, as `workerd` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use futures::channel::mpsc::unbounded;
use futures::executor::block_on;
use futures::future::try_join;
use futures::{FutureExt, SinkExt, StreamExt};
use raftgrid_local_cluster::limits::PROBE_PAUSE;
use raftgrid_proto::limits::HEARTBEATS_PER_POLL;
use raftgrid_proto::v1::*;
use raftgrid_rpc::answer::ask_now;
use raftgrid_rpc::channel::quiet_api_channel;
use raftgrid_rpc::grpcio::{
    CallOption, Client as Stub, ClientUnaryReceiver, Environment, WriteFlags,
};
use raftgrid_rpc::methods::{HEARTBEAT, LIST_TASKS, POLL_TASK, SESSION};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::Interrupt;
use serde_json::json;

use crate::cli::ScaleArgs;
use crate::limits::{CALL_TIMEOUT, HEARTBEAT_THREADS, IDLE_TIME, SUBMIT_TIMEOUT};
use crate::requests::Requests;
use crate::setup::Context;
use crate::side::Side;

/// Submissions in one batch.
const BATCH: u64 = 1_024;
/// Batches that are not answered yet.
const BATCHES: u64 = 8;

/// Measures idle workers on an empty cluster, then waiting tasks on another one without workers.
pub(crate) fn run(context: &Context, args: &ScaleArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let folder = context.folder()?;
    let env = raftgrid_rpc::environment("bench");
    let mut rows: Vec<Vec<String>> = Vec::new();
    let mut json = json!({});
    let mut add = |what: String, value: String, key: &str, figure: f64| {
        rows.push(vec![what, value]);
        json[key] = json!(figure);
    };
    if args.workers > 0 {
        let side = Side::raftgrid(&folder.path().join("workers"), false, &interrupt)?;
        let before = side.memory_bytes();
        let percent_of_a_core = |time: Duration| {
            let cpu = side.cpu_seconds();
            thread::sleep(time);
            (side.cpu_seconds() - cpu) / time.as_secs_f64() * 100.0
        };
        let empty = percent_of_a_core(IDLE_TIME / 4);
        let mut figures = (0, 0.0);
        let idle = idle_workers(&env, &side.leader, args.workers, || {
            // By then all workers know the interval of the whole fleet.
            thread::sleep(IDLE_TIME);
            let share = percent_of_a_core(IDLE_TIME);
            figures = (side.memory_bytes(), share);
            Ok(())
        })?;
        let each = figures.0.saturating_sub(before) as f64 / args.workers as f64 / 1_024.0;
        let share = figures.1 - empty;
        let workers = args.workers;
        add(
            format!("{workers} idle workers: memory each, all replicas"),
            format!("{each:.1} KiB"),
            "worker_kib",
            each,
        );
        add(
            "no workers: CPU of all replicas".to_owned(),
            format!("{empty:.1} % of a core"),
            "empty_cpu",
            empty,
        );
        add(
            format!("{workers} idle workers: CPU above that"),
            format!("{share:.1} % of a core"),
            "idle_cpu",
            share,
        );
        add(
            "heartbeats in two minutes".to_owned(),
            idle.heartbeats.to_string(),
            "beats",
            idle.heartbeats as f64,
        );
    }
    if args.tasks > 0 {
        let side = Side::raftgrid(&folder.path().join("tasks"), false, &interrupt)?;
        let stub = Stub::new(raftgrid_rpc::channel(&env, &side.leader));
        let before = side.memory_bytes();
        let took = submit(&stub, args.tasks, || Requests::new(args.bytes).task_data())?;
        let rate = args.tasks as f64 / took.as_secs_f64();
        let tasks = args.tasks;
        add(
            format!("{tasks} tasks of {} B submitted over a session", args.bytes),
            format!("{rate:.0}/s"),
            "submit",
            rate,
        );
        let each = side.memory_bytes().saturating_sub(before) as f64 / 3.0 / tasks as f64;
        add(
            "memory for a waiting task, a replica".to_owned(),
            format!("{each:.0} B"),
            "task_bytes",
            each,
        );
        for (name, consistency) in
            [("linearizable", Consistency::LINEARIZABLE), ("local", Consistency::LOCAL)]
        {
            let times = list(&stub, args.pages, consistency)?;
            let at = |share: f64| times[((times.len().max(1) - 1) as f64 * share).round() as usize];
            let p50 = at(0.5);
            let p99 = at(0.99);
            let shown = format!("{p50:.2} ms, p99 {p99:.2} ms");
            add(
                format!("a page of 1,000 of them, {name}, p50"),
                shown,
                &format!("page_{name}_p99_ms"),
                p99,
            );
        }
    }
    context.output.show(&["measured", "figure"], rows, &json);
    Ok(())
}

fn broken(cause: impl ToString) -> Failure {
    Failure::new(
        format!("a call of the benchmark failed: {}", cause.to_string()),
        "the logs of the servers",
    )
}

fn option() -> CallOption {
    CallOption::default().timeout(CALL_TIMEOUT)
}

/// Submits `count` tasks. Returns how long that took.
fn submit(stub: &Stub, count: u64, data: impl Fn() -> Vec<u8>) -> Result<Duration> {
    let begin = Instant::now();
    let option = CallOption::default().timeout(SUBMIT_TIMEOUT);
    let (mut sink, mut answers) = stub.duplex_streaming(&SESSION.method, option).map_err(broken)?;
    // Read answers while sending. Otherwise the server stops reading, too.
    let (answers_read, mut answered) = unbounded();
    let send = async {
        let mut sent = 0;
        let mut done = 0;
        while sent < count {
            while sent >= done + BATCH * BATCHES {
                match answered.next().await {
                    Some(more) => done += more,
                    None => return Ok(()),
                }
            }
            let calls = (0..BATCH.min(count - sent)).map(|_| {
                let mut request = SubmitTaskRequest::new();
                request.set_task_type("bench".to_owned());
                request.set_task_data(data());
                request.set_request_id(raftgrid_client::request_id());
                SessionCall {
                    call: Some(SessionCall_oneof_call::submit(request)),
                    ..SessionCall::default()
                }
            });
            let batch = SessionBatch { calls: calls.collect(), ..SessionBatch::default() };
            sent += batch.calls.len() as u64;
            sink.send((batch, WriteFlags::default())).await.map_err(broken)?;
        }
        sink.close().await.map_err(broken)
    };
    let receive = async move {
        let mut done = 0;
        while let Some(batch) = answers.next().await {
            let batch = batch.map_err(broken)?;
            if let Some(refused) =
                batch.get_answers().iter().find(|answer| answer.get_status() != 0)
            {
                return Err(broken(refused.get_message()));
            }
            done += batch.answers.len() as u64;
            // If the receiver is gone, everything has been sent.
            let _ = answers_read.unbounded_send(batch.answers.len() as u64);
        }
        if done < count {
            return Err(broken("the session ended"));
        }
        Ok(())
    };
    block_on(try_join(send, receive))?;
    Ok(begin.elapsed())
}

/// Lists `pages` pages of 1,000 waiting tasks. Returns the milliseconds of each, ascending.
fn list(stub: &Stub, pages: usize, consistency: Consistency) -> Result<Vec<f64>> {
    let mut request = ListTasksRequest::new();
    request.set_status_filter(TaskStatus::PENDING);
    request.set_limit(1_000);
    request.set_consistency(consistency);
    let mut times = Vec::with_capacity(pages);
    while times.len() < pages {
        let begin = Instant::now();
        let mut page = ask_now(stub, &LIST_TASKS.method, &request, option()).map_err(broken)?;
        times.push(begin.elapsed().as_secs_f64() * 1_000.0);
        // After the last page it starts again with the first.
        request.set_page_token(page.take_next_page_token());
    }
    times.sort_by(f64::total_cmp);
    Ok(times)
}

/// One simulated worker on a connection of its own.
struct Worker {
    stub: Stub,
    node_id: String,
    boot_nonce: u64,
    incarnation: u64,
    interval: Duration,
    /// When the last heartbeat was sent.
    sent: Instant,
    /// The heartbeat that is not answered yet.
    heartbeat: Option<ClientUnaryReceiver<HeartbeatResponse>>,
    /// The long poll, and when it ends by itself.
    poll: Option<(ClientUnaryReceiver<PollTaskResponse>, Instant)>,
}

impl Worker {
    /// Sends the first heartbeat and waits for the answer.
    fn register(&mut self) -> Result<()> {
        self.send_heartbeat()?;
        let Some(heartbeat) = self.heartbeat.take() else { return Ok(()) };
        self.take(&block_on(heartbeat).map_err(broken)?);
        Ok(())
    }

    /// Sends a heartbeat if one is due. Returns whether an answer has come.
    fn heartbeat_if_due(&mut self) -> Result<bool> {
        let Some(heartbeat) = self.heartbeat.as_mut() else {
            if self.sent.elapsed() >= self.interval {
                self.send_heartbeat()?;
            }
            return Ok(false);
        };
        let Some(answer) = heartbeat.now_or_never() else { return Ok(false) };
        self.heartbeat = None;
        self.take(&answer.map_err(broken)?);
        Ok(true)
    }

    fn take(&mut self, answer: &HeartbeatResponse) {
        self.incarnation = answer.get_incarnation();
        self.interval = Duration::from_millis(u64::from(answer.get_next_heartbeat_ms()));
    }

    fn send_heartbeat(&mut self) -> Result<()> {
        let mut request = HeartbeatRequest::new();
        request.set_node_id(self.node_id.clone());
        request.set_boot_nonce(self.boot_nonce);
        request.set_incarnation(self.incarnation);
        if self.incarnation == 0 {
            request.mut_node().set_node_id(self.node_id.clone());
            request.mut_node().mut_capacity().set_slots(4);
        }
        self.sent = Instant::now();
        self.heartbeat = Some(
            self.stub.unary_call_async(&HEARTBEAT.method, &request, option()).map_err(broken)?,
        );
        Ok(())
    }

    fn poll(&mut self) -> Result<()> {
        if self.poll.as_ref().is_some_and(|(_, over)| Instant::now() < *over) {
            return Ok(());
        }
        let mut request = PollTaskRequest::new();
        request.set_node_id(self.node_id.clone());
        request.set_incarnation(self.incarnation);
        let wait = self.interval * HEARTBEATS_PER_POLL as u32;
        request.set_wait_ms(wait.as_millis() as u32);
        let option = CallOption::default().timeout(wait + CALL_TIMEOUT);
        let receiver =
            self.stub.unary_call_async(&POLL_TASK.method, &request, option).map_err(broken)?;
        self.poll = Some((receiver, Instant::now() + wait));
        Ok(())
    }
}

struct Idle {
    /// Heartbeats during the measurement.
    heartbeats: u64,
}

/// Connects `count` workers and runs `measure` while they are idle.
fn idle_workers(
    env: &Arc<Environment>,
    address: &str,
    count: usize,
    measure: impl FnOnce() -> Result<()>,
) -> Result<Idle> {
    let over = AtomicBool::new(false);
    let ready = AtomicU64::new(0);
    let heartbeats = AtomicU64::new(0);
    let share = count.div_ceil(HEARTBEAT_THREADS);
    thread::scope(|scope| {
        let threads: Vec<_> = (0..HEARTBEAT_THREADS)
            .map(|at| {
                let over = &over;
                let ready = &ready;
                let heartbeats = &heartbeats;
                let range = (at * share).min(count)..((at + 1) * share).min(count);
                scope.spawn(move || {
                    let done = be_idle(env, address, range, over, ready, heartbeats);
                    if done.is_err() {
                        over.store(true, Ordering::SeqCst);
                    }
                    done
                })
            })
            .collect();
        while ready.load(Ordering::SeqCst) < count as u64 && !over.load(Ordering::SeqCst) {
            thread::sleep(PROBE_PAUSE);
        }
        let before = heartbeats.load(Ordering::SeqCst);
        let measured = measure();
        let idle = Idle { heartbeats: heartbeats.load(Ordering::SeqCst) - before };
        over.store(true, Ordering::SeqCst);
        for thread in threads {
            thread.join().map_err(|_| broken("a thread of the benchmark panicked"))??;
        }
        measured.map(|()| idle)
    })
}

fn be_idle(
    env: &Arc<Environment>,
    address: &str,
    range: std::ops::Range<usize>,
    over: &AtomicBool,
    ready: &AtomicU64,
    heartbeats: &AtomicU64,
) -> Result<()> {
    let mut workers = Vec::with_capacity(range.len());
    for at in range {
        let mut worker = Worker {
            stub: Stub::new(quiet_api_channel(env, address, None)),
            node_id: format!("idle-{at}"),
            boot_nonce: at as u64 + 1,
            incarnation: 0,
            interval: Duration::ZERO,
            sent: Instant::now(),
            heartbeat: None,
            poll: None,
        };
        worker.register()?;
        worker.poll()?;
        workers.push(worker);
        ready.fetch_add(1, Ordering::SeqCst);
        // Keeps the registered workers alive while the others register.
        if at % 64 == 0 {
            send_due_heartbeats(&mut workers, heartbeats)?;
        }
    }
    while !over.load(Ordering::SeqCst) {
        send_due_heartbeats(&mut workers, heartbeats)?;
        thread::sleep(PROBE_PAUSE);
    }
    Ok(())
}

fn send_due_heartbeats(workers: &mut [Worker], heartbeats: &AtomicU64) -> Result<()> {
    for worker in workers.iter_mut() {
        if worker.heartbeat_if_due()? {
            heartbeats.fetch_add(1, Ordering::SeqCst);
        }
        worker.poll()?;
    }
    Ok(())
}
