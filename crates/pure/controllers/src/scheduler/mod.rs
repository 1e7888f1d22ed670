//! The scheduler: assigns pending tasks to nodes. It feeds rows to the planner and proposes the
//! planner's decisions as Assign and PreemptTask.
//!
//! | file | contents |
//! |---|---|
//! | `planner` | the order in which tasks are tried, and the resulting plan |
//! | `choice` | the node for one task |
//! | `bars` | the nodes that a task avoids |
//! | `reservations` | nodes reserved for a task or gang that waits |
//! | `shapes` | groups of waiting tasks with equal requirements |
//! | `hosts` | nodes ordered by load, and searches in that order |
//! | `share` | queues: which one is next, and their quotas |
//! | `gangs` | tasks that must be placed together |
//! | `places` | the former nodes and ranks of a gang that starts again |
//! | `spread` | spreading tasks over an attribute of nodes |
//! | `preemption` | which running tasks must make room |
//! | `explanation` | why a task waits |
//!
//! Crate `state-machine` defines whether a node may run a task. The same check guards the Assign
//! command.

mod bars;
mod choice;
mod explanation;
mod gangs;
mod hosts;
mod places;
mod planner;
mod preemption;
mod reservations;
mod reserved_nodes;
mod shapes;
mod share;
mod spread;

use std::collections::{BTreeMap, BTreeSet};

use protobuf::RepeatedField;
use raftgrid_proto::v1::{
    Assign, Assignment, Command_oneof_kind, Node, Phase, PreemptTask, TaskRow, TaskStatus,
};
use raftgrid_state_machine::predicates;

use crate::deadlocks::Deadlocks;
use crate::jobs;
use crate::limits::{HELD_BACK_CHECK_MS, HOSTS_REINDEXED_MAX, PASS_PLACED_MAX};
use crate::liveness::Liveness;
use crate::outbox::{Outbox, Subject, Verdict};
use crate::step_context::StepContext;
use crate::suspects;
use crate::timers::Timers;
use crate::types::{Explanation, Millis};
use crate::view::View;

pub use planner::{Gate, Placement, Plan, Planner};

#[derive(Debug, Default)]
pub(crate) struct Scheduler {
    planner: Planner,
    /// Cluster time at which the retry delay of a failed task ends, or at which a task that is held
    /// back is checked again.
    backoffs: Timers<u64>,
    /// Tasks whose subject was busy. They are queued again when a subject becomes free.
    not_admitted: BTreeSet<u64>,
    /// Tasks that their job does not want now, by job. They are queued again when the job changes.
    unwanted: BTreeMap<u64, BTreeSet<u64>>,
    /// Gangs that are being assigned: the job, and its tasks.
    gangs: BTreeMap<u64, Vec<u64>>,
    /// Tasks whose preemption is in flight.
    victims: BTreeSet<u64>,
    /// Whether the last pass stopped before the end of its sweep.
    more: bool,
    /// Nodes whose row, load or reachability changed since the last step.
    touched: BTreeSet<String>,
    /// By job with black holes: the barred nodes with which its waiting tasks were queued.
    barred: BTreeMap<u64, BTreeSet<String>>,
    /// Cluster time of the last step.
    cluster_ms: u64,
}

/// Answers the planner's questions from the leader's state.
struct LeaderGate<'a> {
    context: &'a StepContext<'a>,
    liveness: &'a Liveness,
    deadlocks: &'a Deadlocks,
    outbox: &'a Outbox,
}

impl Gate for LeaderGate<'_> {
    fn is_reachable(&mut self, node_id: &str) -> bool {
        self.liveness.takes_tasks(self.context, node_id)
    }

    fn admits(&mut self, task: u64) -> bool {
        let view = self.context.view;
        let Some(row) = view.tasks.get(&task) else { return false };
        let gang_is_free =
            row.gang.is_none() || self.outbox.is_free(&Subject::Job(row.job_sequence));
        gang_is_free
            && self.outbox.is_free(&Subject::Task(task))
            && jobs::wants_tasks(view, row)
            && self.deadlocks.admits(row)
    }
}

impl Scheduler {
    pub(crate) fn on_task(&mut self, view: &View, task: u64) {
        self.backoffs.clear(&task);
        self.not_admitted.remove(&task);
        self.victims.remove(&task);
        let Some(row) = view.tasks.get(&task) else {
            self.planner.release(task);
            self.planner.remove(task);
            return;
        };
        if row.open_epoch != 0 {
            self.planner.hold(row);
            return;
        }
        self.planner.release(task);
        self.planner.remove(task);
        match row.get_task().phase {
            Phase::PHASE_BACKOFF if row.get_task().status == TaskStatus::PENDING => self.delay(row),
            Phase::PHASE_QUEUED if suspects::is_requeued_member(row) => self.delay(row),
            Phase::PHASE_QUEUED if row.get_task().status == TaskStatus::PENDING => {
                self.enqueue(view, row)
            }
            Phase::PHASE_QUEUED
            | Phase::PHASE_BACKOFF
            | Phase::PHASE_BLOCKED
            | Phase::PHASE_SUSPENDED
            | Phase::PHASE_LEASED
            | Phase::PHASE_ACTIVE
            | Phase::PHASE_STOPPING
            | Phase::PHASE_COMPLETED
            | Phase::PHASE_ERROR
            | Phase::PHASE_RETRIES_EXHAUSTED
            | Phase::PHASE_CANCELLED
            | Phase::PHASE_DEADLINE
            | Phase::PHASE_LOST
            | Phase::PHASE_DEPENDENCY_FAILED => {}
        }
    }

    /// Lets `step` enqueue the task when its retry delay is over and it isn't held back.
    fn delay(&mut self, row: &TaskRow) {
        self.backoffs.set(row.sequence, row.not_before_ms);
        if let Some(gang) = row.gang.as_ref() {
            self.planner.wait_for(row.job_sequence, gang.min_members, row.sequence);
        }
    }

    fn enqueue(&mut self, view: &View, row: &TaskRow) {
        self.planner.add(row, &bars::avoided_nodes(view, row, self.cluster_ms));
    }

    pub(crate) fn on_node(&mut self, node_id: &str) {
        self.touched.insert(node_id.to_owned());
    }

    /// Nodes became reachable again, or their load changed.
    pub(crate) fn on_liveness_changed(&mut self, nodes: BTreeSet<String>) {
        self.touched.extend(nodes);
    }

    pub(crate) fn on_queue(&mut self, view: &View, name: &str) {
        self.planner.put_queue(name, view.queues.get(name).cloned());
    }

    /// The job's row changed, so it may want tasks again.
    pub(crate) fn on_job(&mut self, view: &View, job: u64) {
        let tasks = self.unwanted.remove(&job).unwrap_or_default();
        self.requeue(view, tasks);
        self.update_barred(view, job);
    }

    /// Queues the waiting tasks of a job again if it bars other nodes now.
    fn update_barred(&mut self, view: &View, job: u64) {
        let holes = bars::barred_nodes(view, job, self.cluster_ms);
        let nodes = BTreeSet::from_iter(holes.iter().map(|hole| hole.node_id.clone()));
        if self.barred.remove(&job).unwrap_or_default() != nodes {
            for (task, _) in view.tasks_of_job(job).filter(|(_, row)| is_waiting(row)) {
                self.on_task(view, task);
            }
        }
        if !bars::black_holes(view, job, self.cluster_ms).is_empty() {
            self.barred.insert(job, nodes);
        }
    }

    /// A subject or a site became free.
    pub(crate) fn on_wake(&mut self, view: &View) {
        let tasks = std::mem::take(&mut self.not_admitted);
        self.requeue(view, tasks);
    }

    fn requeue(&mut self, view: &View, tasks: BTreeSet<u64>) {
        for task in tasks {
            if let Some(row) = view.tasks.get(&task).filter(|row| is_waiting(row)) {
                self.enqueue(view, row);
            }
        }
    }

    fn postpone(&mut self, view: &View, task: u64) {
        match view.tasks.get(&task) {
            Some(row) if !jobs::wants_tasks(view, row) => {
                self.unwanted.entry(row.job_sequence).or_default().insert(task);
            }
            Some(_) => {
                self.not_admitted.insert(task);
            }
            None => {}
        }
    }

    /// Runs one scheduling pass.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        deadlocks: &Deadlocks,
        outbox: &mut Outbox,
    ) {
        let view = context.view;
        let is_reachable = |node_id: &str| liveness.is_reachable(context, node_id);
        self.cluster_ms = context.cluster_ms();
        for job in Vec::from_iter(self.barred.keys().copied()) {
            self.update_barred(view, job);
        }
        for task in self.backoffs.pop_due(context.cluster_ms()) {
            let Some(row) = view.tasks.get(&task) else { continue };
            if suspects::hold_reason(context, &is_reachable, row).is_some() {
                self.backoffs.set(task, context.cluster_ms() + HELD_BACK_CHECK_MS);
            } else {
                self.enqueue(view, row);
            }
        }
        let unread = !self.refresh_nodes(context, liveness);
        self.planner.on_time(context.now);
        // If the outbox is full, its replies trigger the next step.
        self.more = unread;
        if !self.planner.has_work() || !outbox.has_capacity() {
            return;
        }
        let mut gate = LeaderGate { context, liveness, deadlocks, outbox };
        let plan = self.planner.plan(context.now, PASS_PLACED_MAX, &mut gate);
        self.more = plan.more || unread;
        plan.not_admitted.iter().for_each(|task| self.postpone(view, *task));
        for placement in plan.placements {
            self.propose(view, placement, outbox);
        }
        for task in plan.victims {
            self.preempt(view, task, outbox);
        }
    }

    /// Returns `false` if more nodes changed than one step reads.
    fn refresh_nodes(&mut self, context: &StepContext<'_>, liveness: &Liveness) -> bool {
        for _ in 0..HOSTS_REINDEXED_MAX {
            let Some(node_id) = self.touched.pop_first() else { return true };
            match context.view.nodes.get(&node_id) {
                Some(row) => {
                    let mut node = row.get_node().clone();
                    (node.cpu_usage, node.memory_usage) = liveness.load(&node_id);
                    self.planner.put_node(&node, liveness.takes_tasks(context, &node_id));
                }
                None => self.planner.remove_node(&node_id),
            }
        }
        self.touched.is_empty()
    }

    fn propose(&mut self, view: &View, placement: Placement, outbox: &mut Outbox) {
        let id = |task: &u64| view.tasks.get(task).map(|row| row.get_task().task_id.clone());
        let assignments = placement.tasks.iter().filter_map(|(task, node_id)| {
            Some(Assignment {
                task_id: id(task)?,
                node_id: node_id.clone(),
                ..Assignment::default()
            })
        });
        let assign = Assign {
            assignments: RepeatedField::from_vec(assignments.collect()),
            ..Assign::default()
        };
        let subject = match (placement.gang, placement.tasks.first()) {
            (Some(job), _) => {
                self.gangs.insert(job, placement.tasks.iter().map(|(task, _)| *task).collect());
                Subject::Job(job)
            }
            (None, Some((task, _))) => Subject::Task(*task),
            (None, None) => return,
        };
        outbox.put(subject, Command_oneof_kind::assign(assign));
    }

    fn preempt(&mut self, view: &View, task: u64, outbox: &mut Outbox) {
        let row = view.tasks.get(&task);
        let (Some(row), Some(epoch)) = (row, self.planner.epoch_of(task)) else { return };
        if !outbox.is_free(&Subject::Task(task)) {
            self.planner.cancel_preemption(task);
            return;
        }
        self.victims.insert(task);
        outbox
            .put(Subject::Task(task), preempt(row, epoch, "preempted to make room for other work"));
    }

    /// Handles the reply to a proposal about the task. A refused or lost Assign releases the
    /// planned resources.
    pub(crate) fn on_reply(&mut self, view: &View, task: u64, verdict: &Verdict) {
        match verdict {
            Verdict::Accepted => {}
            Verdict::Refused(_) | Verdict::Lost => {
                if self.victims.remove(&task) {
                    self.planner.cancel_preemption(task);
                }
                self.withdraw(view, task);
            }
        }
    }

    /// Like `on_reply`, for the Assign of a gang.
    pub(crate) fn on_job_reply(&mut self, view: &View, job: u64, verdict: &Verdict) {
        let Some(tasks) = self.gangs.remove(&job) else { return };
        match verdict {
            Verdict::Accepted => {}
            Verdict::Refused(_) | Verdict::Lost => {
                tasks.into_iter().for_each(|task| self.withdraw(view, task))
            }
        }
    }

    fn withdraw(&mut self, view: &View, task: u64) {
        if !self.planner.is_underway(task) {
            return;
        }
        self.planner.release(task);
        match view.tasks.get(&task) {
            Some(row) if is_waiting(row) => self.enqueue(view, row),
            _ => self.planner.remove(task),
        }
    }

    /// Explains why a task is not placed. Returns `None` if the task does not wait for a node.
    pub(crate) fn explain(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        task_id: &str,
    ) -> Option<Explanation> {
        while !self.refresh_nodes(context, liveness) {}
        let (task, row) = context.view.task_by_id(task_id)?;
        let is_waiting = match row.get_task().phase {
            Phase::PHASE_QUEUED => true,
            Phase::PHASE_BACKOFF => row.not_before_ms <= context.cluster_ms(),
            _ => false,
        };
        if row.get_task().status != TaskStatus::PENDING || !is_waiting {
            return None;
        }
        let avoided = &bars::avoided_nodes(context.view, row, context.cluster_ms());
        let is_reachable = |node_id: &str| liveness.is_reachable(context, node_id);
        let mut answer = self.planner.explain(row, avoided, &is_reachable);
        if !jobs::wants_tasks(context.view, row) {
            answer.summary = "its job is paused or has ended".to_owned();
        } else if let Some(summary) = why_outside_of_its_gang(context.view, row) {
            answer.summary = summary.to_owned();
        } else if self.planner.is_underway(task) {
            answer.summary = "it is being assigned".to_owned();
        } else if self.backoffs.get(&task).is_some() {
            answer.summary =
                suspects::hold_reason(context, &is_reachable, row).unwrap_or(answer.summary);
        }
        Some(answer)
    }

    /// Whether a waiting member of a running gang would fit now. The free node may be one that the
    /// gang has left after a failure, so it then waits until it has forgotten that.
    pub(crate) fn has_room_for_member(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        member: &TaskRow,
    ) -> bool {
        let fits = |it: Explanation| it.quota.is_none() && it.gang.is_some_and(|(_, fit)| fit > 0);
        bars::black_holes(context.view, member.job_sequence, context.cluster_ms()).is_empty()
            && self.explain(context, liveness, &member.get_task().task_id).is_some_and(fits)
    }

    /// Returns whether the node of a task with a lease could run a waiting task. Tasks of its own
    /// job count only if they have work to continue.
    pub(crate) fn is_node_wanted(&self, view: &View, holder: &TaskRow) -> bool {
        let Some(node) = view.nodes.get(&holder.get_task().assigned_node_id) else { return false };
        let is_new_sibling = |row: &TaskRow| {
            let is_sibling = row.job_sequence != 0 && row.job_sequence == holder.job_sequence;
            is_sibling && row.get_task().attempt == 0
        };
        let waiting = self.planner.waiting_for(node.get_node());
        waiting.filter_map(|task| view.tasks.get(&task)).any(|row| !is_new_sibling(row))
    }

    /// Returns whether a gang waits, and the node could run one of its members.
    pub(crate) fn has_gang_for(&self, node: &Node) -> bool {
        let gangs = self.planner.shapes.iter().filter(|shape| shape.gang.is_some());
        gangs.filter(|shape| !shape.waiting.is_empty()).any(|shape| {
            predicates::eligible(&shape.task, node).is_ok()
                && predicates::could_run(&shape.task, node).is_ok()
        })
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        let backoff_end = self.backoffs.next().map(|at| context.local(at));
        let more = self.more.then_some(context.now);
        [backoff_end, more, self.planner.next_wake()].into_iter().flatten().min()
    }
}

/// Returns `None` unless the gang of this waiting task runs without it.
fn why_outside_of_its_gang(view: &View, row: &TaskRow) -> Option<&'static str> {
    row.gang.as_ref()?;
    let mut members = view.tasks_of_job(row.job_sequence);
    members.find(|(_, it)| it.get_task().phase == Phase::PHASE_ACTIVE)?;
    Some(match row.get_task().get_spec().has_checkpoints() {
        true => "its gang runs without it; it joins after a checkpoint if a node is free",
        false => "its gang runs without it; it joins only if the gang starts again",
    })
}

/// Returns whether the row shows the task as queued. A retry delay may still be running.
fn is_waiting(row: &TaskRow) -> bool {
    let task = row.get_task();
    task.status == TaskStatus::PENDING
        && matches!(task.phase, Phase::PHASE_QUEUED | Phase::PHASE_BACKOFF)
}

/// Builds a PreemptTask. Also used for tasks on draining nodes.
pub(crate) fn preempt(row: &TaskRow, epoch: u64, reason: &str) -> Command_oneof_kind {
    Command_oneof_kind::preempt_task(PreemptTask {
        task_id: row.get_task().task_id.clone(),
        epoch,
        reason: reason.to_owned(),
        ..PreemptTask::default()
    })
}
