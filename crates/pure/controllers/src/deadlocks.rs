//! Ends deadlocks between jobs that need several of their tasks at once. Proposes PreemptTask.
//!
//! A job with sites needs some of its sites, and a job with pinned shards needs all its trainers.
//! Their tasks are placed one by one, so each of two jobs can hold a slot that the other waits for.
//! The job that comes later in the queue then gives way, and waits until the other can run. It
//! loses nothing, because it can't close a round either. This is the wound-wait rule of databases.
//! A job for which the cluster has too few workers comes last.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{
    Command_oneof_kind, JobPhase, Node, NodeRow, Phase, PreemptTask, TaskRow,
};
use raftgrid_proto::{sites, trainers};
use raftgrid_state_machine::{RoundPolicy, predicates};

use crate::limits::DEADLOCK_WAIT_LEASES;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, View};

/// Tasks with their sequences.
type Tasks<'a> = Vec<(u64, &'a TaskRow)>;

/// A job that has too few tasks on nodes for a round.
struct Blocked<'a> {
    sequence: u64,
    priority: i32,
    needs_all_tasks: bool,
    placed: Tasks<'a>,
    waiting: Tasks<'a>,
}

impl<'a> Blocked<'a> {
    fn of(view: &'a View, sequence: u64, job_view: &'a JobView) -> Option<Self> {
        let job = job_view.row.get_job();
        let spec = job.get_spec();
        let has_sites = !spec.get_train().sites.is_empty() || spec.min_at_sites > 0;
        let needs_all_tasks = job.pins_shards && !job.is_elastic();
        if !(has_sites || needs_all_tasks) || job.phase != JobPhase::JOB_RUNNING {
            return None;
        }
        let needed = view.tasks_of_job(sequence).filter(|(_, row)| match needs_all_tasks {
            true => trainers::is_essential(job, &row.get_task().task_id),
            false => sites::of_task(row.get_task()).is_some(),
        });
        let (placed, waiting) = needed.partition(|(_, row)| row.open_epoch != 0);
        let priority = spec.get_task().priority;
        let mut blocked = Self { sequence, priority, needs_all_tasks, placed, waiting };
        let lacks_tasks = needs_all_tasks || blocked.keep_missing_sites(job_view);
        (lacks_tasks && !blocked.waiting.is_empty()).then_some(blocked)
    }

    /// Forgets the waiting tasks that wouldn't help. Returns whether the job has too few sites.
    fn keep_missing_sites(&mut self, job: &JobView) -> bool {
        let spec = job.row.get_job().get_spec();
        if !spec.has_train() {
            return self.placed.len() < spec.min_at_sites as usize;
        }
        let held = sites_of(&self.placed);
        self.waiting.retain(|(_, row)| {
            sites::of_task(row.get_task()).is_some_and(|site| !held.contains(site))
        });
        let train = spec.get_train();
        let shards = (0..train.shards).filter_map(|shard| sites::of_index(train, shard));
        let minimum = RoundPolicy::from_job(&job.row).minimum as usize;
        shards.filter(|site| held.contains(site)).count() < minimum
    }

    /// Whether one of its tasks would wait even if no other job ran.
    fn lacks_a_worker(&self, view: &View) -> bool {
        self.lacks_a_worker_among(view, &|_| true)
    }

    fn lacks_a_worker_among(&self, view: &View, is_allowed: &dyn Fn(&Node) -> bool) -> bool {
        self.one_waiting_task_per_site().any(|row| {
            let task = row.get_task();
            let nodes = nodes_for(view, row).filter(|node| is_allowed(node));
            let room: u64 = nodes.map(|node| predicates::capacity_for(task, node)).sum();
            room < self.tasks_needed_like(row)
        })
    }

    /// The tasks of a job differ only in their sites.
    fn one_waiting_task_per_site(&self) -> impl Iterator<Item = &'a TaskRow> {
        let by_site = self.waiting.iter().map(|(_, row)| (sites::of_task(row.get_task()), *row));
        BTreeMap::from_iter(by_site).into_values()
    }

    fn tasks_needed_like(&self, row: &TaskRow) -> u64 {
        if !self.needs_all_tasks {
            return 1;
        }
        let site = sites::of_task(row.get_task());
        let all = self.placed.iter().chain(&self.waiting);
        all.filter(|(_, other)| sites::of_task(other.get_task()) == site).count() as u64
    }

    /// Whether it has a task on a node that `other` waits for.
    fn is_in_the_way_of(&self, other: &Self, view: &View) -> bool {
        let held: BTreeSet<&str> =
            self.placed.iter().map(|(_, row)| row.get_task().get_assigned_node_id()).collect();
        let mut wanted = other.one_waiting_task_per_site().flat_map(|row| nodes_for(view, row));
        wanted.any(|node| held.contains(node.get_node_id()))
    }
}

/// Whether the job has too few tasks for a round, and would also have with all allowed nodes.
pub(crate) fn lacks_a_worker(view: &View, job: u64, is_allowed: &dyn Fn(&Node) -> bool) -> bool {
    let blocked = view.jobs.get(&job).and_then(|row| Blocked::of(view, job, row));
    blocked.is_some_and(|blocked| blocked.lacks_a_worker_among(view, is_allowed))
}

fn sites_of<'a>(tasks: &[(u64, &'a TaskRow)]) -> BTreeSet<&'a str> {
    tasks.iter().filter_map(|(_, row)| sites::of_task(row.get_task())).collect()
}

/// Returns the nodes that would take the task if they were empty.
fn nodes_for<'a>(view: &'a View, row: &'a TaskRow) -> impl Iterator<Item = &'a Node> {
    let task = row.get_task();
    view.nodes.values().map(NodeRow::get_node).filter(|node| {
        predicates::eligible(task, node).is_ok() && predicates::could_run(task, node).is_ok()
    })
}

/// What keeps the scheduler from undoing a preemption.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Reservations {
    /// By site: the blocked job that gets it next.
    sites: BTreeMap<String, u64>,
    /// By job: the blocked job to which it has given way.
    behind: BTreeMap<u64, u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Deadlocks {
    /// When jobs that are blocked next take slots from others. The scheduler gets its chance first.
    due: Option<Millis>,
    reserved: Reservations,
}

impl Deadlocks {
    /// Returns whether the reservations have changed.
    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) -> bool {
        let view = context.view;
        let later = context.now + DEADLOCK_WAIT_LEASES * context.config.lease_ttl_ms;
        let mut blocked: Vec<_> =
            view.driven_jobs().filter_map(|(id, job)| Blocked::of(view, id, job)).collect();
        let old = self.reserved.clone();
        let is_blocked = |id: u64| blocked.iter().any(|job| job.sequence == id);
        self.reserved.sites.retain(|_, id| is_blocked(*id));
        self.reserved.behind.retain(|_, id| is_blocked(*id));
        self.due = (!blocked.is_empty()).then(|| self.due.unwrap_or(later));
        if self.due.is_some_and(|due| context.now >= due) {
            self.due = Some(later);
            blocked.sort_by_cached_key(|job| {
                (job.lacks_a_worker(view), Reverse(job.priority), job.sequence)
            });
            self.wound(view, &blocked, outbox);
        }
        self.reserved != old
    }

    /// `blocked` is in the order of the queue.
    fn wound(&mut self, view: &View, blocked: &[Blocked<'_>], outbox: &mut Outbox) {
        let old = std::mem::take(&mut self.reserved);
        let mut winners: Vec<&Blocked<'_>> = Vec::new();
        for job in blocked {
            let has_given_way_to = old.behind.get(&job.sequence);
            let winner = winners.iter().find(|winner| {
                let involves_pinned_shards = (job.needs_all_tasks || winner.needs_all_tasks)
                    && !raftgrid_base::mutant::on("pinned_shards_hold_slots");
                has_given_way_to == Some(&winner.sequence)
                    || (involves_pinned_shards && job.is_in_the_way_of(winner, view))
            });
            self.reserved.behind.extend(winner.map(|winner| (job.sequence, winner.sequence)));
            for (sequence, row) in job.placed.iter().filter(|(_, row)| !self.admits(row)) {
                give_way(*sequence, row, outbox);
            }
            if winner.is_none() && !job.lacks_a_worker(view) {
                winners.push(job);
                for site in sites_of(&job.waiting) {
                    self.reserved.sites.entry(site.to_owned()).or_insert(job.sequence);
                }
            }
        }
    }

    /// Whether the task takes nothing that is reserved for another job.
    pub(crate) fn admits(&self, row: &TaskRow) -> bool {
        let owner = sites::of_task(row.get_task()).and_then(|site| self.reserved.sites.get(site));
        owner.is_none_or(|job| *job == row.job_sequence)
            && !self.reserved.behind.contains_key(&row.job_sequence)
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.due
    }
}

fn give_way(sequence: u64, row: &TaskRow, outbox: &mut Outbox) {
    let subject = Subject::Task(sequence);
    if row.get_task().phase != Phase::PHASE_STOPPING && outbox.is_free(&subject) {
        let task_id = row.get_task().task_id.clone();
        let reason = "an earlier job waits for its slot".to_owned();
        let preempt =
            PreemptTask { task_id, epoch: row.open_epoch, reason, ..PreemptTask::default() };
        outbox.put(subject, Command_oneof_kind::preempt_task(preempt));
    }
}
