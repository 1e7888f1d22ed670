//! Detects stragglers: shards for which a round has waited too long (decision 0006).
//!
//! A worker also sends heartbeats for a trainer that hangs. So the leader compares a round with the
//! rounds before it. After twice their usual time, `shards` gives the missing shards to idle
//! trainers too. Only the speed of a job depends on this: a shard that is computed twice counts
//! once.
//!
//! A round takes several steps if a trainer has several shards. So the usual time is too generous
//! for a trainer that is still at its first step. The leader also compares such a trainer with the
//! other trainers of the round.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{AssignmentRow, ShardAssignment};
use raftgrid_state_machine::RoundPolicy;

use crate::limits::COMPUTATIONS_MAX;
use crate::step_context::StepContext;
use crate::types::Millis;
use crate::view::{JobView, RoundView, View};

/// Returns the time after which a node without heartbeats counts as unresponsive. A trainer gets at
/// least as long.
pub(crate) fn heartbeat_window(context: &StepContext<'_>) -> Millis {
    context.config.heartbeat_ms * context.config.unknown_after_heartbeats
}

/// Returns how long a round of the job usually takes. Returns `None` if the job has no committed
/// round yet, or if it handles slow trainers with a deadline.
fn usual_ms(context: &StepContext<'_>, job: &JobView) -> Option<u64> {
    let has_deadline = RoundPolicy::from_job(&job.row).deadline_ms != 0;
    if has_deadline {
        return None;
    }
    Some(job.usual_round_ms?.max(heartbeat_window(context)))
}

/// Returns when the round has been open for `open_ms`, or now if that time has passed.
fn open_for(context: &StepContext<'_>, round: &RoundView, open_ms: u64) -> Millis {
    context.now + open_ms.saturating_sub(context.elapsed_ms(round.row.opened_at_ms))
}

/// Returns when a shard that `computations` trainers work on is a straggler: after two usual rounds
/// for one trainer, and after three for two. Returns `None` if it never is.
pub(crate) fn straggles_at(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    computations: usize,
) -> Option<Millis> {
    if computations >= COMPUTATIONS_MAX {
        return None;
    }
    let usual_ms = usual_ms(context, job)?;
    Some(open_for(context, round, usual_ms * (computations as u64 + 1)))
}

/// Postpones the time `at` which a shard straggles, until each of its `computations` could have
/// ended. A backup that begins just before that would delay the next round by a step.
///
/// A trainer gets twice the time of the shard's last step, from when it could begin. It gets a
/// usual round more for each step that it may have to replay.
pub(crate) fn with_time_to_finish(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    computations: &[&ShardAssignment],
    at: Millis,
) -> Millis {
    let Some(last) = job.before.submitted.get(&computations[0].shard) else { return at };
    let step_ms = u64::from(last.get_description().compute_ms);
    let replay_ms = usual_ms(context, job).unwrap_or(0) * u64::from(last.newest_state().age);
    let finished_at = |it: &&ShardAssignment| {
        let has_state = it.task_id == last.task_id && it.epoch == last.epoch;
        let allowed_ms = 2 * step_ms + if has_state { 0 } else { replay_ms };
        context.now + allowed_ms.saturating_sub(context.elapsed_ms(could_begin_ms(job, round, it)))
    };
    computations.iter().map(finished_at).fold(at, Millis::max)
}

/// Returns the cluster time of the assignment, or that of the trainer's last answer if it is later.
fn could_begin_ms(job: &JobView, round: &RoundView, computation: &ShardAssignment) -> u64 {
    let is_own = |held: &&AssignmentRow| held.get_assignment().task_id == computation.task_id;
    let assigned = round.assignments_of(computation.shard).filter(is_own);
    let all = round.assignments.values().chain(job.before.assignments.values());
    let answered_ms = all.filter(is_own).map(|held| held.answered_at_ms);
    assigned.map(|held| held.assigned_at_ms).chain(answered_ms).max().unwrap_or(0)
}

/// Returns when the first step of a trainer is a straggler: after twice the time in which a quarter
/// of the gradients arrived. A trainer may always be slower than the others, so it gets at least a
/// usual round and a quarter. The result is never later than that of `straggles_at`.
pub(crate) fn first_step_straggles_at(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    quarter_ms: Option<u64>,
) -> Option<Millis> {
    let usual_ms = usual_ms(context, job)?;
    let shortest_ms = usual_ms + usual_ms / 4;
    let longest_ms = 2 * usual_ms;
    let allowed_ms = 2 * quarter_ms.unwrap_or(usual_ms);
    Some(open_for(context, round, allowed_ms.clamp(shortest_ms, longest_ms)))
}

/// Returns the trainers that need more than one step in the round: they have answered already, or
/// they began it with work from the round before.
pub(crate) fn with_several_steps<'a>(job: &'a JobView, round: &'a RoundView) -> BTreeSet<&'a str> {
    let answered = round.assignments.values().filter(|held| held.answered);
    let task_ids = answered.map(|held| held.get_assignment().task_id.as_str());
    task_ids.chain(job.behind.iter().map(String::as_str)).collect()
}

/// Returns whether the trainer has delayed the round. Its running attempt must have an unanswered
/// shard that it got first. That counts if the round is late. It also counts if the shard is the
/// trainer's first step, is late, and has the gradient of another trainer.
pub(crate) fn has_delayed(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    task_id: &str,
) -> bool {
    let has_passed = |at: Option<Millis>| at.is_some_and(|at| context.now >= at);
    let is_first_step_late = has_passed(first_step_straggles_at(context, job, round, Some(0)));
    if !is_first_step_late {
        return false;
    }
    let is_round_late = has_passed(straggles_at(context, job, round, 1));
    let is_overtaken = |shard: u32| {
        round.has_contribution(shard) && !with_several_steps(job, round).contains(task_id)
    };
    let mut own = unanswered(context, round, task_id).filter(|assignment| !assignment.verify);
    own.any(|assignment| is_round_late || is_overtaken(assignment.shard))
}

/// Returns whether the trainer still has work from the round before, and has none in this one. It
/// looks idle, but it may hang.
pub(crate) fn skips_round(
    context: &StepContext<'_>,
    job: &JobView,
    round: &RoundView,
    task_id: &str,
) -> bool {
    if !job.behind.contains(task_id) || usual_ms(context, job).is_none() {
        return false;
    }
    let has_old_work = unanswered(context, &job.before, task_id).next().is_some();
    let has_new_work =
        round.assignments.values().any(|held| held.get_assignment().task_id == task_id);
    has_old_work && !has_new_work
}

/// Returns the unanswered assignments of the trainer's running attempt. Those of an earlier attempt
/// say nothing about this one.
fn unanswered<'a>(
    context: &'a StepContext<'_>,
    round: &'a RoundView,
    task_id: &'a str,
) -> impl Iterator<Item = &'a ShardAssignment> {
    let view = context.view;
    let open = round.assignments.values().filter(|held| !held.answered);
    open.map(|held| held.get_assignment())
        .filter(move |it| it.task_id == task_id && view.lease_is_open(task_id, it.epoch))
}

/// How the gradients of a round have arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arrivals {
    round: u64,
    /// Number of gradients, up to three quarters of the shards. The last quarter doesn't count,
    /// because second shards and replaced shards arrive late in any case.
    counted: u32,
    /// When the round counts as stuck, unless `counted` grows. While it grows, the round is only
    /// slow, and more computations would not help.
    pub(crate) stuck_at: Millis,
    /// Time from the opening of the round until a quarter of the gradients had arrived. 0 in the
    /// first round that this leader sees: the election has distorted that time.
    pub(crate) quarter_ms: Option<u64>,
}

/// What this leader saw of the open round of each job.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    seen: BTreeMap<u64, Arrivals>,
}

impl Progress {
    pub(crate) fn forget_ended_jobs(&mut self, view: &View) {
        self.seen.retain(|job, _| view.jobs.contains_key(job));
    }

    /// Notes the state of the job's open round, which has `shards` shards.
    pub(crate) fn observe(
        &mut self,
        context: &StepContext<'_>,
        job: u64,
        shards: u32,
        head: &RoundView,
    ) -> Arrivals {
        let row = &head.row;
        let three_quarters = shards - shards / 4;
        let round = row.round;
        let counted = row.accepted.min(three_quarters);
        let window_end = context.now + heartbeat_window(context);
        let seen = self.seen.entry(job).or_insert(Arrivals {
            round,
            counted,
            // An election doesn't restart the wait for the last quarter.
            stuck_at: if counted == three_quarters { context.now } else { window_end },
            quarter_ms: Some(0),
        });
        if seen.round != round {
            *seen = Arrivals { round, counted, stuck_at: window_end, quarter_ms: None };
        } else if seen.counted != counted {
            *seen = Arrivals { counted, stuck_at: window_end, ..*seen };
        }
        let with_data = row.accepted.saturating_sub(row.without_data);
        if seen.quarter_ms.is_none() && with_data >= shards.div_ceil(4) {
            seen.quarter_ms = Some(context.elapsed_ms(row.opened_at_ms));
        }
        *seen
    }
}
