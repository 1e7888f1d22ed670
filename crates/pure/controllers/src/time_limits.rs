//! Ends tasks that exceed a timeout or deadline. Proposes CancelTask and ExpireLease.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{CancelTask, Command_oneof_kind, ExpireLease, Phase, TaskRow, TaskStatus};

use crate::jitter::Jitter;
use crate::limits::DEADLINE_CHECK_MS;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::stops::is_storing;
use crate::types::Millis;
use crate::view::View;

/// The reason in the record of an attempt that didn't start within its `start_timeout`.
pub const START_TIMEOUT_PASSED: &str = "start_timeout passed";

#[derive(Debug, Default)]
pub(crate) struct TimeLimits {
    /// Tasks with a timeout or deadline in their spec.
    timed: BTreeSet<u64>,
    /// For timed tasks on a node: the open lease epoch, and when this leader first saw it.
    leased: BTreeMap<u64, (u64, Millis)>,
    next_check: Millis,
}

impl TimeLimits {
    pub(crate) fn on_task(&mut self, view: &View, task: u64) {
        let is_stopping = |row: &TaskRow| row.get_task().phase == Phase::PHASE_STOPPING;
        if view.tasks.get(&task).is_some_and(|row| is_timed(row) && !is_stopping(row)) {
            self.timed.insert(task);
        } else {
            self.timed.remove(&task);
        }
    }

    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        jitter: &mut Jitter,
        outbox: &mut Outbox,
    ) {
        let now = context.now;
        let view = context.view;
        let cluster_ms = context.cluster_ms();
        if self.timed.is_empty() || now < self.next_check {
            return;
        }
        self.next_check = now + DEADLINE_CHECK_MS;
        self.leased.retain(|task, _| self.timed.contains(task));
        for task in &self.timed {
            let Some(row) = view.tasks.get(task) else { continue };
            let leased = self.leased.entry(*task).or_insert((row.open_epoch, now));
            if leased.0 != row.open_epoch {
                *leased = (row.open_epoch, now);
            }
            let started_ms =
                u64::try_from(row.get_task().started_at).unwrap_or(0).saturating_mul(1_000);
            let ran_ms = context.elapsed_ms(started_ms);
            let Some(end) = deadline(row, cluster_ms, now - leased.1, ran_ms) else { continue };
            let subject = Subject::Task(*task);
            if outbox.is_free(&subject) {
                let backoff_ms = jitter.backoff(context.config, row.infrastructure_failures);
                outbox.put(subject, end.command(row, backoff_ms));
            }
        }
    }

    pub(crate) fn next_wake(&self) -> Option<Millis> {
        (!self.timed.is_empty()).then_some(self.next_check)
    }
}

fn is_timed(row: &TaskRow) -> bool {
    let spec = row.get_task().get_spec();
    let times =
        [spec.start_timeout_ms, spec.run_timeout_ms, spec.deadline_unix_ms, spec.queue_ttl_ms];
    times.iter().any(|time| *time != 0)
}

/// What to do with a task that ran out of time.
#[derive(Debug, PartialEq, Eq)]
enum End {
    Cancel(&'static str),
    /// Close the lease, so that another node can start the task.
    Expire(&'static str),
}

impl End {
    fn command(&self, row: &TaskRow, backoff_ms: u64) -> Command_oneof_kind {
        match self {
            End::Cancel(reason) => Command_oneof_kind::cancel_task(CancelTask {
                task_id: row.get_task().task_id.clone(),
                reason: (*reason).to_owned(),
                timed_out: true,
                ..CancelTask::default()
            }),
            End::Expire(reason) => Command_oneof_kind::expire_lease(ExpireLease {
                task_id: row.get_task().task_id.clone(),
                epoch: row.open_epoch,
                reason: (*reason).to_owned(),
                backoff_ms,
                ..ExpireLease::default()
            }),
        }
    }
}

/// Returns the action for a task that exceeded one of its limits. `leased_ms` is how long this
/// leader has known the open lease, and `ran_ms` the time since the task started.
fn deadline(row: &TaskRow, cluster_ms: u64, leased_ms: u64, ran_ms: u64) -> Option<End> {
    let task = row.get_task();
    let spec = task.get_spec();
    let passed = |limit: u64, time: u64| limit != 0 && time >= limit;
    let queued_ms = cluster_ms.saturating_sub(row.submitted_at_ms);
    if spec.deadline_unix_ms != 0 && cluster_ms >= spec.deadline_unix_ms {
        return Some(End::Cancel("deadline passed"));
    }
    match task.status {
        // `queue_ttl` counts only while the task waits for a node, not while it is suspended or
        // waits for other tasks.
        TaskStatus::PENDING
            if !matches!(task.phase, Phase::PHASE_SUSPENDED | Phase::PHASE_BLOCKED)
                && passed(spec.queue_ttl_ms, queued_ms) =>
        {
            Some(End::Cancel("queue_ttl passed"))
        }
        TaskStatus::ASSIGNED if passed(spec.start_timeout_ms, leased_ms) => {
            Some(End::Expire(START_TIMEOUT_PASSED))
        }
        TaskStatus::RUNNING if passed(spec.run_timeout_ms, ran_ms) && !is_storing(row) => {
            Some(End::Cancel("run_timeout passed"))
        }
        TaskStatus::PENDING
        | TaskStatus::ASSIGNED
        | TaskStatus::RUNNING
        | TaskStatus::COMPLETED
        | TaskStatus::FAILED => None,
    }
}
