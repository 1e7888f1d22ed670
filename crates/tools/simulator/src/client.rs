//! A simulated client. It submits tasks and jobs, reads tasks, cancels them and issues operator
//! commands. It retries each command under the same request id until it gets a definite answer or
//! gives up.

use raftgrid_proto::v1::{
    CancelTask, Command, Command_oneof_kind as Kind, Outcome as CommandOutcome, SetClusterVersion,
    SubmitTask, TaskRow, TaskSpec,
};
use raftgrid_replica::ports::CallError;
use raftgrid_state_machine::{CLUSTER_VERSION, command, command_for};

use crate::calls::{Request, Response};
use crate::check::Checks;
use crate::check::acknowledged::Accepted;
use crate::linearizability::{Answer, Done, Kind as OpKind, Op, Outcome, TaskEvent, Value};
use crate::operator_commands::Orders;
use crate::outgoing_calls::{OutgoingCall, Target, request_id};
use crate::plan::RunSpec;
use crate::rng::Rng;
use crate::train_scenario::{JobKind, TrainScenario};
use crate::{tasks, uploads, workload};

/// How long a client retries an operation.
const GIVE_UP_US: u64 = 30_000_000;
/// Operations mostly concern this many of the newest tasks.
const RECENT: usize = 40;
/// Pause after a failed attempt.
const AGAIN_US: u64 = 50_000;

enum Operation {
    /// Submits a task. Also holds the operation's index in the history, and the task's id.
    Submit(Box<Command>, usize, String),
    /// Cancels a task. Cancellations aren't in the history, because their success depends on the
    /// worker.
    Cancel(Box<Command>),
    /// Submits a job, a schedule or a dependent task, begins or commits an upload, or raises the
    /// cluster version. The invariants and the final checks cover the result.
    Work(Box<Command>),
    /// Issues an operator command. It may be refused, and the checkers verify its effect.
    Operator(Box<Command>),
    /// Reverts an operator command.
    Revert(Box<Command>),
    /// Reads the task with this id.
    Read(String),
}

struct InFlight {
    what: Operation,
    first_call: u64,
    last_call: u64,
    asked_us: u64,
    retry_us: u64,
    give_up_us: u64,
}

/// How a client behaves. Shares are per mille.
#[derive(Clone, Copy, Debug)]
pub struct ClientSettings {
    think_us: u64,
    attempt_us: u64,
    reads: u64,
    scattered: u64,
    elements_max: u32,
    start_timeout_ms: u64,
    workers: u64,
    /// Of each worker.
    slots: u32,
    raise_us: u64,
    train_jobs: u64,
    unruly: u64,
    pinned: u64,
    uploads: u64,
}

impl ClientSettings {
    pub fn new(plan: &RunSpec) -> Self {
        let attempt_us = plan.attempt_ms * 1_000;
        Self {
            think_us: plan.think_us,
            attempt_us,
            reads: plan.reads,
            scattered: plan.scattered_reads,
            elements_max: plan.elements_max,
            start_timeout_ms: plan.start_timeout_ms,
            workers: u64::from(plan.workers),
            slots: plan.slots,
            raise_us: plan.raise_ms * 1_000,
            train_jobs: plan.train_jobs,
            unruly: plan.unruly,
            pinned: plan.pinned,
            uploads: plan.uploads,
        }
    }
}

pub struct Client {
    number: usize,
    rng: Rng,
    target: Target,
    settings: ClientSettings,
    flight: Option<InFlight>,
    next_call: u64,
    next_op_us: u64,
    made: u64,
    raised: bool,
    /// The artifact that the next operation commits.
    begun: Option<u64>,
    /// The job that it submits after it has set its quota.
    next_job: Option<TrainScenario>,
    orders: Orders,
    finishing: bool,
}

/// What a client can access of the simulation.
pub struct ClientContext<'a> {
    /// Virtual time in microseconds.
    pub now_us: u64,
    /// Ids of the replicas that clients know.
    pub nodes: &'a [u64],
    /// Ids of all tasks that clients submitted.
    pub keys: &'a mut Vec<String>,
    pub checks: &'a mut Checks,
}

impl Client {
    pub fn new(number: usize, settings: ClientSettings, rng: Rng) -> Self {
        Self {
            number,
            rng,
            target: Target::default(),
            settings,
            flight: None,
            next_call: 1,
            next_op_us: 0,
            made: 0,
            raised: false,
            begun: None,
            next_job: None,
            orders: Orders::new(number),
            finishing: false,
        }
    }

    /// Starts no new operations, except those that revert operator commands.
    pub fn finish(&mut self) {
        self.finishing = true;
        self.orders.close(self.settings.workers);
    }

    /// Gives up its operation, and finishes.
    pub fn abandon(&mut self) {
        self.flight = None;
        self.orders.resume_all();
        self.finish();
    }

    /// Returns whether it has finished everything after `finish`.
    pub fn is_done(&self) -> bool {
        self.flight.is_none() && self.finishing && self.orders.is_reverted()
    }

    /// Returns when it must be woken at the latest. `None`: never.
    pub fn wake_us(&self) -> Option<u64> {
        match &self.flight {
            Some(flight) => Some(flight.retry_us),
            None if self.is_done() => None,
            None => Some(self.next_op_us),
        }
    }

    /// Retries the current operation or starts a new one, if it is time. Returns the call to send.
    pub fn wake(&mut self, context: &mut ClientContext<'_>) -> Option<OutgoingCall> {
        let now = context.now_us;
        match self.flight.take() {
            Some(flight) if now < flight.retry_us => {
                self.flight = Some(flight);
                None
            }
            Some(flight) => {
                self.target.set_leader(None);
                self.retry(flight, context)
            }
            None if now < self.next_op_us => None,
            None => {
                let what = if self.finishing { self.next_revert(now)? } else { self.draw(context) };
                let call = self.next_call;
                let give_up_us = now + GIVE_UP_US;
                let flight = InFlight {
                    what,
                    first_call: call,
                    last_call: call,
                    asked_us: now,
                    retry_us: now,
                    give_up_us,
                };
                self.retry(flight, context)
            }
        }
    }

    /// Starts the next attempt of an operation, or gives it up.
    fn retry(
        &mut self,
        mut flight: InFlight,
        context: &mut ClientContext<'_>,
    ) -> Option<OutgoingCall> {
        let now = context.now_us;
        if now >= flight.give_up_us {
            if let Operation::Revert(command) = flight.what {
                self.orders.retry(*command);
            }
            self.pause(now);
            return None;
        }
        flight.last_call = self.next_call;
        self.next_call += 1;
        flight.retry_us = now + self.settings.attempt_us;
        let request = match &flight.what {
            Operation::Submit(command, ..)
            | Operation::Cancel(command)
            | Operation::Work(command)
            | Operation::Operator(command)
            | Operation::Revert(command) => Request::Command(command.clone()),
            Operation::Read(task) => {
                // The failed attempt read nothing, so this attempt counts as a new read.
                flight.first_call = flight.last_call;
                flight.asked_us = now;
                Request::Read(task.clone())
            }
        };
        let number = flight.last_call;
        self.flight = Some(flight);
        // Every replica serves linearizable reads.
        let anywhere =
            matches!(request, Request::Read(_)) && self.rng.chance(self.settings.scattered);
        let node = match self.rng.pick(context.nodes) {
            Some(node) if anywhere => *node,
            Some(_) | None => self.target.node(context.nodes, &mut self.rng),
        };
        Some(OutgoingCall { node, number, request })
    }

    fn pause(&mut self, now: u64) {
        self.next_op_us = now + self.rng.around(self.settings.think_us);
    }

    fn draw(&mut self, context: &mut ClientContext<'_>) -> Operation {
        if self.made == 1 && !context.keys.is_empty() {
            // Each client creates its schedule only once. `check::ticks` relies on that.
            self.made += 1;
            let kind = workload::schedule(self.number, &mut self.rng);
            return Operation::Work(self.command(context.now_us, kind));
        }
        if self.number == 0 && !self.raised && context.now_us >= self.settings.raise_us {
            // This changes the cluster version only with the feature `next-version`.
            self.made += 1;
            self.raised = true;
            let newest =
                SetClusterVersion { version: CLUSTER_VERSION, ..SetClusterVersion::default() };
            return Operation::Work(Box::new(command(Kind::set_cluster_version(newest))));
        }
        if let Some(scenario) = self.next_job.take() {
            let mut command = self.command(context.now_us, scenario.submit());
            command.principal = scenario.principal();
            return Operation::Work(command);
        }
        if let Some(artifact_id) = self.begun.take() {
            return Operation::Work(self.command(context.now_us, uploads::commit(artifact_id)));
        }
        if self.settings.uploads > 0 && self.rng.chance(self.settings.uploads) {
            let kind = uploads::begin(context.now_us, &mut self.rng);
            return Operation::Work(self.command(context.now_us, kind));
        }
        let old = self.some_task(context.keys);
        if let Some(task) = old.clone().filter(|_| self.rng.chance(self.settings.reads)) {
            return Operation::Read(task);
        }
        let now = context.now_us;
        if self.rng.chance(self.settings.train_jobs) {
            let made = self.name();
            let kind = self.draw_job_kind();
            let name = TrainScenario::name(
                self.number,
                made,
                kind,
                (self.settings.workers, self.settings.slots),
                &mut self.rng,
            );
            if let Some(scenario) = TrainScenario::new(&name) {
                let kind =
                    if scenario.has_quota { scenario.set_quota() } else { scenario.submit() };
                self.next_job = scenario.has_quota.then_some(scenario);
                return Operation::Work(self.command(now, kind));
            }
        }
        self.draw_task_or_job(old, context)
    }

    fn draw_job_kind(&mut self) -> JobKind {
        if self.rng.chance(self.settings.unruly) {
            JobKind::Unruly
        } else if self.settings.pinned > 0 && self.rng.chance(self.settings.pinned) {
            JobKind::Pinned
        } else {
            JobKind::Any
        }
    }

    /// Draws a new task or job, or a command for the `old` task.
    fn draw_task_or_job(
        &mut self,
        old: Option<String>,
        context: &mut ClientContext<'_>,
    ) -> Operation {
        let now = context.now_us;
        match (old, self.rng.below(60)) {
            (Some(task), 0..=5) => {
                let kind = self.orders.draw(&task, self.settings.workers, now, &mut self.rng);
                Operation::Operator(self.command(now, kind))
            }
            (Some(task), 6..=8) => {
                context.checks.cancel_requests.insert(task.clone());
                let cancel = CancelTask {
                    task_id: task,
                    reason: "simulated".to_owned(),
                    ..CancelTask::default()
                };
                Operation::Cancel(self.command(now, Kind::cancel_task(cancel)))
            }
            // Another client may submit the same id.
            (Some(task), 9..=14) => self.submit(task, context),
            (Some(task), 15..=18) => {
                let kind = workload::task_after(self.number, self.name(), &task, &mut self.rng);
                Operation::Work(self.command(now, kind))
            }
            (Some(_), 19..=21) => {
                let kind = workload::job(
                    self.number,
                    self.name(),
                    self.settings.elements_max,
                    &mut self.rng,
                );
                Operation::Work(self.command(now, kind))
            }
            (_, draw) => {
                self.made += 1;
                let task = if draw > 51 {
                    format!("shared-{}", context.keys.len() / 4)
                } else {
                    format!("task-{}-{}", self.number, self.made)
                };
                self.submit(task, context)
            }
        }
    }

    /// Returns a random task, usually one of the newest.
    fn some_task(&mut self, keys: &[String]) -> Option<String> {
        let from = if self.rng.chance(600) { keys.len().saturating_sub(RECENT) } else { 0 };
        self.rng.pick(&keys[from..]).cloned()
    }

    /// Returns a number for a new name.
    fn name(&mut self) -> u64 {
        self.made += 1;
        self.made
    }

    fn submit(&mut self, task: String, context: &mut ClientContext<'_>) -> Operation {
        let tag = self.rng.next() >> 12;
        let mut spec = TaskSpec::new();
        spec.set_max_retries(u32::try_from(self.rng.below(4)).unwrap_or(0));
        spec.start_timeout_ms = self.settings.start_timeout_ms;
        workload::placement(tag, &mut spec);
        let submit = SubmitTask {
            task_id: task.clone(),
            task_type: "simulated".to_owned(),
            task_data: tasks::data(tag),
            spec: protobuf::SingularPtrField::some(spec),
            ..SubmitTask::default()
        };
        let command =
            command_for("", &request_id(context.now_us, &mut self.rng), Kind::submit_task(submit));
        context.keys.push(task.clone());
        let index = context.checks.history.ops.len();
        context.checks.history.ops.push(Op {
            client: u32::try_from(self.number).unwrap_or(u32::MAX),
            key: task.clone(),
            kind: OpKind::Swap { expect: None, tag },
            invoked: context.now_us,
            outcome: Outcome::Unknown,
        });
        Operation::Submit(Box::new(command), index, task)
    }

    /// Returns the next operation that reverts an operator command.
    fn next_revert(&mut self, now_us: u64) -> Option<Operation> {
        let kind = self.orders.next_revert()?;
        Some(Operation::Revert(self.command(now_us, kind)))
    }

    fn command(&mut self, now_us: u64, kind: Kind) -> Box<Command> {
        Box::new(command_for("", &request_id(now_us, &mut self.rng), kind))
    }

    /// Handles the answer to the call `number`. Ignores answers to earlier operations.
    pub fn handle_response(
        &mut self,
        number: u64,
        response: Response,
        context: &mut ClientContext<'_>,
    ) {
        let leader = response.leader();
        let Some(mut flight) =
            self.flight.take_if(|flight| (flight.first_call..=flight.last_call).contains(&number))
        else {
            return;
        };
        let settled = match (&flight.what, response) {
            (Operation::Submit(command, ..), Response::Command(Ok(reply)))
                if may_be_refused(command, reply.outcome) =>
            {
                true
            }
            (Operation::Submit(_, index, task), Response::Command(Ok(reply))) => {
                record_submission(*index, task, reply.outcome, reply.position, context)
            }
            // A refusal, for example because of an unknown task, is a definite answer, too.
            (Operation::Work(command), Response::Command(Ok(reply))) => {
                if matches!(
                    reply.outcome,
                    CommandOutcome::OK | CommandOutcome::EXISTING | CommandOutcome::DUPLICATE
                ) {
                    context.checks.taken.extend(Accepted::new(command));
                    self.begun = command.has_begin_artifact().then_some(reply.number);
                }
                true
            }
            (
                Operation::Cancel(_) | Operation::Operator(_) | Operation::Revert(_),
                Response::Command(Ok(_)),
            ) => true,
            (Operation::Read(task), Response::Read(Ok((row, position)))) => {
                self.record_read(task, flight.asked_us, row.as_deref(), position, context);
                true
            }
            (
                Operation::Submit(..) | Operation::Cancel(_) | Operation::Work(_),
                Response::Command(Err(CallError::Invalid(why))),
            ) => {
                context.checks.add_violation(format!("a valid command was refused: {why}"));
                true
            }
            (
                Operation::Operator(_),
                Response::Command(Err(CallError::Invalid(_) | CallError::Precondition(_))),
            ) => true,
            _ => false,
        };
        if settled {
            return self.pause(context.now_us);
        }
        self.target.set_leader(leader);
        flight.retry_us = flight.retry_us.min(context.now_us + AGAIN_US);
        self.flight = Some(flight);
    }

    fn record_read(
        &self,
        task: &str,
        invoked: u64,
        row: Option<&TaskRow>,
        position: u64,
        context: &mut ClientContext<'_>,
    ) {
        let value = row.and_then(|row| tasks::tag(row.get_task().get_task_data())).map(Value::new);
        let at = context.now_us;
        let answer = Answer::Found(value);
        context.checks.history.ops.push(Op {
            client: u32::try_from(self.number).unwrap_or(u32::MAX),
            key: task.to_owned(),
            kind: OpKind::Read,
            invoked,
            outcome: Outcome::Done(Done { at, answer, position: Some(position), version: None }),
        });
        let snapshot = row.map(tasks::snapshot);
        context.checks.task_events.push(TaskEvent::Read {
            task: task.to_owned(),
            invoked,
            at,
            snapshot,
        });
    }
}

/// Returns whether the cluster may refuse this task without creating it. It does so if the queue
/// that the task names doesn't exist.
fn may_be_refused(command: &Command, outcome: CommandOutcome) -> bool {
    let names_queue = !command.get_submit_task().get_spec().get_queue().is_empty();
    names_queue && matches!(outcome, CommandOutcome::PRECONDITION | CommandOutcome::INVALID)
}

/// Records the answer to a submission. Returns false if it doesn't say whether the task exists.
fn record_submission(
    index: usize,
    task: &str,
    outcome: CommandOutcome,
    position: u64,
    context: &mut ClientContext<'_>,
) -> bool {
    let at = context.now_us;
    let answer = match outcome {
        CommandOutcome::OK | CommandOutcome::EXISTING | CommandOutcome::DUPLICATE => {
            Answer::Accepted
        }
        CommandOutcome::ALREADY_EXISTS => Answer::Refused,
        CommandOutcome::OUTCOME_UNKNOWN => return false,
        CommandOutcome::NOT_FOUND
        | CommandOutcome::STALE_LEASE
        | CommandOutcome::PRECONDITION
        | CommandOutcome::INVALID
        | CommandOutcome::MISMATCH
        | CommandOutcome::TOKEN_INVALID
        | CommandOutcome::OTHER_GROUP
        | CommandOutcome::STALE
        | CommandOutcome::EXHAUSTED
        | CommandOutcome::OFFERED
        | CommandOutcome::REJECTED => {
            context.checks.add_violation(format!(
                "unexpected answer {outcome:?} to the submission of {task}"
            ));
            return true;
        }
    };
    let done = Done { at, answer, position: Some(position), version: None };
    context.checks.history.ops[index].outcome = Outcome::Done(done);
    if answer == Answer::Accepted {
        context.checks.task_events.push(TaskEvent::Submitted { task: task.to_owned(), at });
    }
    true
}
