//! Ends deadlocks between trainings with sites. Proposes PreemptTask.
//!
//! Trainers are placed one by one, so each of two jobs can hold a site that the other waits for. The job
//! that comes later in the queue then gives up its trainers there. It loses nothing, because it can't close
//! a round either. This is the wound-wait rule of databases.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::sites;
use raftgrid_proto::v1::{Command_oneof_kind, JobPhase, Phase, PreemptTask, TaskRow};
use raftgrid_state_machine::RoundPolicy;

use crate::limits::SITE_WAIT_LEASES;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, View};

/// A job that has too few sites for a round.
struct Blocked<'a> {
    sequence: u64,
    priority: i32,
    wanted: BTreeSet<&'a str>,
    placed: Vec<(u64, &'a TaskRow)>,
}

impl<'a> Blocked<'a> {
    fn of(view: &'a View, sequence: u64, job: &'a JobView) -> Option<Self> {
        let spec = job.row.get_job().get_spec();
        let train = spec.get_train();
        if train.sites.is_empty() || job.row.get_job().phase != JobPhase::JOB_RUNNING {
            return None;
        }
        let placed: Vec<_> = view.tasks_of_job(sequence).filter(|(_, row)| row.open_epoch != 0).collect();
        let held: BTreeSet<&str> = placed.iter().map(|(_, row)| sites::of_trainer(row.get_task())).collect();
        let (there, wanted): (Vec<&str>, Vec<&str>) =
            (0..train.shards).filter_map(|shard| sites::of_index(train, shard)).partition(|site| held.contains(site));
        let (priority, wanted) = (spec.get_task().priority, wanted.into_iter().collect());
        (there.len() < RoundPolicy::from_job(&job.row).minimum as usize).then_some(Self {
            sequence,
            priority,
            wanted,
            placed,
        })
    }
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
        blocked.sort_by_key(|job| (Reverse(job.priority), job.sequence));
        let old = std::mem::take(&mut self.due);
        for (at, job) in blocked.iter().enumerate() {
            let due = old.get(&job.sequence).copied().unwrap_or(later);
            self.due.insert(job.sequence, if context.now < due { due } else { later });
            if context.now < due {
                continue;
            }
            for (task, row) in blocked[at + 1..].iter().flat_map(|other| &other.placed) {
                let (trainer, subject) = (row.get_task(), Subject::Task(*task));
                let is_in_the_way = job.wanted.contains(sites::of_trainer(trainer));
                if is_in_the_way && trainer.phase != Phase::PHASE_STOPPING && outbox.is_free(&subject) {
                    let (task_id, reason) = (trainer.task_id.clone(), "an earlier job waits for its site".to_owned());
                    let preempt = PreemptTask { task_id, epoch: row.open_epoch, reason, ..PreemptTask::default() };
                    outbox.put(subject, Command_oneof_kind::preempt_task(preempt));
                }
            }
        }
        self.due.values().copied().min()
    }
}
