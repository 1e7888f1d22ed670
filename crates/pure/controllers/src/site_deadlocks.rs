//! Ends deadlocks between jobs with sites. Proposes PreemptTask.
//!
//! Their tasks are placed one by one, so each of two jobs can hold a site that the other waits for.
//! The job that comes later in the queue then gives way there, and the site is reserved for the
//! other. It loses nothing, because it can't close a round either. This is the wound-wait rule of
//! databases. A job that waits for a site without a worker comes last.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::sites;
use raftgrid_proto::v1::{
    Command_oneof_kind, JobPhase, Node, NodeRow, Phase, PreemptTask, TaskRow,
};
use raftgrid_state_machine::{RoundPolicy, predicates};

use crate::limits::SITE_WAIT_LEASES;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, View};

/// A job that has too few sites for a round.
struct Blocked<'a> {
    sequence: u64,
    priority: i32,
    placed: Vec<(u64, &'a TaskRow)>,
    waiting: Vec<(u64, &'a TaskRow)>,
}

impl<'a> Blocked<'a> {
    fn of(view: &'a View, sequence: u64, job: &'a JobView) -> Option<Self> {
        let spec = job.row.get_job().get_spec();
        let train = spec.get_train();
        if (train.sites.is_empty() && spec.min_at_sites == 0)
            || job.row.get_job().phase != JobPhase::JOB_RUNNING
        {
            return None;
        }
        let at_sites =
            view.tasks_of_job(sequence).filter(|(_, row)| sites::of_task(row.get_task()).is_some());
        let (placed, mut waiting): (Vec<_>, Vec<_>) =
            at_sites.partition(|(_, row)| row.open_epoch != 0);
        let is_blocked = if spec.has_train() {
            let held = sites_of(&placed);
            waiting.retain(|(_, row)| {
                sites::of_task(row.get_task()).is_some_and(|site| !held.contains(site))
            });
            let shards = (0..train.shards).filter_map(|shard| sites::of_index(train, shard));
            shards.filter(|site| held.contains(site)).count()
                < RoundPolicy::from_job(&job.row).minimum as usize
        } else {
            placed.len() < spec.min_at_sites as usize
        };
        (is_blocked && !waiting.is_empty()).then_some(Self {
            sequence,
            priority: spec.get_task().priority,
            placed,
            waiting,
        })
    }

    /// Whether one of its tasks would wait even if no other job ran.
    fn lacks_a_worker(&self, view: &View) -> bool {
        let has_node = |row: &TaskRow| {
            let task = row.get_task();
            let mut nodes = view.nodes.values().map(NodeRow::get_node);
            nodes.any(|node| {
                predicates::eligible(task, node).is_ok()
                    && predicates::has_room(task, &idle(node)).is_ok()
            })
        };
        !self.waiting.iter().all(|(_, row)| has_node(row))
    }
}

fn sites_of<'a>(tasks: &[(u64, &'a TaskRow)]) -> BTreeSet<&'a str> {
    tasks.iter().filter_map(|(_, row)| sites::of_task(row.get_task())).collect()
}

fn idle(node: &Node) -> Node {
    let mut node = node.clone();
    node.clear_allocated();
    node.gpus.iter_mut().for_each(|gpu| gpu.is_taken = false);
    node
}

#[derive(Debug, Default)]
pub(crate) struct SiteDeadlocks {
    /// When jobs that are blocked next take sites from others. The scheduler gets its chance first.
    due: Option<Millis>,
    /// By site: the blocked job that gets it next.
    reserved: BTreeMap<String, u64>,
}

impl SiteDeadlocks {
    /// Returns whether the reservations have changed.
    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) -> bool {
        let view = context.view;
        let later = context.now + SITE_WAIT_LEASES * context.config.lease_ttl_ms;
        let mut blocked: Vec<_> =
            view.driven_jobs().filter_map(|(id, job)| Blocked::of(view, id, job)).collect();
        let old = std::mem::take(&mut self.reserved);
        self.due = (!blocked.is_empty()).then(|| self.due.unwrap_or(later));
        if self.due.is_none_or(|due| context.now < due) {
            self.reserved.extend(
                old.clone()
                    .into_iter()
                    .filter(|(_, id)| blocked.iter().any(|job| job.sequence == *id)),
            );
            return self.reserved != old;
        }
        self.due = Some(later);
        blocked.sort_by_cached_key(|job| {
            (job.lacks_a_worker(view), Reverse(job.priority), job.sequence)
        });
        for job in &blocked {
            job.placed
                .iter()
                .filter(|(_, row)| !self.admits(row))
                .for_each(|(id, row)| give_way(*id, row, outbox));
            for site in sites_of(&job.waiting).into_iter().filter(|_| !job.lacks_a_worker(view)) {
                self.reserved.entry(site.to_owned()).or_insert(job.sequence);
            }
        }
        self.reserved != old
    }

    /// Whether the task's site isn't reserved for another job.
    pub(crate) fn admits(&self, row: &TaskRow) -> bool {
        let job = sites::of_task(row.get_task()).and_then(|site| self.reserved.get(site));
        job.is_none_or(|job| *job == row.job_sequence)
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        self.due
    }
}

fn give_way(sequence: u64, row: &TaskRow, outbox: &mut Outbox) {
    let subject = Subject::Task(sequence);
    if row.get_task().phase != Phase::PHASE_STOPPING && outbox.is_free(&subject) {
        let task_id = row.get_task().task_id.clone();
        let reason = "another job waits for its site".to_owned();
        let preempt =
            PreemptTask { task_id, epoch: row.open_epoch, reason, ..PreemptTask::default() };
        outbox.put(subject, Command_oneof_kind::preempt_task(preempt));
    }
}
