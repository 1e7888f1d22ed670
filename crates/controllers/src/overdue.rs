//! Decides when a round has waited too long for a trainer (decision 0006).
//!
//! A worker also sends heartbeats for a trainer that hangs. So the leader compares a round with the
//! rounds before it. After twice their usual time, `shards` gives the missing shards to idle trainers
//! too. Only the speed of a job depends on this: a shard that is computed twice counts once.

use std::collections::BTreeMap;

use raftgrid_manifest::{RoundMode, RoundPolicy};

use crate::limits::COMPUTATIONS_MAX;
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, RoundView, View};

/// Returns the time after which a node without heartbeats counts as unresponsive. A trainer gets at
/// least as long.
fn heartbeat_window(context: &StepContext<'_>) -> Millis {
    context.config.heartbeat_ms * context.config.unknown_after_heartbeats
}

/// Returns when a shard that `computations` trainers work on is overdue: after two usual rounds for
/// one trainer, and after three for two.
///
/// Returns `None` if the job has no committed round yet, or if it has its own rule for slow trainers.
pub(crate) fn overdue_at(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    computations: usize,
) -> Option<Millis> {
    let policy = RoundPolicy::from_job(&job.row);
    if policy.mode != RoundMode::Sync || policy.deadline_ms > 0 || computations >= COMPUTATIONS_MAX {
        return None;
    }
    let allowed_ms = job.usual_round_ms?.max(heartbeat_window(context)) * (computations as u64 + 1);
    Some(context.now + allowed_ms.saturating_sub(context.elapsed_ms(round.row.opened_at_ms)))
}

/// Returns whether the round is overdue, and the trainer hasn't answered for a shard that it got
/// first.
pub(crate) fn has_delayed(context: &StepContext<'_>, job: &JobView, round: &RoundView, task_id: &str) -> bool {
    let mut unanswered = round.assignments.values().filter(|held| !held.answered).map(|held| held.get_assignment());
    overdue_at(context, job, round, 1).is_some_and(|at| context.now >= at)
        && unanswered.any(|assignment| !assignment.verify && assignment.task_id == task_id)
}

/// When this leader last saw progress in the open round of each job. While gradients arrive, the
/// round is only slow, and more computations would not help.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// By job: the round with its number of gradients, and since when they are the same.
    seen: BTreeMap<u64, ((u64, u32), Millis)>,
}

impl Progress {
    pub(crate) fn forget_ended_jobs(&mut self, view: &View) {
        self.seen.retain(|job, _| view.jobs.contains_key(job));
    }

    /// Notes the state of the round. Returns when it counts as stuck if no gradient arrives.
    pub(crate) fn stuck_at(&mut self, context: &StepContext<'_>, job: u64, round: &RoundView) -> Millis {
        let state = (round.row.round, round.row.accepted);
        let seen = self.seen.entry(job).or_insert((state, context.now));
        if seen.0 != state {
            *seen = (state, context.now);
        }
        seen.1 + heartbeat_window(context)
    }
}
