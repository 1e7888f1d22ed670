//! Deletes jobs and tasks that ended long ago, or that are too many. Proposes DeleteEnded.
//!
//! Each group of users has its own counts, so no group pushes out the jobs of another. A job or a
//! task with results stays, unless an admin has set a limit. Even then, one with a model or a
//! checkpoint is deleted only by its age. What ended within the last `RETENTION_MS_MIN` always
//! stays: its worker or client may still ask for it.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{Command_oneof_kind, DeleteEnded, RetentionClass};
use raftgrid_state_machine::OWNERS_AND_RESULTS;

use crate::config::Config;
use crate::limits::{DELETED_PER_STEP_MAX, RETENTION_MS_MIN};
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::timers::Timers;
use crate::types::Millis;
use crate::view::Ended;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    JobsWithModel,
    JobsWithFiles,
    Jobs,
    TasksWithFiles,
    Tasks,
}

const NEVER: u64 = u64::MAX;

/// A kind, and a group of users.
type ListId = (Kind, Vec<u8>);

#[derive(Debug, Default)]
pub(crate) struct JobRetention {
    /// Jobs of which a part is deleted already.
    deleting: BTreeSet<u64>,
    /// (time of the end, sequence), the oldest first.
    lists: BTreeMap<ListId, BTreeSet<(u64, u64)>>,
    /// Cluster time at which the oldest of each list is deleted.
    next: Timers<ListId>,
}

impl JobRetention {
    pub(crate) fn on_change(&mut self, config: &Config, ended: Ended) {
        let kind = match ended.class {
            RetentionClass::RETENTION_NONE | RetentionClass::RETENTION_LIVE => return,
            RetentionClass::RETENTION_DELETING => {
                return set_member(&mut self.deleting, ended.sequence, ended.present);
            }
            RetentionClass::RETENTION_TRAINING => Kind::JobsWithModel,
            RetentionClass::RETENTION_JOB_WITH_FILES => Kind::JobsWithFiles,
            RetentionClass::RETENTION_TASK_WITH_FILES => Kind::TasksWithFiles,
            RetentionClass::RETENTION_JOB => Kind::Jobs,
            RetentionClass::RETENTION_TASK => Kind::Tasks,
        };
        let id = (kind, ended.owner);
        let list = self.lists.entry(id.clone()).or_default();
        set_member(list, (ended.ended_ms, ended.sequence), ended.present);
        match list.first().map(|(ended_ms, _)| due_ms(config, kind, list.len(), *ended_ms)) {
            Some(NEVER) => self.next.clear(&id),
            Some(at) => self.next.set(id, at),
            None => {
                self.next.clear(&id);
                self.lists.remove(&id);
            }
        }
    }

    pub(crate) fn step(&self, context: &StepContext<'_>, outbox: &mut Outbox) {
        if !outbox.is_free(&Subject::Retention) {
            return;
        }
        let config = context.config;
        let now = context.cluster_ms();
        let mut delete = DeleteEnded::default();
        // One job that is half deleted must not hold up the others.
        delete.job_sequences.extend(self.deleting.iter().take(DELETED_PER_STEP_MAX));
        // Before this version, the lists don't show what has results.
        let may_delete =
            context.view.cluster_version >= OWNERS_AND_RESULTS || config.results_expire;
        let due = self.next.due(now).filter(|_| may_delete);
        let due: Vec<&ListId> = due.take(DELETED_PER_STEP_MAX).collect();
        for (id, list) in due.iter().filter_map(|id| self.lists.get_key_value(*id)) {
            let sequences = if matches!(id.0, Kind::Tasks | Kind::TasksWithFiles) {
                &mut delete.task_sequences
            } else {
                &mut delete.job_sequences
            };
            // Each list gets an equal share, so a long one doesn't hold up the others.
            let oldest = list.iter().take(DELETED_PER_STEP_MAX.div_ceil(due.len())).enumerate();
            let is_due =
                |at: usize, ended_ms: u64| due_ms(config, id.0, list.len() - at, ended_ms) <= now;
            sequences.extend(
                oldest.take_while(|(at, (ended_ms, _))| is_due(*at, *ended_ms)).map(|(_, it)| it.1),
            );
        }
        if delete.job_sequences.is_empty() && delete.task_sequences.is_empty() {
            return;
        }
        delete.ended_by_ms = now.saturating_sub(kept_ms_min(config));
        outbox.put(Subject::Retention, Command_oneof_kind::delete_ended(delete));
    }

    pub(crate) fn next_wake(&self, context: &StepContext<'_>) -> Option<Millis> {
        // What is due already waits for the answer to a proposal, which wakes the leader.
        self.next.next().filter(|at| *at > context.cluster_ms()).map(|at| context.local(at))
    }
}

fn set_member<T: Ord>(set: &mut BTreeSet<T>, member: T, present: bool) {
    if present {
        set.insert(member);
    } else {
        set.remove(&member);
    }
}

fn kept_ms_min(config: &Config) -> u64 {
    RETENTION_MS_MIN.min(config.retention_ms)
}

/// The cluster time at which the oldest of `count` is deleted.
fn due_ms(config: &Config, kind: Kind, count: usize, ended_ms: u64) -> u64 {
    let has_results = !matches!(kind, Kind::Jobs | Kind::Tasks);
    let is_counted = !has_results || (config.results_count && kind != Kind::JobsWithModel);
    if is_counted && count > config.retention_max {
        ended_ms.saturating_add(kept_ms_min(config))
    } else if !has_results || config.results_expire {
        ended_ms.saturating_add(config.retention_ms)
    } else {
        NEVER
    }
}
