//! Ends deadlocks between jobs with sites. Proposes PreemptTask.
//!
//! Their tasks are placed one by one, so each of two jobs can hold a site that the other waits for. The job
//! that comes later in the queue then gives way there. It loses nothing, because it can't close a round
//! either. This is the wound-wait rule of databases. A job that waits for a site without a worker comes last.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::sites;
use raftgrid_proto::v1::{Command_oneof_kind, JobPhase, Phase, PreemptTask, TaskRow};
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
        if (train.sites.is_empty() && spec.min_at_sites == 0) || job.row.get_job().phase != JobPhase::JOB_RUNNING {
            return None;
        }
        let at_sites = view.tasks_of_job(sequence).filter(|(_, row)| sites::of_task(row.get_task()).is_some());
        let (placed, mut waiting): (Vec<_>, Vec<_>) = at_sites.partition(|(_, row)| row.open_epoch != 0);
        let is_blocked = if spec.has_train() {
            let held = sites_of(&placed);
            waiting.retain(|(_, row)| sites::of_task(row.get_task()).is_some_and(|site| !held.contains(site)));
            let shards = (0..train.shards).filter_map(|shard| sites::of_index(train, shard));
            shards.filter(|site| held.contains(site)).count() < RoundPolicy::from_job(&job.row).minimum as usize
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
        let has_node =
            |row: &TaskRow| view.nodes.values().any(|it| predicates::eligible(row.get_task(), it.get_node()).is_ok());
        !self.waiting.iter().all(|(_, row)| has_node(row))
    }
}

fn sites_of<'a>(tasks: &[(u64, &'a TaskRow)]) -> BTreeSet<&'a str> {
    tasks.iter().filter_map(|(_, row)| sites::of_task(row.get_task())).collect()
}

#[derive(Debug, Default)]
pub(crate) struct SiteDeadlocks {
    /// By job: when it may next take a site from others. The scheduler gets its chance first.
    due: BTreeMap<u64, Millis>,
}

impl SiteDeadlocks {
    /// Returns when to run again.
    pub(crate) fn step(&mut self, context: &StepContext<'_>, outbox: &mut Outbox) -> Option<Millis> {
        let (view, later) = (context.view, context.now + SITE_WAIT_LEASES * context.config.lease_ttl_ms);
        let mut blocked: Vec<_> = view.driven_jobs().filter_map(|(id, job)| Blocked::of(view, id, job)).collect();
        self.due = blocked.iter().map(|job| (job.sequence, *self.due.get(&job.sequence).unwrap_or(&later))).collect();
        if self.due.values().any(|due| *due <= context.now) {
            blocked.sort_by_cached_key(|job| (job.lacks_a_worker(view), Reverse(job.priority), job.sequence));
            for (at, job) in blocked.iter().enumerate() {
                let Some(due) = self.due.get_mut(&job.sequence).filter(|due| **due <= context.now) else { continue };
                *due = later;
                if !job.lacks_a_worker(view) {
                    make_way(job, &blocked[at + 1..], outbox);
                }
            }
        }
        self.due.values().copied().min()
    }
}

fn make_way(job: &Blocked<'_>, others: &[Blocked<'_>], outbox: &mut Outbox) {
    let wanted = sites_of(&job.waiting);
    for (sequence, row) in others.iter().flat_map(|other| &other.placed) {
        let (task, subject) = (row.get_task(), Subject::Task(*sequence));
        let is_in_the_way = sites::of_task(task).is_some_and(|site| wanted.contains(site));
        if is_in_the_way && task.phase != Phase::PHASE_STOPPING && outbox.is_free(&subject) {
            let (task_id, reason) = (task.task_id.clone(), "another job waits for its site".to_owned());
            let preempt =
                PreemptTask { task_id, epoch: row.open_epoch, reason, gives_way: true, ..PreemptTask::default() };
            outbox.put(subject, Command_oneof_kind::preempt_task(preempt));
        }
    }
}
