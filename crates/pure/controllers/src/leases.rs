//! Task leases: expires each open lease that its worker does not renew. Proposes ExpireLease,
//! and FailJob to pause a job that probably ends its nodes.
//!
//! A quorum-confirmed heartbeat renews a lease (`liveness` calls `renew`). The new deadline counts
//! from the arrival of the heartbeat. The start of the attempt also renews the lease, because a
//! worker without a free slot may start a task long after its assignment. The lease of a
//! task is no longer renewed if its stop is overdue (`stops`).
//!
//! Leases that a new leader finds get the election grace. A new lease gets its TTL from the first
//! step that sees it. So do all leases after the leader itself was stopped, for example on a laptop
//! that slept: it couldn't have received their renewals.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{Command_oneof_kind, ExpireLease, JobPhase, Phase, TaskRow, TaskStatus};

use crate::jitter::Jitter;
use crate::limits::RETRY_PAUSE_MS;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::stop_commands::fail;
use crate::stops;
use crate::suspects;
use crate::timers::Timers;
use crate::types::{Heartbeat, HeartbeatAnswer, Millis};
use crate::view::View;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OpenLease {
    epoch: u64,
    started: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// Open leases by task.
    open: BTreeMap<u64, OpenLease>,
    deadlines: Timers<u64>,
    /// Leases seen since the last step. Their deadlines are set in the next step.
    fresh: BTreeSet<u64>,
    /// Leases whose attempt started since the last step.
    started: BTreeSet<u64>,
    /// Leases for which ExpireLease is in flight or will be retried.
    expiring: BTreeSet<u64>,
    /// Why these leases end in this step, before their deadlines.
    early: BTreeMap<u64, String>,
    /// When the next step is due at the latest, while there are leases.
    next_step: Option<Millis>,
}

impl Leases {
    pub(crate) fn on_task(&mut self, view: &View, task: u64) {
        let row = view.tasks.get(&task).filter(|row| row.open_epoch != 0);
        let open = row.map(|row| OpenLease { epoch: row.open_epoch, started: is_started(row) });
        let before = match open {
            Some(open) => self.open.insert(task, open),
            None => self.open.remove(&task),
        };
        if let (Some(open), Some(before)) = (open, before)
            && open.epoch == before.epoch
        {
            if open.started && !before.started {
                self.started.insert(task);
            }
            return;
        }
        self.deadlines.clear(&task);
        self.expiring.remove(&task);
        self.fresh.remove(&task);
        self.started.remove(&task);
        if open.is_some() {
            self.fresh.insert(task);
        }
    }

    /// Sets the deadline of leases seen since the last call to `ttl` from now. Leases whose attempt
    /// started since then get at least the same.
    pub(crate) fn start_timers(&mut self, now: Millis, ttl: Millis) {
        if self.next_step.is_some_and(|due| now > due + ttl * 2 / 3) {
            self.started.extend(self.open.keys().filter(|task| !self.expiring.contains(task)));
        }
        self.next_step = (!self.open.is_empty()).then_some(now + ttl / 3);
        for task in std::mem::take(&mut self.fresh) {
            self.deadlines.set(task, now + ttl);
        }
        for task in std::mem::take(&mut self.started) {
            self.extend_until(task, now + ttl);
        }
    }

    /// Ends the lease of a task whose machine is lost. The task starts again without a delay.
    pub(crate) fn end_early(&mut self, now: Millis, task: u64, reason: String) {
        if !self.expiring.contains(&task) {
            self.deadlines.set(task, now);
            self.early.insert(task, reason);
        }
    }

    fn extend_until(&mut self, task: u64, until: Millis) {
        if self.deadlines.get(&task).is_none_or(|deadline| deadline < until) {
            self.deadlines.set(task, until);
        }
    }

    /// Renews the leases named in a quorum-confirmed heartbeat, and adds the others to `answer`.
    pub(crate) fn renew(
        &mut self,
        context: &StepContext<'_>,
        outbox: &Outbox,
        heartbeat: &Heartbeat,
        arrived: Millis,
        answer: &mut HeartbeatAnswer,
    ) {
        let view = context.view;
        let legacy_agent =
            heartbeat.boot_nonce == 0 && heartbeat.incarnation == 0 && heartbeat.held.is_empty();
        if legacy_agent {
            for task in view.leases_of_node(&heartbeat.node_id) {
                self.extend(context, outbox, task, arrived);
            }
            return;
        }
        for (task_id, epoch) in &heartbeat.held {
            let pair = (task_id.clone(), *epoch);
            match view.task_by_id(task_id) {
                Some((task, row)) if row.open_epoch == *epoch => {
                    if row.get_task().assigned_node_id != heartbeat.node_id {
                        answer.revoked.push(pair);
                        continue;
                    }
                    if row.get_task().phase == Phase::PHASE_STOPPING {
                        answer.stopping.push(pair.clone());
                    }
                    if !self.extend(context, outbox, task, arrived) {
                        answer.not_renewed.push(pair);
                    }
                }
                // An epoch is a log position. A higher one than any position folded here belongs to
                // a lease that this leader does not know yet.
                _ if *epoch > view.newest_position => answer.not_renewed.push(pair),
                _ => answer.revoked.push(pair),
            }
        }
    }

    /// Returns `false` if the task's stop is overdue, or an expiry is in flight. The leader must
    /// then not promise the renewal.
    fn extend(
        &mut self,
        context: &StepContext<'_>,
        outbox: &Outbox,
        task: u64,
        arrived: Millis,
    ) -> bool {
        if context.view.tasks.get(&task).is_some_and(|row| stops::is_overdue(context, row)) {
            if raftgrid_base::mutant::on("overdue_stop_ends_at_once") {
                self.deadlines.set(task, arrived);
            }
            return false;
        }
        if self.expiring.contains(&task) {
            if outbox.is_busy(&Subject::Task(task)) {
                return false;
            }
            self.expiring.remove(&task);
        }
        self.extend_until(task, arrived + context.config.lease_ttl_ms);
        true
    }

    /// Proposes to expire the leases whose deadline has passed. `is_reachable` tells whether the
    /// leader hears from a node.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        is_reachable: &dyn Fn(&str) -> bool,
        jitter: &mut Jitter,
        outbox: &mut Outbox,
    ) {
        let now = context.now;
        for task in self.deadlines.pop_due(now) {
            let early = self.early.remove(&task);
            let Some(row) = context.view.tasks.get(&task) else { continue };
            // Retry until the row shows that the lease is closed.
            self.deadlines.set(task, now + RETRY_PAUSE_MS);
            let subject = Subject::Task(task);
            if !outbox.is_free(&subject) {
                continue;
            }
            self.expiring.insert(task);
            let failure = suspects::failure_reason(context, is_reachable, row);
            let expiry = || {
                format!("lease expired: node {} did not renew it", row.get_task().assigned_node_id)
            };
            let expire = ExpireLease {
                task_id: row.get_task().task_id.clone(),
                epoch: row.open_epoch,
                give_up: failure.is_some(),
                backoff_ms: match early {
                    Some(_) => 0,
                    None => jitter.backoff(context.config, row.infrastructure_failures),
                },
                reason: failure.or(early).unwrap_or_else(expiry),
                ..ExpireLease::default()
            };
            let expire = Command_oneof_kind::expire_lease(expire);
            match suspects::pause_reason(context, is_reachable, row) {
                Some(reason) => {
                    let pause = fail(&row.get_task().job_id, JobPhase::JOB_PAUSED, &reason);
                    outbox.put_batch(subject, vec![pause, expire]);
                }
                None => outbox.put(subject, expire),
            }
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        [self.deadlines.next(), self.next_step].into_iter().flatten().min()
    }
}

/// Returns whether a process of the open attempt may exist.
fn is_started(row: &TaskRow) -> bool {
    row.get_task().status == TaskStatus::RUNNING
}
