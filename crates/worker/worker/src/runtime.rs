//! Runs the executor and carries out its decisions.
//!
//! One thread steps the executor. Heartbeats, polls and other calls have threads of their own, so
//! that none delays another.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, bounded, select, unbounded};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_os::clock::{boottime_ms, unix_ms};
use raftgrid_proto::limits::{LEASE_TTL_DEFAULT_MS, MEASUREMENTS_MAX};
use raftgrid_proto::v1::*;
use slog::{Logger, debug, error, info, o, warn};

use crate::config::WorkerConfig;
use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::executor::{Answer, Executor, Input, LeaseId, Output, Report, Settings};
use crate::host::{Host, HostError, ProcessHost, WorkerDir};
use crate::limits::{CALL_THREADS, CALL_TIMEOUT_MS, EVENTS_MAX};
use crate::machine::gpu_health::GpuHealth;
use crate::machine::health::Checks;
use crate::machine::node::{Usage, describe};
use crate::monitor::Monitor;
use crate::random::random_u64;
use crate::table::{TaskContext, TaskTable};
use crate::witness::Witness;

/// How a worker ended.
#[derive(Debug)]
pub enum WorkerEnd {
    /// It drained as requested.
    Drained,
    /// It can't continue. One line with the cause and the next step.
    Failed(String),
}

/// A running worker. Dropping it drains it and waits for its end.
pub struct Worker {
    inputs: Sender<Input>,
    thread: Option<JoinHandle<WorkerEnd>>,
    monitor: Arc<Monitor>,
}

/// A heartbeat to send.
struct HeartbeatCall {
    number: u64,
    request: HeartbeatRequest,
    timeout: Duration,
}

/// A start or report call to make.
enum CallOrder {
    Start(LeaseId),
    Report(LeaseId, Box<(Report, Option<Measurement>)>),
}

/// Queues of the threads that make calls.
struct CallQueues {
    heartbeats: Sender<HeartbeatCall>,
    polls: Sender<PollTaskRequest>,
    calls: Sender<CallOrder>,
}

impl Worker {
    /// Registers the worker and starts to accept tasks. Tasks get `task_api_address` as
    /// RAFTGRID_TASK_API.
    pub fn start(
        mut config: WorkerConfig,
        mut dir: WorkerDir,
        task_api_address: String,
        control_plane: Arc<dyn ControlPlane>,
        table: Arc<TaskTable>,
        logger: &Logger,
    ) -> Result<Self, HostError> {
        config
            .make_paths_absolute()
            .map_err(|cause| HostError::Io { dir: config.dir.clone(), cause })?;
        let logger = logger.new(o!("node_id" => config.node_id.clone()));
        let (exits_in, exits) = unbounded();
        dir.choose_sandbox(&mut config, &logger);
        let generation = dir.generation();
        let host = ProcessHost::new(
            config.clone(),
            dir,
            task_api_address,
            control_plane.clone(),
            table.clone(),
            exits_in,
            &logger,
        )?;
        Self::start_with_host(
            config,
            generation,
            control_plane,
            table,
            Box::new(host),
            exits,
            &logger,
        )
    }

    /// Like `start`, with a given host that sends process exits to `exits`.
    fn start_with_host(
        config: WorkerConfig,
        generation: u64,
        control_plane: Arc<dyn ControlPlane>,
        table: Arc<TaskTable>,
        host: Box<dyn Host>,
        exits: Receiver<Input>,
        logger: &Logger,
    ) -> Result<Self, HostError> {
        let failed = |cause| HostError::Io { dir: config.dir.clone(), cause };
        let (inputs_in, inputs) = bounded(EVENTS_MAX);
        let stale = inputs_in.clone();
        table.on_stale(Box::new(move |lease| {
            // If the queue is full, the executor is far behind. The next heartbeat response has the
            // same information.
            let _ = stale.try_send(Input::Stale { lease });
        }));
        let checks = Checks::start(&config, table.clone()).map_err(failed)?;
        let queues =
            start_call_threads(&control_plane, &inputs_in, &checks, logger).map_err(failed)?;
        let logger = logger.clone();
        let usage = Usage::default();
        let boot_nonce = random_u64().max(1);
        let monitor = Arc::new(Monitor::new(config.slots_or_cores() as f64, boottime_ms()));
        let mut main = MainLoop {
            config: config.clone(),
            boot_nonce,
            generation,
            control_plane,
            table,
            host,
            queues,
            logger,
            usage,
            checks,
            witness: Witness::new(config.address.clone()),
            monitor: monitor.clone(),
        };
        main.usage.now();
        let thread = std::thread::Builder::new()
            .name("worker".to_owned())
            .spawn(move || main.run(&inputs, &exits))
            .map_err(failed)?;
        Ok(Self { inputs: inputs_in, thread: Some(thread), monitor })
    }

    pub fn monitor(&self) -> Arc<Monitor> {
        self.monitor.clone()
    }

    /// Asks the worker to finish: it accepts no new tasks and returns the running ones. Doesn't
    /// wait.
    pub fn drain(&self) {
        // Fails if the worker has ended.
        let _ = self.inputs.send(Input::Drain);
    }

    /// Like `drain`, but lets running tasks continue for up to `wait`. A later `drain` ends the
    /// wait. Doesn't wait itself.
    pub fn leave(&self, wait: Duration) {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        // Fails if the worker has ended.
        let _ = self.inputs.send(Input::Leave { wait_ms });
    }

    pub fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits for the worker to end.
    pub fn join(mut self) -> WorkerEnd {
        match self.thread.take().map(JoinHandle::join) {
            Some(Ok(end)) => end,
            Some(Err(_)) => {
                WorkerEnd::Failed("a thread of the worker panicked; see its log".to_owned())
            }
            None => WorkerEnd::Drained,
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.drain();
        if let Some(thread) = self.thread.take() {
            // The panic hook has logged a panic.
            let _ = thread.join();
        }
    }
}

struct MainLoop {
    config: WorkerConfig,
    boot_nonce: u64,
    generation: u64,
    control_plane: Arc<dyn ControlPlane>,
    table: Arc<TaskTable>,
    host: Box<dyn Host>,
    queues: CallQueues,
    logger: Logger,
    usage: Usage,
    checks: Arc<Checks>,
    witness: Witness,
    monitor: Arc<Monitor>,
}

impl MainLoop {
    fn run(&mut self, inputs: &Receiver<Input>, exits: &Receiver<Input>) -> WorkerEnd {
        let settings = Settings {
            slots: self.config.slots_or_cores(),
            stop_grace_ms: self.config.stop_grace_ms,
            lease_ttl_ms: LEASE_TTL_DEFAULT_MS,
            idle_exit_ms: self.config.idle_exit_ms,
        };
        info!(
            self.logger,
            "starting worker";
            "slots" => settings.slots,
            "dir" => %self.config.dir.display()
        );
        let mut executor = Executor::new(settings);
        let mut has_notice = self.config.notices.is_due();
        let mut input = Input::Notice { is_due: has_notice };
        let mut postponed = None;
        let mut is_drained = false;
        loop {
            // Read the clock before the step, so that a heartbeat never counts as sent later than
            // it was.
            let now = boottime_ms();
            let mut wake_at = None;
            if matches!(input, Input::Drain | Input::Leave { .. }) {
                self.checks.leave();
            }
            if let Input::HeartbeatAnswered { answer, .. } = &input {
                self.watch_others(answer);
            }
            self.monitor.on_input(now, &input);
            for output in executor.step(now, input) {
                match output {
                    Output::WakeAt(at) => wake_at = Some(at),
                    Output::Finished { error, incarnation } => {
                        return self.finish(error, incarnation);
                    }
                    other => self.carry_out(other, executor.held_count()),
                }
            }
            self.monitor.set_tasks(executor.held_count());
            let wait = wake_at.map_or(1_000, |at| at.saturating_sub(boottime_ms()).min(1_000));
            input = postponed
                .take()
                .unwrap_or_else(|| self.receive(inputs, exits, Duration::from_millis(wait)));
            if !is_drained && self.config.is_signalled.load(Ordering::SeqCst) {
                is_drained = true;
                postponed = Some(std::mem::replace(&mut input, Input::Drain));
            } else if has_notice != self.config.notices.is_due() {
                has_notice = !has_notice;
                let notice = Input::Notice { is_due: has_notice };
                postponed = Some(std::mem::replace(&mut input, notice));
            }
        }
    }

    fn watch_others(&mut self, answer: &HeartbeatResponse) {
        self.host.stand_by(answer.standby_for.as_ref().map(LeaseId::from_message));
        self.table.transfers.set_silent_replicas(answer.get_silent_replicas());
        if let Err(error) = self.witness.watch(answer.get_neighbors()) {
            // The lease still ends the attempt of a lost machine.
            debug!(self.logger, "failed to open a port for probes"; "error" => %error);
        }
    }

    fn receive(
        &self,
        inputs: &Receiver<Input>,
        exits: &Receiver<Input>,
        timeout: Duration,
    ) -> Input {
        select! {
            recv(inputs) -> input => input.unwrap_or(Input::Tick),
            recv(exits) -> exited => match exited {
                Ok(Input::Exited { lease, exit }) => {
                    info!(self.logger, "task ended"; "task_id" => &lease.task_id,
                        "epoch" => lease.epoch, "exit_code" => exit.code, "reason" => &exit.reason);
                    Input::Exited { lease, exit }
                }
                other => other.unwrap_or(Input::Drain),
            },
            default(timeout) => Input::Tick,
        }
    }

    fn carry_out(&mut self, output: Output, held_count: usize) {
        match output {
            Output::Heartbeat { number, held, returning, incarnation, describe, timeout_ms } => {
                let mut request = self.heartbeat_request(&held, incarnation, describe, held_count);
                request.returning = returning.iter().map(LeaseId::message).collect();
                let order =
                    HeartbeatCall { number, request, timeout: Duration::from_millis(timeout_ms) };
                self.queues
                    .heartbeats
                    .send(order)
                    .expect("the heartbeat thread lives as long as this one");
            }
            Output::Poll { max_tasks, incarnation, wait_ms } => {
                let mut request = PollTaskRequest::new();
                request.set_node_id(self.config.node_id.clone());
                request.set_wait_ms(u32::try_from(wait_ms).unwrap_or(u32::MAX));
                request.set_max_tasks(max_tasks);
                request.set_incarnation(incarnation);
                self.queues.polls.send(request).expect("the poll thread lives as long as this one");
            }
            Output::ConfirmStart { lease } => self.order(CallOrder::Start(lease)),
            Output::Report { lease, report } => {
                let measurement = self.table.find(&lease).and_then(|attempt| attempt.meter.read());
                self.order(CallOrder::Report(lease, Box::new((report, measurement))));
            }
            Output::Launch { lease, task } => {
                info!(self.logger, "starting task"; "task_id" => &lease.task_id,
                    "epoch" => lease.epoch, "type" => task.get_task_type(),
                    "attempt" => task.get_attempt());
                self.monitor.on_launch();
                self.host.launch(&lease, *task);
            }
            Output::Stop { lease, signal, why } => self.host.stop(&lease, signal, &why),
            Output::Freeze { lease, is_frozen } => self.host.freeze(&lease, is_frozen),
            Output::Forget { lease } => self.host.forget(&lease),
            Output::Finished { .. } | Output::WakeAt(_) => {}
        }
    }

    fn order(&self, order: CallOrder) {
        self.queues.calls.send(order).expect("the call threads live as long as this one");
    }

    fn heartbeat_request(
        &mut self,
        held: &[LeaseId],
        incarnation: u64,
        with_description: bool,
        held_count: usize,
    ) -> HeartbeatRequest {
        let (cpu_usage, memory_usage) = self.usage.now();
        let mut request = HeartbeatRequest::new();
        request.set_node_id(self.config.node_id.clone());
        request.set_cpu_usage(cpu_usage);
        request.set_memory_usage(memory_usage);
        request.set_active_tasks(i32::try_from(held_count).unwrap_or(i32::MAX));
        request.set_boot_nonce(self.boot_nonce);
        request.set_generation(self.generation);
        request.set_incarnation(incarnation);
        request.set_held(held.iter().map(LeaseId::message).collect());
        let measurement = |attempt: Arc<TaskContext>| {
            Some(Measurement {
                task_id: attempt.task_id.clone(),
                epoch: attempt.epoch,
                ..attempt.meter.read()?
            })
        };
        request.measurements =
            self.table.all().into_iter().filter_map(measurement).take(MEASUREMENTS_MAX).collect();
        let activity = |attempt: Arc<TaskContext>| attempt.progress.activity.lock().clone();
        request.activities = self.table.all().into_iter().filter_map(activity).collect();
        let (probe_port, silent_nodes) = self.witness.report();
        request.probe_port = probe_port.into();
        request.silent_nodes = silent_nodes.into();
        request.set_problem(self.checks.problem(&self.logger));
        self.monitor.set_problem(request.get_problem());
        // The leader doesn't confirm that it has the new GPUs, so each heartbeat repeats them.
        let GpuHealth { gpus, problems, .. } = self.table.gpus.health.lock().clone();
        request.gpu_problems = problems.into();
        if with_description || gpus.len() > self.config.gpus.len() {
            request.set_node(describe(&self.config, &gpus));
        }
        request
    }

    fn finish(&mut self, failure: Option<String>, incarnation: u64) -> WorkerEnd {
        if let Some(reason) = failure {
            error!(self.logger, "worker failed"; "reason" => &reason);
            return WorkerEnd::Failed(format!("node {}: {reason}", self.config.node_id));
        }
        let request = DeregisterRequest {
            node_id: self.config.node_id.clone(),
            incarnation,
            ..Default::default()
        };
        if incarnation != 0
            && let Err(error) =
                self.control_plane.deregister(&request, Duration::from_millis(CALL_TIMEOUT_MS))
        {
            warn!(self.logger, "deregistration failed"; "error" => %error);
        }
        info!(self.logger, "worker drained");
        WorkerEnd::Drained
    }
}

/// Starts the threads that make calls. They end when the main thread drops the queues.
fn start_call_threads(
    control_plane: &Arc<dyn ControlPlane>,
    inputs: &Sender<Input>,
    checks: &Arc<Checks>,
    logger: &Logger,
) -> std::io::Result<CallQueues> {
    let (heartbeats, heartbeat_orders) = unbounded::<HeartbeatCall>();
    let (polls, poll_orders) = unbounded::<PollTaskRequest>();
    let (calls, call_orders) = unbounded::<CallOrder>();
    let spawn = |name: &str, body: Box<dyn FnOnce() + Send>| {
        std::thread::Builder::new().name(name.to_owned()).spawn(body).map(|_| ())
    };
    let thread_client = control_plane.clone();
    let answers = inputs.clone();
    let thread_logger = logger.clone();
    let checks = checks.clone();
    spawn(
        "heartbeats",
        Box::new(move || {
            send_heartbeats(
                &heartbeat_orders,
                thread_client.as_ref(),
                &answers,
                &checks,
                &thread_logger,
            )
        }),
    )?;
    let thread_client = control_plane.clone();
    let answers = inputs.clone();
    let thread_logger = logger.clone();
    spawn(
        "polls",
        Box::new(move || {
            for request in poll_orders {
                let tasks = match thread_client.poll(&request) {
                    Ok(mut response) => Some(response.take_tasks().into_vec()),
                    Err(error) => {
                        debug!(thread_logger, "poll failed"; "error" => %error);
                        None
                    }
                };
                if answers.send(Input::Polled { tasks }).is_err() {
                    return;
                }
            }
        }),
    )?;
    for number in 0..CALL_THREADS {
        let thread_client = control_plane.clone();
        let answers = inputs.clone();
        let orders = call_orders.clone();
        let thread_logger = logger.clone();
        spawn(
            &format!("calls-{number}"),
            Box::new(move || {
                for order in orders {
                    if answers.send(call(order, thread_client.as_ref(), &thread_logger)).is_err() {
                        return;
                    }
                }
            }),
        )?;
    }
    Ok(CallQueues { heartbeats, polls, calls })
}

fn send_heartbeats(
    orders: &Receiver<HeartbeatCall>,
    control_plane: &dyn ControlPlane,
    answers: &Sender<Input>,
    checks: &Checks,
    logger: &Logger,
) {
    // `None` before the first answer.
    let mut connected = None;
    for HeartbeatCall { number, request, timeout } in orders {
        let sent_unix_ms = unix_ms();
        let input = match control_plane.heartbeat(&request, timeout) {
            Ok(answer) => {
                if connected != Some(true) {
                    info!(logger, "connected to the control plane";
                        "incarnation" => answer.get_incarnation(),
                        "leader" => answer.get_leader_address());
                }
                connected = Some(true);
                checks.on_leader_time(sent_unix_ms, unix_ms(), answer.get_leader_time_ms());
                Input::HeartbeatAnswered { number, answer: Box::new(answer) }
            }
            Err(error) => {
                if connected == Some(true) {
                    warn!(logger, "lost connection to the control plane"; "error" => %error);
                } else if connected.is_none() && error.retryable() {
                    info!(logger, "waiting for the control plane"; "error" => %error);
                }
                connected = Some(false);
                let refused = match error {
                    ControlPlaneError::Precondition(reason)
                    | ControlPlaneError::StaleLease(reason)
                    | ControlPlaneError::Denied(reason) => Some(reason),
                    ControlPlaneError::Unavailable(_)
                    | ControlPlaneError::Full(_)
                    | ControlPlaneError::NotFound(_)
                    | ControlPlaneError::Invalid(_)
                    | ControlPlaneError::Unimplemented(_)
                    | ControlPlaneError::Internal(_) => None,
                };
                Input::HeartbeatFailed { number, refused }
            }
        };
        if answers.send(input).is_err() {
            return;
        }
    }
}

/// Makes one attempt of a start or report call.
fn call(order: CallOrder, control_plane: &dyn ControlPlane, logger: &Logger) -> Input {
    let timeout = Duration::from_millis(CALL_TIMEOUT_MS);
    match order {
        CallOrder::Start(lease) => {
            let request = StartTaskRequest {
                task_id: lease.task_id.clone(),
                lease_epoch: lease.epoch,
                ..Default::default()
            };
            let answer = control_plane.start_task(&request, timeout).map(|_| ());
            Input::StartAnswered { answer: to_answer(answer, &lease, "start", logger), lease }
        }
        CallOrder::Report(lease, order) => {
            let (report, measurement) = *order;
            let mut request = ReportTaskResultRequest::new();
            request.measurement = measurement.into();
            request.set_task_id(lease.task_id.clone());
            request.set_lease_epoch(lease.epoch);
            request.set_final_status(report.status);
            request.set_exit_code(report.exit_code);
            request.set_reason(report.reason);
            request.set_own_error(report.own_error);
            request.set_result_data(report.result_data);
            request.set_infrastructure(report.node_failed);
            request.set_log_artifact(report.log_artifact);
            request.set_kept_folder(report.kept_folder);
            request.set_output_artifacts(report.output_artifacts.into());
            reach(Point::ResultBeforeReport);
            let answer = control_plane.report(&request, timeout).map(|_| ());
            if answer.is_ok() {
                reach(Point::ResultReported);
            }
            Input::ReportAnswered { answer: to_answer(answer, &lease, "report", logger), lease }
        }
    }
}

fn to_answer(
    result: Result<(), ControlPlaneError>,
    lease: &LeaseId,
    what: &str,
    logger: &Logger,
) -> Answer {
    let error = match result {
        Ok(()) => return Answer::Done,
        Err(error) => error,
    };
    debug!(
        logger,
        "call failed";
        "call" => what,
        "task_id" => &lease.task_id,
        "epoch" => lease.epoch,
        "error" => %error
    );
    match error {
        // If the worker's token was revoked, the next heartbeat ends the worker.
        ControlPlaneError::Unavailable(_)
        | ControlPlaneError::Full(_)
        | ControlPlaneError::Internal(_)
        | ControlPlaneError::Denied(_) => Answer::Unavailable,
        ControlPlaneError::StaleLease(_) | ControlPlaneError::NotFound(_) => Answer::Stale,
        ControlPlaneError::Precondition(reason)
        | ControlPlaneError::Invalid(reason)
        | ControlPlaneError::Unimplemented(reason) => {
            warn!(
                logger,
                "call refused";
                "call" => what,
                "task_id" => &lease.task_id,
                "reason" => &reason
            );
            Answer::Refused(reason)
        }
    }
}
