//! Runs all controllers of the leader as one pure function: `step(now, inputs) → actions`.
//!
//! A `Control` lives for one leadership term. The replica's leader service drives it:
//!
//! 1. It calls `load` once, with a snapshot of the rows that includes everything committed before
//!    the term. Then it calls `load_more` with the same snapshot, between steps, until all is
//!    loaded.
//! 2. It calls `fold` with every later row change, in order.
//! 3. It calls `step` when inputs arrive, rows change or a `WakeAt` is due.
//!
//! Before the service passes `Proposed`, it should fold the rows that the proposal changed. Before
//! it passes `QuorumConfirmed`, it should fold everything up to the read index. If rows arrive
//! late, `Control` may propose outdated commands; the state machine refuses them by their
//! preconditions.
//!
//! `Control` does no I/O, reads no clock, draws no random numbers and iterates maps only in a
//! defined order. The same calls therefore always return the same actions.

use raftgrid_proto::v1::{Node, TaskStatus};
use raftgrid_state_machine::{Change, Rows, RowsError, Table};

use crate::archives::Archives;
use crate::artifact_expiry::ArtifactExpiry;
use crate::backlog::Backlog;
use crate::clock::ClusterClock;
use crate::config::Config;
use crate::deadlines;
use crate::deadlocks::Deadlocks;
use crate::dependents;
use crate::drains;
use crate::gangs::Gangs;
use crate::growth::Growth;
use crate::jitter::Jitter;
use crate::job_retention::JobRetention;
use crate::kv_history;
use crate::kv_leases::KvLeases;
use crate::leases::Leases;
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject};
use crate::rounds::Rounds;
use crate::scheduler::Scheduler;
use crate::schedules::Schedules;
use crate::shards::Shards;
use crate::step_context::StepContext;
use crate::time_limits::TimeLimits;
use crate::types::{Action, Explanation, HeartbeatAnswer, Input, Millis, Outage};
use crate::view::{Touched, View, number};
use crate::{arrays, jobs};

/// The leader's state. It is lost with the leadership and rebuilt from the rows.
#[derive(Debug)]
pub struct Control {
    config: Config,
    /// Time of the last step.
    now: Millis,
    view: View,
    clock: ClusterClock,
    clock_changed: bool,
    jitter: Jitter,
    outbox: Outbox,
    controllers: Controllers,
    /// What isn't loaded yet.
    backlog: Option<Backlog>,
}

/// The individual controllers. Each owns its own timers and indexes.
#[derive(Debug)]
struct Controllers {
    /// Until then, a restored cluster assigns no task. Older leases have ended by then.
    later_leases_end: Millis,
    liveness: Liveness,
    leases: Leases,
    gangs: Gangs,
    growth: Growth,
    scheduler: Scheduler,
    time_limits: TimeLimits,
    shards: Shards,
    archives: Archives,
    deadlocks: Deadlocks,
    rounds: Rounds,
    artifact_expiry: ArtifactExpiry,
    schedules: Schedules,
    job_retention: JobRetention,
    kv_leases: KvLeases,
}

impl Control {
    /// Creates the state of a new leader. `now` is the leader's monotonic clock; the election grace
    /// starts then.
    pub fn new(config: Config, now: Millis) -> Self {
        Self {
            controllers: Controllers {
                later_leases_end: now + config.lease_ttl_ms,
                liveness: Liveness::new(now + config.election_grace_ms),
                leases: Leases::default(),
                gangs: Gangs::default(),
                growth: Growth::default(),
                scheduler: Scheduler::default(),
                time_limits: TimeLimits::default(),
                shards: Shards::default(),
                archives: Archives::default(),
                deadlocks: Deadlocks::default(),
                rounds: Rounds::default(),
                artifact_expiry: ArtifactExpiry::default(),
                schedules: Schedules::default(),
                job_retention: JobRetention::default(),
                kv_leases: KvLeases::default(),
            },
            jitter: Jitter::new(config.jitter_seed),
            config,
            now,
            view: View::default(),
            clock: ClusterClock::default(),
            clock_changed: false,
            outbox: Outbox::new(now),
            backlog: None,
        }
    }

    /// Sets the last outage of the whole cluster. It doesn't count for the deadlines of rounds and
    /// for `run_timeout`.
    pub fn set_outage(&mut self, outage: Outage) {
        self.clock.outage = outage;
    }

    /// Builds the state from a consistent snapshot of the rows: counters, leases, nodes, queues and
    /// schedules. Every open lease gets the election grace.
    ///
    /// The leader must soon renew leases, so the rest is left to `load_more`.
    pub fn load(&mut self, rows: &dyn Rows) -> Result<(), RowsError> {
        self.load_range(rows, Table::Meta, &[], &[])?;
        for table in [
            Table::Node,
            Table::Queue,
            Table::Schedule,
            Table::Group,
            Table::KvState,
            Table::KvLease,
        ] {
            self.load_range(rows, table, &[], &[])?;
        }
        self.load_range(rows, Table::Dependent, &0_u64.to_be_bytes(), &1_u64.to_be_bytes())?;
        for task in leased_tasks(rows)? {
            self.load_row(rows, Table::Task, task)?;
        }
        self.controllers.leases.start_timers(self.now, self.config.election_grace_ms);
        self.backlog = Some(Backlog::new());
        Ok(())
    }

    /// Loads some of the live jobs, the waiting tasks, the ended ones and the artifacts. `rows` is
    /// the snapshot that `load` got. Returns whether there are more.
    pub fn load_more(&mut self, rows: &dyn Rows) -> Result<bool, RowsError> {
        let Some(mut backlog) = self.backlog.take() else { return Ok(false) };
        let Some(changes) = backlog.next(rows)? else { return Ok(false) };
        for change in &changes {
            self.fold(change)?;
        }
        self.backlog = Some(backlog);
        Ok(true)
    }

    fn load_row(&mut self, rows: &dyn Rows, table: Table, sequence: u64) -> Result<(), RowsError> {
        let key = sequence.to_be_bytes().to_vec();
        let value = rows.get(table, &key)?;
        if value.is_none() {
            return Err(RowsError(format!("{table:?} {sequence} is in an index but has no row")));
        }
        self.fold(&Change { table, key, value })
    }

    fn load_range(
        &mut self,
        rows: &dyn Rows,
        table: Table,
        from: &[u8],
        to: &[u8],
    ) -> Result<(), RowsError> {
        let mut folded = Ok(());
        rows.scan(table, from, to, &mut |key, value| {
            folded = self.fold(&Change { table, key: key.to_vec(), value: Some(value.to_vec()) });
            folded.is_ok()
        })?;
        folded
    }

    /// Applies one row change. Changes must arrive in log order. An error means that a row cannot
    /// be decoded; the replica must then stop.
    pub fn fold(&mut self, change: &Change) -> Result<(), RowsError> {
        if let Some(backlog) = self.backlog.as_mut()
            && backlog.defers(change)?
        {
            return Ok(());
        }
        let controllers = &mut self.controllers;
        match self.view.apply(change)? {
            Touched::Nothing => {}
            Touched::Meta => self.clock_changed = true,
            Touched::Task(task) => {
                controllers.leases.on_task(&self.view, task);
                controllers.gangs.on_task(&self.view, task);
                controllers.scheduler.on_task(&self.view, task);
                controllers.time_limits.on_task(&self.view, task);
                self.outbox.touch(&Subject::Task(task));
            }
            Touched::Node(node_id) => {
                controllers.liveness.on_node(&self.config, &self.view, &node_id);
                controllers.gangs.on_node(&self.view, &node_id);
                controllers.scheduler.on_node(&node_id);
                self.outbox.touch(&Subject::Node(node_id));
            }
            Touched::Checkpoints(row) => {
                controllers.growth.on_checkpoints(&self.view, &row);
                controllers.gangs.on_checkpoints(&self.view, &row);
            }
            Touched::Queue(name) => controllers.scheduler.on_queue(&self.view, &name),
            Touched::Job(job) => {
                controllers.scheduler.on_job(&self.view, job);
                self.outbox.touch(&Subject::Job(job));
            }
            Touched::Unresolved(task) => self.outbox.touch(&Subject::Unresolved(task)),
            Touched::Schedule(id) => {
                controllers.schedules.on_schedule(&self.view, &id);
                self.outbox.touch(&Subject::Schedule(id));
            }
            Touched::Retention(ended) => {
                if !ended.present {
                    self.outbox.touch(&Subject::Retention);
                }
                controllers.job_retention.on_change(&self.config, ended);
            }
            Touched::KvHistory => self.outbox.touch(&Subject::KvHistory),
            Touched::KvLease(lease, row) => {
                controllers.kv_leases.on_lease(lease, row.as_ref());
                self.outbox.touch(&Subject::KvLease(lease));
            }
            Touched::Artifact(artifact) => {
                controllers.artifact_expiry.on_artifact(&self.view, artifact);
                self.outbox.touch(&Subject::Artifact(artifact));
            }
        }
        Ok(())
    }

    /// Runs one step at `now`; an earlier time than in the last step counts as that step's time. If
    /// any controller waits for time to pass, the last action is `WakeAt`.
    pub fn step(&mut self, now: Millis, inputs: Vec<Input>) -> Vec<Action> {
        self.now = self.now.max(now);
        let now = self.now;
        if std::mem::take(&mut self.clock_changed) {
            self.clock.observe(now, self.view.cluster_time_ms);
        }
        let context =
            StepContext { now, config: &self.config, view: &self.view, clock: &self.clock };
        let controllers = &mut self.controllers;
        let outbox = &mut self.outbox;
        let mut actions = Vec::new();
        controllers.leases.start_timers(now, self.config.lease_ttl_ms);
        controllers.kv_leases.start_timers(now);
        for input in inputs {
            controllers.take(&context, outbox, input, &mut actions);
        }
        if outbox.wake(now) {
            controllers.scheduler.on_wake(&self.view);
        }
        let loaded = self.backlog.as_ref().is_none_or(Backlog::can_schedule);
        let wake = controllers.step(&context, &mut self.jitter, outbox, &mut actions, loaded);
        outbox.flush(now, &self.view, &mut actions);
        // A due timer whose subject is busy is woken by the subject. Waiting at least 1 ms keeps a
        // step from waking itself immediately.
        let wake = [wake, outbox.next_wake()].into_iter().flatten().min();
        actions.extend(wake.map(|at| Action::WakeAt(at.max(now + 1))));
        actions
    }

    /// Returns the nodes that sent a heartbeat to this leader, with the time of the last one in
    /// Unix seconds of cluster time. Listings use it because the node rows are updated less often.
    pub fn last_heard(&self) -> impl Iterator<Item = (&str, i64)> {
        self.controllers.liveness.last_heard()
    }
}

impl Controllers {
    fn take(
        &mut self,
        context: &StepContext<'_>,
        outbox: &mut Outbox,
        input: Input,
        actions: &mut Vec<Action>,
    ) {
        match input {
            Input::Heartbeat { ticket, heartbeat } => {
                if self.liveness.is_registered(context.view, &heartbeat) {
                    self.gangs.hear(context, &heartbeat, outbox);
                }
                if !self.liveness.on_heartbeat(context, ticket, heartbeat) {
                    actions.push(Action::AnswerHeartbeat { ticket, answer: None });
                }
            }
            Input::QuorumConfirmed { ticket } => self.liveness.on_quorum(ticket),
            Input::Proposed { tag, replies } => {
                for (subject, verdict) in outbox.on_replies(context.now, tag, replies) {
                    match subject {
                        Subject::Task(task) => {
                            self.scheduler.on_reply(context.view, task, &verdict)
                        }
                        Subject::Job(job) => {
                            self.scheduler.on_job_reply(context.view, job, &verdict);
                            self.rounds.on_reply(context.now, job, &verdict);
                        }
                        Subject::Artifact(artifact) => {
                            self.artifact_expiry.on_reply(context, artifact, &verdict)
                        }
                        Subject::Node(_)
                        | Subject::Unresolved(_)
                        | Subject::Schedule(_)
                        | Subject::Retention
                        | Subject::KvLease(_)
                        | Subject::KvHistory
                        | Subject::Load => {}
                    }
                }
            }
            Input::Explain { ticket, task_id } => {
                let explanation = self.explain(context, &task_id).map(Box::new);
                actions.push(Action::Explained { ticket, explanation });
            }
            Input::KvLease { ticket, lease, renew } => {
                let time = self.kv_leases.time(context.now, lease, renew);
                actions.push(Action::KvLeaseTime { ticket, time });
            }
            Input::Aggregated { job_id, round, result } => {
                self.rounds.on_aggregated(context.now, context.view, &job_id, round, result);
            }
        }
    }

    fn explain(&mut self, context: &StepContext<'_>, task_id: &str) -> Option<Explanation> {
        let (_, row) = context.view.task_by_id(task_id)?;
        if row.open_epoch == 0 {
            return self.scheduler.explain(context, &self.liveness, task_id);
        }
        let of_round = self.rounds.explain(context.view, task_id);
        if !self.scheduler.is_node_wanted(context.view, row) {
            return of_round;
        }
        Some(Explanation { is_node_wanted: true, ..of_round.unwrap_or_default() })
    }

    /// Runs every controller once and returns the earliest timer. Heartbeats come first, so that a
    /// renewal that has arrived prevents the expiry of its lease.
    fn step(
        &mut self,
        context: &StepContext<'_>,
        jitter: &mut Jitter,
        outbox: &mut Outbox,
        actions: &mut Vec<Action>,
        loaded: bool,
    ) -> Option<Millis> {
        let instruct = |node: &Node, is_idle: bool, answer: &mut HeartbeatAnswer| {
            answer.is_awaited = is_idle && self.scheduler.has_gang_for(node);
            self.gangs.instruct(context, &node.node_id, answer);
        };
        self.liveness.answer_heartbeats(context, &mut self.leases, &instruct, outbox, actions);
        let (losses, gangs_wake) = self.gangs.step(context, &self.liveness, outbox);
        for loss in losses {
            self.liveness.note_loss(&loss.node_id);
            self.leases.end_early(context.now, loss.task, loss.reason);
        }
        self.scheduler.on_liveness_changed(std::mem::take(&mut self.liveness.changed_nodes));
        let liveness = &self.liveness;
        self.leases.step(
            context,
            &|node_id| liveness.is_reachable(context, node_id),
            jitter,
            outbox,
        );
        self.liveness.update_nodes(context, outbox);
        self.time_limits.step(context, jitter, outbox);
        let drains_wake = drains::step(context, outbox);
        jobs::step(context, outbox);
        arrays::step(context, outbox);
        dependents::step(context, outbox);
        self.schedules.step(context, outbox);
        // Deadlines run before `shards`, which might always have something to propose for the job.
        let deadlines_wake = deadlines::step(context, outbox);
        self.rounds.step(context, &self.liveness, outbox, actions);
        self.archives.step(context.view, actions);
        let shards_wake = self.shards.step(context, &self.liveness, outbox);
        // With only a part of the queue, it would pass over tasks with a higher priority.
        let held_until = Some(self.later_leases_end)
            .filter(|until| context.view.lacks_leases && context.now < *until);
        if loaded && held_until.is_none() {
            if self.deadlocks.step(context, outbox) {
                self.scheduler.on_wake(context.view);
            }
            self.scheduler.step(context, &self.liveness, &self.deadlocks, outbox);
            self.growth.step(context, &self.liveness, &mut self.scheduler, outbox);
        }
        self.artifact_expiry.step(context, outbox);
        self.job_retention.step(context, outbox);
        self.kv_leases.step(context.now, outbox);
        kv_history::step(context, outbox);
        let wakes = [
            gangs_wake,
            drains_wake,
            deadlines_wake,
            shards_wake,
            self.deadlocks.next_wake(),
            self.liveness.next_wake(context.config),
            self.leases.next_wake(),
            self.time_limits.next_wake(),
            self.rounds.next_wake(),
            held_until.or_else(|| self.scheduler.next_wake(context)),
            self.artifact_expiry.next_wake(context),
            self.schedules.next_wake(context),
            self.job_retention.next_wake(context),
            self.kv_leases.next_wake(),
            kv_history::next_wake(context),
        ];
        wakes.into_iter().flatten().min()
    }
}

/// Returns the sequences of the tasks with a lease, ordered by (status, sequence).
fn leased_tasks(rows: &dyn Rows) -> Result<Vec<u64>, RowsError> {
    let mut tasks = Ok(Vec::new());
    let first = [TaskStatus::ASSIGNED as u8];
    let end = [TaskStatus::COMPLETED as u8];
    rows.scan(Table::TaskByStatus, &first, &end, &mut |key, _| {
        if let Ok(list) = &mut tasks {
            match number(key, 1) {
                Ok(task) => list.push(task),
                Err(error) => tasks = Err(error),
            }
        }
        tasks.is_ok()
    })?;
    tasks
}
