//! Deletes jobs and tasks that ended long ago, or that are too many. Proposes DeleteEnded.
//!
//! Each group has a limit of its own, so that thousands of short tasks never push out a training
//! job with its model. What ended within the last `HISTORY_MS_MIN` always stays: its worker or
//! client may still ask for it.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{Command_oneof_kind, DeleteEnded, HistoryGroup};

use crate::limits::{DELETED_PER_STEP_MAX, HISTORY_MS_MIN};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::Ended;

#[derive(Debug, Default)]
pub(crate) struct History {
    /// Jobs of which a part is deleted already.
    deleting: BTreeSet<u64>,
    /// (time of the end, sequence), the oldest first.
    trainings: BTreeSet<(u64, u64)>,
    jobs: BTreeSet<(u64, u64)>,
    tasks: BTreeSet<(u64, u64)>,
}

impl History {
    pub(crate) fn on_change(&mut self, ended: &Ended) {
        let key = (ended.ended_ms, ended.sequence);
        let group = match ended.group {
            HistoryGroup::HISTORY_NONE | HistoryGroup::HISTORY_LIVE => return,
            HistoryGroup::HISTORY_DELETING => {
                if ended.present {
                    self.deleting.insert(ended.sequence);
                } else {
                    self.deleting.remove(&ended.sequence);
                }
                return;
            }
            HistoryGroup::HISTORY_TRAINING => &mut self.trainings,
            HistoryGroup::HISTORY_JOB => &mut self.jobs,
            HistoryGroup::HISTORY_TASK => &mut self.tasks,
        };
        if ended.present {
            group.insert(key);
        } else {
            group.remove(&key);
        }
    }

    pub(crate) fn step(&self, context: &StepContext<'_>, outbox: &mut Outbox) {
        if !outbox.is_free(&Subject::History) {
            return;
        }
        let due = |group: &BTreeSet<(u64, u64)>| -> Vec<u64> {
            let due = group.iter().take(DELETED_PER_STEP_MAX).enumerate();
            due.take_while(|(at, (ended_ms, _))| is_due(context, group.len() - at, *ended_ms))
                .map(|(_, (_, sequence))| *sequence)
                .collect()
        };
        // One job that is half deleted must not hold up the others.
        let mut jobs: Vec<u64> = self.deleting.iter().take(DELETED_PER_STEP_MAX).copied().collect();
        jobs.extend(due(&self.trainings));
        jobs.extend(due(&self.jobs));
        jobs.truncate(DELETED_PER_STEP_MAX);
        let tasks = due(&self.tasks);
        if jobs.is_empty() && tasks.is_empty() {
            return;
        }
        let ended_by_ms = context.cluster_ms().saturating_sub(HISTORY_MS_MIN.min(context.config.history_ms));
        let delete = DeleteEnded { job_sequences: jobs, task_sequences: tasks, ended_by_ms, ..DeleteEnded::default() };
        outbox.put(Subject::History, Command_oneof_kind::delete_ended(delete));
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        let first =
            |group: &BTreeSet<(u64, u64)>| group.first().map(|(ended_ms, _)| due_ms(context, group.len(), *ended_ms));
        // What is due already waits for the answer to a proposal, which wakes the leader.
        let next = [first(&self.trainings), first(&self.jobs), first(&self.tasks)].into_iter().flatten();
        next.filter(|at| *at > context.cluster_ms()).min().map(|at| context.local(at))
    }
}

/// The cluster time at which the oldest of `count` is deleted.
fn due_ms(context: &StepContext<'_>, count: usize, ended_ms: u64) -> u64 {
    let kept_ms = match count > context.config.history_max {
        true => HISTORY_MS_MIN.min(context.config.history_ms),
        false => context.config.history_ms,
    };
    ended_ms.saturating_add(kept_ms)
}

fn is_due(context: &StepContext<'_>, count: usize, ended_ms: u64) -> bool {
    due_ms(context, count, ended_ms) <= context.cluster_ms()
}
