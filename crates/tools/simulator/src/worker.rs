//! A simulated worker. It runs the real executor. Its calls go through the simulated network, and
//! its processes are only times at which they end. `trainers` simulates the processes of train
//! jobs.

mod trainers;

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{
    Command, Command_oneof_kind as Kind, CommandReply, HeartbeatRequest, Neighbor, Node,
    Outcome as CommandOutcome, PollTaskRequest, ReportResult, Resources, Start, TaskStatus,
};
use raftgrid_replica::ports::CallError;
use raftgrid_state_machine::{command, report_digest};
use raftgrid_worker::executor::{
    Answer, Executor, Exit, Input, LeaseId, Output, Report, Settings, StopSignal,
};

use crate::calls::{Request, Response};
use crate::check::Checks;
use crate::gradient_push::Push;
use crate::linearizability::{ReportAnswer, TaskEvent};
use crate::operator_commands::node_of;
use crate::outgoing_calls::{OutgoingCall, Target};
use crate::plan::RunSpec;
use crate::rng::Rng;
use crate::slice_ports::SlicePorts;
use crate::train_scenario::SITES;
use crate::train_scenario::TrainScenario;
use crate::trainer::Trainer;

/// How long the replica may hold a poll.
const POLL_WAIT_MS: u32 = 1_000;
/// A killed process has ended after this time, in milliseconds.
pub const KILL_TAKES_MS: u64 = 20;
/// How long starts, reports and polls wait for an answer.
const CALL_MS: u64 = 3_000;

enum Pending {
    Heartbeat(u64),
    Poll,
    Start(LeaseId),
    Report(LeaseId, Box<Report>),
    /// A call of the trainer that runs under this lease.
    Trainer(LeaseId),
    /// A push of a dead trainer, sent by the machine's worker.
    OrphanedPush(Box<Push>),
}

pub struct Worker {
    /// Index of the worker.
    pub number: usize,
    slice_ports: SlicePorts,
    rng: Rng,
    target: Target,
    executor: Option<Executor>,
    boot_nonce: u64,
    /// How often it has started.
    generation: u64,
    pending: BTreeMap<u64, (u64, Pending)>,
    next_call: u64,
    wake_ms: u64,
    processes: BTreeMap<LeaseId, (u64, Exit)>,
    /// Frozen processes make no calls, and don't end.
    frozen: BTreeSet<LeaseId>,
    /// These end without running again.
    killed_frozen: BTreeSet<LeaseId>,
    /// The neighbors that its heartbeats call silent.
    accused: Vec<String>,
    /// The running trainers, by lease.
    trainers: BTreeMap<LeaseId, Trainer>,
    /// Pushes of dead trainers that the worker will still send.
    orphaned_pushes: Vec<(Push, Request)>,
    slots: u32,
    process_ms: u64,
    /// Processes that have started since the simulation last took them.
    pub launched: Vec<LeaseId>,
    /// The same for processes that were frozen and continue.
    pub thawed: Vec<LeaseId>,
    /// All processes end quickly.
    pub quick: bool,
    /// It is paused or down until then.
    pub away_until_us: u64,
}

impl Worker {
    /// Creates a worker. It starts when it is first woken.
    pub fn new(number: usize, plan: &RunSpec, slice_ports: SlicePorts, rng: Rng) -> Self {
        Self {
            number,
            slice_ports,
            rng,
            target: Target::default(),
            executor: None,
            boot_nonce: 0,
            generation: 0,
            pending: BTreeMap::new(),
            next_call: 1,
            wake_ms: 0,
            processes: BTreeMap::new(),
            frozen: BTreeSet::new(),
            killed_frozen: BTreeSet::new(),
            accused: Vec::new(),
            trainers: BTreeMap::new(),
            orphaned_pushes: Vec::new(),
            slots: plan.slots,
            process_ms: plan.process_ms,
            launched: Vec::new(),
            thawed: Vec::new(),
            quick: false,
            away_until_us: 0,
        }
    }

    /// Kills the worker and its processes.
    pub fn die(&mut self) {
        self.executor = None;
        self.pending.clear();
        self.processes.clear();
        self.frozen.clear();
        self.killed_frozen.clear();
        for trainer in std::mem::take(&mut self.trainers).into_values() {
            self.orphan_push(&trainer);
        }
    }

    /// Asks the worker to shut down gracefully. A new process replaces it.
    pub fn leave(&mut self, now_us: u64, nodes: &[u64]) -> Vec<OutgoingCall> {
        let mut calls = Vec::new();
        self.step(now_us / 1_000, Input::Drain, nodes, &mut calls);
        calls
    }

    /// Returns another lease under which the task of `lease` also runs here.
    pub fn other_lease_of_task(&self, lease: &LeaseId) -> Option<&LeaseId> {
        let mut running = self
            .running(&self.processes)
            .map(|it| it.0)
            .filter(|it| !self.killed_frozen.contains(it));
        running.find(|other| other.task_id == lease.task_id && *other != lease)
    }

    /// Leaves out what is frozen.
    fn running<'a, T>(
        &'a self,
        all: &'a BTreeMap<LeaseId, T>,
    ) -> impl Iterator<Item = (&'a LeaseId, &'a T)> {
        all.iter().filter(|(lease, _)| !self.frozen.contains(lease))
    }

    /// Makes all current and future processes end quickly.
    pub fn finish_quickly(&mut self, now_us: u64) {
        self.quick = true;
        let trainers = &self.trainers;
        for (at, _) in self
            .processes
            .iter_mut()
            .filter(|(lease, _)| !trainers.contains_key(*lease))
            .map(|it| it.1)
        {
            *at = (*at).min(now_us / 1_000 + 100);
        }
    }

    fn id(&self) -> String {
        node_of(self.number as u64)
    }

    /// Returns when it must be woken at the latest.
    pub fn wake_us(&self) -> u64 {
        let pending = self.pending.values().map(|(deadline_ms, _)| *deadline_ms);
        let exits = self.running(&self.processes).map(|(_, (exit_ms, _))| *exit_ms);
        let trainers = self.running(&self.trainers).map(|(_, trainer)| trainer.due_ms());
        let at_ms =
            pending.chain(exits).chain(trainers).min().unwrap_or(u64::MAX).min(self.wake_ms);
        at_ms.saturating_mul(1_000).max(self.away_until_us)
    }

    /// Handles everything that is due. Starts the worker if it is down. Returns the calls to send.
    pub fn wake(&mut self, now_us: u64, nodes: &[u64], checks: &mut Checks) -> Vec<OutgoingCall> {
        let now = now_us / 1_000;
        let mut calls = Vec::new();
        if self.executor.is_none() {
            self.boot_nonce = self.rng.next() | 1;
            self.generation += 1;
            let settings = Settings {
                slots: self.slots,
                stop_grace_ms: 1_000,
                lease_ttl_ms: 3_000,
                idle_exit_ms: None,
            };
            self.executor = Some(Executor::new(settings));
            self.wake_ms = now;
        }
        let late: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, (deadline, _))| *deadline <= now)
            .map(|(number, _)| *number)
            .collect();
        for number in late {
            self.target.set_leader(None);
            self.complete_call(now, number, None, nodes, checks, &mut calls);
        }
        let over: Vec<LeaseId> = self
            .running(&self.processes)
            .filter(|(_, (at, _))| *at <= now)
            .map(|(lease, _)| lease.clone())
            .collect();
        for lease in over {
            if let Some((_, exit)) = self.processes.remove(&lease) {
                if let Some(trainer) = self.trainers.remove(&lease) {
                    self.orphan_push(&trainer);
                }
                self.step(now, Input::Exited { lease, exit }, nodes, &mut calls);
            }
        }
        if self.wake_ms <= now {
            self.step(now, Input::Tick, nodes, &mut calls);
        }
        self.wake_trainers(now, nodes, checks, &mut calls);
        calls
    }

    /// Handles the answer to the call `number`.
    pub fn handle_response(
        &mut self,
        now_us: u64,
        number: u64,
        response: &Response,
        nodes: &[u64],
        checks: &mut Checks,
    ) -> Vec<OutgoingCall> {
        let mut calls = Vec::new();
        if let (Some((_, Pending::Report(lease, report))), Response::Command(Ok(reply))) =
            (self.pending.get(&number), response)
        {
            checks.task_events.extend(report_event(now_us, lease, report, reply));
        }
        let by_leader =
            matches!(response, Response::Command(_) | Response::Heartbeat(_) | Response::Poll(_));
        if by_leader && response.error().is_some() {
            self.target.set_leader(response.leader());
        }
        self.complete_call(now_us / 1_000, number, Some(response), nodes, checks, &mut calls);
        calls
    }

    fn complete_call(
        &mut self,
        now: u64,
        number: u64,
        response: Option<&Response>,
        nodes: &[u64],
        checks: &mut Checks,
        calls: &mut Vec<OutgoingCall>,
    ) {
        let Some((_, pending)) = self.pending.remove(&number) else { return };
        let input = match pending {
            Pending::Heartbeat(number) => match response {
                Some(Response::Heartbeat(Ok(answer))) => {
                    self.accused = self.wrong_verdicts(answer.get_neighbors());
                    Input::HeartbeatAnswered { number, answer: answer.clone() }
                }
                Some(Response::Heartbeat(Err(CallError::Precondition(why)))) => {
                    Input::HeartbeatFailed { number, refused: Some(why.clone()) }
                }
                _ => Input::HeartbeatFailed { number, refused: None },
            },
            Pending::Poll => match response {
                Some(Response::Poll(Ok(answer))) => {
                    Input::Polled { tasks: Some(answer.tasks.to_vec()) }
                }
                _ => Input::Polled { tasks: None },
            },
            Pending::Start(lease) => Input::StartAnswered { lease, answer: answer_of(response) },
            Pending::Report(lease, _) => {
                Input::ReportAnswered { lease, answer: answer_of(response) }
            }
            Pending::Trainer(lease) => return self.trainer_answered(now, &lease, response, checks),
            Pending::OrphanedPush(push) => {
                if let Some(Response::Upload(Ok(ack))) = response {
                    checks.training.handle_ack(&push, ack);
                }
                return;
            }
        };
        self.step(now, input, nodes, calls);
    }

    fn step(&mut self, now: u64, input: Input, nodes: &[u64], calls: &mut Vec<OutgoingCall>) {
        let Some(executor) = &mut self.executor else { return };
        self.wake_ms = u64::MAX;
        for output in executor.step(now, input) {
            self.carry_out(now, output, nodes, calls);
        }
    }

    fn ask(
        &mut self,
        deadline: u64,
        pending: Pending,
        request: Request,
        nodes: &[u64],
        calls: &mut Vec<OutgoingCall>,
    ) {
        let number = self.next_call;
        self.next_call += 1;
        self.pending.insert(number, (deadline, pending));
        calls.push(OutgoingCall { node: self.target.node(nodes, &mut self.rng), number, request });
    }

    fn carry_out(
        &mut self,
        now: u64,
        output: Output,
        nodes: &[u64],
        calls: &mut Vec<OutgoingCall>,
    ) {
        match output {
            Output::Heartbeat { number, held, returning, incarnation, describe, timeout_ms } => {
                let mut request = self.heartbeat_request(&held, incarnation, describe);
                request.returning = returning.iter().map(LeaseId::message).collect();
                let request = Request::Heartbeat(Box::new(request));
                self.ask(now + timeout_ms, Pending::Heartbeat(number), request, nodes, calls);
            }
            Output::Poll { max_tasks, incarnation, wait_ms } => {
                let request = PollTaskRequest {
                    node_id: self.id(),
                    wait_ms: u32::try_from(wait_ms).unwrap_or(u32::MAX).min(POLL_WAIT_MS),
                    max_tasks,
                    incarnation,
                    ..PollTaskRequest::default()
                };
                self.ask(now + CALL_MS, Pending::Poll, Request::Poll(request), nodes, calls);
            }
            Output::ConfirmStart { lease } => {
                let start = Start {
                    task_id: lease.task_id.clone(),
                    epoch: lease.epoch,
                    ..Start::default()
                };
                let request = Request::Command(Box::new(command(Kind::start(start))));
                self.ask(now + CALL_MS, Pending::Start(lease), request, nodes, calls);
            }
            Output::Report { lease, report } => {
                let request =
                    Request::Command(Box::new(report_command(&self.id(), &lease, &report)));
                let pending = Pending::Report(lease, Box::new(report));
                self.ask(now + CALL_MS, pending, request, nodes, calls);
            }
            Output::Launch { lease, task } => {
                match TrainScenario::new(&task.job_id).filter(|_| task.task_type == "train") {
                    Some(scenario) => self.launch_trainer(now, lease, scenario, &task.task_data),
                    None => self.launch(now, lease),
                }
            }
            Output::Stop { lease, signal, .. } => self.stop(now, &lease, signal),
            Output::Freeze { lease, is_frozen: true } => {
                self.frozen.insert(lease);
            }
            Output::Freeze { lease, is_frozen: false } => {
                self.frozen.remove(&lease);
                self.thawed.push(lease);
            }
            Output::Forget { lease } => {
                self.frozen.remove(&lease);
                self.killed_frozen.remove(&lease);
                self.processes.remove(&lease);
                self.trainers.remove(&lease);
            }
            Output::Finished { .. } => {
                // The worker has shut down or was superseded. Its supervisor restarts it at once.
                self.die();
                self.wake_ms = now + 1;
            }
            Output::WakeAt(at) => self.wake_ms = self.wake_ms.min(at),
        }
    }

    /// Starts a process. It ends after a random time, sometimes with an error and sometimes never.
    fn launch(&mut self, now: u64, lease: LeaseId) {
        let (at, code) = match self.rng.below(100) {
            0..=2 => (u64::MAX, 0),
            3..=9 => (now + self.rng.around(300), 1),
            10..=11 => (now + self.rng.around(300), 75),
            _ => (now + self.rng.around(self.process_ms), 0),
        };
        let result_data =
            if code == 0 { format!("{{\"by\":{}}}", self.rng.next() >> 12) } else { String::new() };
        let reason = if code == 0 { String::new() } else { format!("exit code {code}") };
        let at = if self.quick { now + 5 } else { at };
        self.launched.push(lease.clone());
        self.processes.insert(lease, (at, Exit { code, reason, result_data, ..Exit::default() }));
    }

    fn stop(&mut self, now: u64, lease: &LeaseId, signal: StopSignal) {
        if self.frozen.remove(lease) {
            self.killed_frozen.insert(lease.clone());
            self.trainers.remove(lease);
            self.processes.insert(lease.clone(), (now, Exit::default()));
        }
        let heeds = signal != StopSignal::Terminate || self.rng.chance(700);
        if heeds && let Some((at, exit)) = self.processes.get_mut(lease) {
            *at = (*at).min(now + self.rng.below(KILL_TAKES_MS));
            let code = if signal == StopSignal::Terminate { 143 } else { 137 };
            *exit = Exit { code, reason: "killed".to_owned(), ..Exit::default() };
        }
    }

    /// It sends no probes, and accuses its neighbors at random.
    fn wrong_verdicts(&mut self, neighbors: &[Neighbor]) -> Vec<String> {
        let accused = neighbors.iter().filter(|_| !self.quick && self.rng.chance(300));
        accused.map(|neighbor| neighbor.node_id.clone()).collect()
    }

    fn heartbeat_request(
        &self,
        held: &[LeaseId],
        incarnation: u64,
        describe: bool,
    ) -> HeartbeatRequest {
        let mut request = HeartbeatRequest::new();
        request.set_node_id(self.id());
        request.set_boot_nonce(self.boot_nonce);
        request.set_generation(self.generation);
        request.set_incarnation(incarnation);
        request.set_active_tasks(i32::try_from(held.len()).unwrap_or(i32::MAX));
        request.set_held(held.iter().map(LeaseId::message).collect());
        request.set_silent_nodes(self.accused.clone().into());
        if describe {
            let capacity = Resources {
                cpu_milli: u64::from(self.slots) * 1_000,
                slots: self.slots,
                ..Default::default()
            };
            let mut node =
                Node { node_id: self.id(), capacity: Some(capacity).into(), ..Default::default() };
            let key = raftgrid_proto::sites::LABEL.to_owned();
            let value = SITES[self.number % SITES.len()].to_owned();
            node.labels.push(raftgrid_proto::v1::Label { key, value, ..Default::default() });
            request.set_node(node);
        }
        request
    }
}

fn report_command(node_id: &str, lease: &LeaseId, report: &Report) -> Command {
    command(Kind::report_result(ReportResult {
        task_id: lease.task_id.clone(),
        epoch: lease.epoch,
        node_id: node_id.to_owned(),
        final_status: report.status,
        result_data: report.result_data.clone(),
        exit_code: report.exit_code,
        reason: report.reason.clone(),
        digest: report_digest(report.status, &report.result_data),
        output_artifacts: report.output_artifacts.clone().into(),
        ..ReportResult::default()
    }))
}

/// Classifies an answer as the `api` crate and the worker's runtime do together.
fn answer_of(response: Option<&Response>) -> Answer {
    match response {
        Some(Response::Command(Ok(reply))) => match reply.outcome {
            CommandOutcome::OK | CommandOutcome::EXISTING | CommandOutcome::DUPLICATE => {
                Answer::Done
            }
            CommandOutcome::STALE_LEASE | CommandOutcome::NOT_FOUND => Answer::Stale,
            CommandOutcome::OUTCOME_UNKNOWN | CommandOutcome::EXHAUSTED => Answer::Unavailable,
            CommandOutcome::ALREADY_EXISTS
            | CommandOutcome::PRECONDITION
            | CommandOutcome::INVALID
            | CommandOutcome::MISMATCH
            | CommandOutcome::STALE
            | CommandOutcome::TOKEN_INVALID
            | CommandOutcome::OTHER_GROUP
            | CommandOutcome::OFFERED
            | CommandOutcome::REJECTED => Answer::Refused(reply.message.clone()),
        },
        Some(Response::Command(Err(CallError::Invalid(why) | CallError::Precondition(why)))) => {
            Answer::Refused(why.clone())
        }
        _ => Answer::Unavailable,
    }
}

fn report_event(
    at: u64,
    lease: &LeaseId,
    report: &Report,
    reply: &CommandReply,
) -> Option<TaskEvent> {
    let answer = match reply.outcome {
        CommandOutcome::OK => ReportAnswer::Accepted,
        CommandOutcome::EXISTING | CommandOutcome::DUPLICATE => ReportAnswer::Repeated,
        CommandOutcome::STALE_LEASE | CommandOutcome::NOT_FOUND => ReportAnswer::Stale,
        CommandOutcome::ALREADY_EXISTS
        | CommandOutcome::PRECONDITION
        | CommandOutcome::INVALID
        | CommandOutcome::OUTCOME_UNKNOWN
        | CommandOutcome::TOKEN_INVALID
        | CommandOutcome::OTHER_GROUP
        | CommandOutcome::MISMATCH
        | CommandOutcome::STALE
        | CommandOutcome::EXHAUSTED
        | CommandOutcome::OFFERED
        | CommandOutcome::REJECTED => return None,
    };
    // After a verification, the reply says that the trainer starts again.
    let ends_task = reply.message.is_empty();
    Some(TaskEvent::Reported {
        task: lease.task_id.clone(),
        epoch: lease.epoch,
        completed: report.status == TaskStatus::COMPLETED && ends_task,
        result: report.result_data.clone(),
        at,
        answer,
    })
}
