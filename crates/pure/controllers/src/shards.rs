//! Assigns the shards of each training round to trainers. `Shards::step` proposes AssignShards for
//! open rounds. `plan_next` computes the assignments of the next round, which `rounds` proposes
//! together with CommitModel.
//!
//! A shard is unassigned if it has no accepted contribution and no unanswered assignment whose task
//! lease is open. Candidates are trainers that are ready and run on a healthy node that isn't lost.
//! A shard stays with its trainer of the round before, as far as an even load allows (`keep`). The
//! other shards are assigned in order, each to the trainer with the least unfinished work.
//!
//! If the job has sites, only the trainers at a shard's site can get it. A pinned shard has
//! only one trainer.
//!
//! A shard that loses its trainer during a round waits until some trainer is idle, because that one
//! finishes it first (list scheduling). A straggler gets a backup on an idle trainer, too. A
//! trainer that joins during a round takes waiting shards from the others (`newcomers`).
//!
//! An offered gradient is withdrawn when the lease of its holder ends. In a sealed round, the sum
//! notices that.

use std::collections::{BTreeMap, BTreeSet};

use protobuf::RepeatedField;
use raftgrid_proto::v1::{
    AssignShards, AssignmentRow, Command_oneof_kind, JobPhase, RoundPhase, ShardAssignment,
    WithdrawGradient,
};
use raftgrid_state_machine::{PLATFORM, RoundPolicy, WITHDRAWN};

use crate::limits::{ASSIGNMENTS_PER_COMMAND_MAX, FIRST_ROUND_WAIT_MS, REFUSED_WAIT_MS};
use crate::liveness::Liveness;
use crate::newcomers;
use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::stop_commands::fail;
use crate::stragglers::{
    Arrivals, Progress, first_step_straggles_at, has_delayed, skips_round, straggles_at,
    with_several_steps, with_time_to_finish,
};
use crate::trainers::{Trainer, trainers};
use crate::types::Millis;
use crate::verify::{for_idle_trainers, must_verify};
use crate::view::{JobView, RoundView, View};
use crate::{absence, takeovers};

/// The assignments to propose for an open round, and what prevents others.
#[derive(Debug, Default)]
struct RoundAssignments {
    assignments: Vec<ShardAssignment>,
    /// A shard whose result was refused from every reachable trainer.
    refused_by_all: Option<u32>,
    /// When the first shard needs a further trainer if no heartbeat or gradient arrives.
    next_check: Option<Millis>,
}

#[derive(Debug, Default)]
pub(crate) struct Shards {
    /// By job: since when round 0 is open without assignments. It waits briefly for all trainers.
    waiting_since: BTreeMap<u64, Millis>,
    /// By job: since when the results of every reachable trainer were refused for some shard.
    refused_since: BTreeMap<u64, Millis>,
    progress: Progress,
}

impl Shards {
    /// Proposes the missing assignments. Returns when to run again.
    pub(crate) fn step(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        outbox: &mut Outbox,
    ) -> Option<Millis> {
        self.forget_ended_jobs(context.view);
        let jobs = context.view.driven_jobs();
        let wakes = jobs.flat_map(|(sequence, job)| {
            [
                takeovers::step(context, liveness, job, outbox),
                self.step_job(context, liveness, sequence, job, outbox),
            ]
        });
        wakes.flatten().min()
    }

    /// Proposes at most one command for the job. Returns when to run again.
    fn step_job(
        &mut self,
        context: &StepContext<'_>,
        liveness: &Liveness,
        sequence: u64,
        job: &JobView,
        outbox: &mut Outbox,
    ) -> Option<Millis> {
        let now = context.now;
        let view = context.view;
        let subject = Subject::Job(sequence);
        let head = job.head().filter(|head| head.row.phase == RoundPhase::ROUND_OPEN)?;
        if job.row.get_job().phase != JobPhase::JOB_RUNNING || !outbox.is_free(&subject) {
            return None;
        }
        if let Some(withdrawal) = withdraw_lost(view, job, head) {
            outbox.put(subject, Command_oneof_kind::withdraw_gradient(withdrawal));
            return None;
        }
        let mut trainers = trainers(context, liveness, sequence);
        if let Some(until) = self.wait_for_trainers(now, view, sequence, job, trainers.len()) {
            return Some(until);
        }
        absence::admit(job, head, &mut trainers);
        for trainer in &mut trainers {
            trainer.may_hang = skips_round(context, job, head, trainer.task_id);
        }
        let policy = RoundPolicy::from_job(&job.row);
        let arrivals = self.progress.observe(context, sequence, policy.shards, head);
        count_unfinished(view, head, &mut trainers);
        let mut plan = plan_open(context, liveness, job, head, &policy, &mut trainers);
        if plan.assignments.is_empty() {
            let stragglers = plan_stragglers(context, job, head, arrivals, &mut trainers);
            plan.assignments = stragglers.assignments;
            plan.next_check = [plan.next_check, stragglers.next_check].into_iter().flatten().min();
        }
        let assign = assign_shards(job, head.row.round, plan.assignments)
            .or_else(|| plan_newcomers(view, job, &policy, trainers.clone()))
            .or_else(|| plan_third(view, job, &mut trainers))
            .or_else(|| plan_idle(view, job, trainers.clone()));
        if let Some(assign) = assign {
            outbox.put(subject, Command_oneof_kind::assign_shards(assign));
            return None;
        }
        let closes_at = absence::closes_at(context, liveness, job, head, &trainers);
        if closes_at.is_some_and(|at| now >= at) {
            outbox.put(subject, absence::seal(job, head));
            return None;
        }
        plan.next_check = [plan.next_check, closes_at].into_iter().flatten().min();
        match self.give_up_at(now, sequence, plan.refused_by_all) {
            Some((shard, at)) if now >= at => outbox.put(subject, reject(head, job, shard)),
            Some((_, at)) => return Some(plan.next_check.map_or(at, |next| next.min(at))),
            None => {}
        }
        plan.next_check
    }

    fn forget_ended_jobs(&mut self, view: &View) {
        self.waiting_since.retain(|job, _| view.jobs.contains_key(job));
        self.progress.forget_ended_jobs(view);
        // A job that is resumed waits again for other trainers.
        self.refused_since.retain(|job, _| {
            view.jobs.get(job).is_some_and(|job| job.row.get_job().phase == JobPhase::JOB_RUNNING)
        });
    }

    fn give_up_at(
        &mut self,
        now: Millis,
        job: u64,
        refused_by_all: Option<u32>,
    ) -> Option<(u32, Millis)> {
        let Some(shard) = refused_by_all else {
            self.refused_since.remove(&job);
            return None;
        };
        Some((shard, *self.refused_since.entry(job).or_insert(now) + REFUSED_WAIT_MS))
    }

    /// Before the first assignment of a job: returns until when to wait for trainers that have a
    /// node but are not ready.
    fn wait_for_trainers(
        &mut self,
        now: Millis,
        view: &View,
        sequence: u64,
        job: &JobView,
        ready: usize,
    ) -> Option<Millis> {
        let head = job.head()?;
        if head.row.round > 0
            || !head.assignments.is_empty()
            || !head.submitted.is_empty()
            || ready == 0
        {
            self.waiting_since.remove(&sequence);
            return None;
        }
        let started = view.tasks_of_job(sequence).filter(|(_, row)| row.open_epoch != 0).count();
        let until = *self.waiting_since.entry(sequence).or_insert(now) + FIRST_ROUND_WAIT_MS;
        (ready < started && now < until).then_some(until)
    }
}

/// Returns the assignments of the round after `closed`, to be proposed together with the
/// CommitModel of `closed`.
pub(crate) fn plan_next(
    context: &StepContext<'_>,
    liveness: &Liveness,
    sequence: u64,
    job: &JobView,
    closed: &RoundView,
) -> Option<AssignShards> {
    let policy = RoundPolicy::from_job(&job.row);
    let round = closed.row.round + 1;
    if round >= policy.rounds {
        return None;
    }
    let mut trainers = trainers(context, liveness, sequence);
    absence::admit_after(job, closed, &mut trainers);
    // Trainers that did not finish the closed round are still working on it.
    count_unfinished(context.view, closed, &mut trainers);
    // A trainer that hangs skips a round. Otherwise every round would be late, and that would
    // soon be their usual time.
    let is_timely = |trainer: &Trainer<'_>| !has_delayed(context, job, closed, trainer.task_id);
    if trainers.iter().any(is_timely) {
        trainers.retain(is_timely);
    }
    let empty = RoundView::default();
    let mut free: Vec<u32> = policy.shard_order(round).collect();
    let mut assignments = keep(&policy, closed, &empty, &mut trainers, &mut free);
    for shard in free {
        match assign(&mut trainers, shard, false, |_| true) {
            None if !policy.is_elastic => return None,
            assignment => assignments.extend(assignment),
        }
    }
    let verified =
        assignments.iter().filter(|first| must_verify(context.view, job, round, first.shard));
    let owners: Vec<(u32, Owner)> =
        verified.map(|first| (first.shard, new_owner(&trainers, first))).collect();
    for (shard, owner) in owners {
        assignments.extend(assign_elsewhere(&empty, &mut trainers, shard, &owner));
    }
    assign_shards(job, round, assignments)
}

/// Moves shards from the queues of busy trainers to trainers that have just joined.
fn plan_newcomers(
    view: &View,
    job: &JobView,
    policy: &RoundPolicy,
    mut trainers: Vec<Trainer<'_>>,
) -> Option<AssignShards> {
    let head = job.head().filter(|_| !policy.closes_early())?;
    trainers.iter().find(|trainer| trainer.unfinished > 1)?;
    let live = live_by_age(view, head);
    let moves = newcomers::plan_moves(job, head, &live, &mut trainers);
    let assign = assign_shards(job, head.row.round, moves)?;
    Some(AssignShards { moves_waiting: true, ..assign })
}

/// Lets trainers with less work than others verify steps of the round before. Those are in the
/// ledger, so a fast verification can't take a shard's state away from its trainer.
fn plan_idle(view: &View, job: &JobView, mut trainers: Vec<Trainer<'_>>) -> Option<AssignShards> {
    let head = job.head().filter(|head| head.row.accepted == 0)?;
    let round = head.row.round.checked_sub(1)?;
    let before = &job.before;
    if before.assignments.values().any(|held| held.get_assignment().verify) {
        return None;
    }
    let steps_of_round = trainers.iter().map(|trainer| trainer.unfinished).max()?;
    let has_time = |trainer: &Trainer<'_>| trainer.unfinished < steps_of_round && !trainer.may_hang;
    trainers.iter().find(|trainer| has_time(trainer))?;
    let spare = trainers.iter().filter(|trainer| trainer.unfinished == 0).count();
    let mut assignments = Vec::new();
    for shard in for_idle_trainers(job.train(), round, spare) {
        let Some(owner) = owner(view, before, &[], shard) else { continue };
        trainers.retain(has_time);
        assignments.extend(assign_elsewhere(before, &mut trainers, shard, &owner));
    }
    assign_shards(job, round, assignments)
}

/// Assigns the third computation of a disputed step: on a third node if there is one, and otherwise
/// to any trainer except the one with the accepted result.
fn plan_third(view: &View, job: &JobView, trainers: &mut [Trainer<'_>]) -> Option<AssignShards> {
    let dispute = job.row.dispute.as_ref()?;
    if dispute.third.as_ref().is_some_and(|it| view.lease_is_open(&it.task_id, it.epoch)) {
        return None;
    }
    let parties = [dispute.get_accepted(), dispute.get_second()];
    let is_other = |trainer: &Trainer<'_>| trainer.task_id != dispute.get_accepted().task_id;
    let is_neutral = |trainer: &Trainer<'_>| parties.iter().all(|it| it.node_id != trainer.node_id);
    let third = assign(trainers, dispute.shard, true, is_neutral)
        .or_else(|| assign(trainers, dispute.shard, true, is_other))?;
    assign_shards(job, dispute.round, vec![third])
}

fn withdraw_lost(view: &View, job: &JobView, head: &RoundView) -> Option<WithdrawGradient> {
    let lost = head
        .submitted
        .values()
        .find(|row| row.has_holder() && !view.lease_is_open(&row.task_id, row.epoch))?;
    Some(WithdrawGradient {
        job_id: job.row.get_job().job_id.clone(),
        round: lost.round,
        shard: lost.shard,
        position: lost.position,
        reason: "the attempt has ended".to_owned(),
        ..WithdrawGradient::default()
    })
}

fn assign_shards(
    job: &JobView,
    round: u64,
    mut assignments: Vec<ShardAssignment>,
) -> Option<AssignShards> {
    if assignments.is_empty() {
        return None;
    }
    // Assignments beyond the limit remain missing and are proposed in the next step.
    assignments.truncate(ASSIGNMENTS_PER_COMMAND_MAX);
    Some(AssignShards {
        job_id: job.row.get_job().job_id.clone(),
        round,
        assignments: RepeatedField::from_vec(assignments),
        ..AssignShards::default()
    })
}

fn reject(head: &RoundView, job: &JobView, shard: u32) -> Command_oneof_kind {
    let round = head.row.round;
    let refused = head.submitted.get(&shard).and_then(|submitted| submitted.refused.last());
    let (node_id, reason) =
        refused.map(|one| (one.node_id.as_str(), one.reason.as_str())).unwrap_or_default();
    // Other machines can continue the job, other data can't.
    let (phase, hint) = match refused {
        Some(refused) if refused.outcome == PLATFORM => {
            (JobPhase::JOB_PAUSED, "no other trainer is in reach")
        }
        _ => {
            (JobPhase::JOB_REJECTED, "check the script's gradients, or try a smaller learning rate")
        }
    };
    let reason =
        format!("round {} shard {shard} was refused on {node_id} ({reason}); {hint}", round + 1);
    fail(&job.row.get_job().job_id, phase, &reason)
}

/// The trainer that computes or computed a shard.
struct Owner {
    task_id: String,
    node_id: String,
}

/// Returns the assignments that a trainer is working on, ordered by shard.
fn live_assignments<'a>(view: &'a View, round: &'a RoundView) -> Vec<&'a ShardAssignment> {
    let mut live = live_by_age(view, round);
    live.sort_by_key(|assignment| assignment.shard);
    live
}

/// Like `live_assignments`, but the oldest comes first.
fn live_by_age<'a>(view: &'a View, round: &'a RoundView) -> Vec<&'a ShardAssignment> {
    let open =
        |assignment: &ShardAssignment| view.lease_is_open(&assignment.task_id, assignment.epoch);
    let mut held: Vec<&AssignmentRow> =
        round.assignments.values().filter(|held| !held.answered && !held.taken).collect();
    held.sort_by_key(|held| held.place);
    held.into_iter()
        .map(AssignmentRow::get_assignment)
        .filter(|assignment| open(assignment))
        .collect()
}

/// Counts each trainer's unanswered assignments, including those that an extension took from it,
/// because the trainer may still be working on them.
fn count_unfinished(view: &View, round: &RoundView, trainers: &mut [Trainer<'_>]) {
    let unanswered =
        round.assignments.values().filter(|held| !held.answered).map(AssignmentRow::get_assignment);
    for assignment in
        unanswered.filter(|assignment| view.lease_is_open(&assignment.task_id, assignment.epoch))
    {
        if let Some(trainer) =
            trainers.iter_mut().find(|trainer| trainer.task_id == assignment.task_id)
        {
            trainer.unfinished += 1;
        }
    }
}

/// Plans the open round. The trainers' unfinished work is already counted.
///
/// If the node of an assignment is unresponsive, the shard gets a backup before the lease ends. The
/// first answer counts, so the round does not wait for the lease of a dead worker.
fn plan_open(
    context: &StepContext<'_>,
    liveness: &Liveness,
    job: &JobView,
    head: &RoundView,
    policy: &RoundPolicy,
    trainers: &mut [Trainer<'_>],
) -> RoundAssignments {
    let view = context.view;
    let round = &head.row;
    let may_take_over = may_take_over(policy, trainers);
    let live = live_assignments(view, head);
    let mut owners: BTreeMap<u32, Owner> = BTreeMap::new();
    let mut free = Vec::new();
    for shard in policy.shard_order(round.round) {
        if let Some(owner) = owner(view, head, &live, shard) {
            owners.insert(shard, owner);
        } else if may_take_over {
            free.push(shard);
        }
    }
    let mut plan = RoundAssignments {
        assignments: keep(policy, &job.before, head, trainers, &mut free),
        ..RoundAssignments::default()
    };
    for shard in free {
        if let Some(assignment) = assign_first(head, policy, trainers, shard) {
            plan.assignments.push(assignment);
        } else if trainers.iter().any(|trainer| trainer.may_compute(shard)) {
            plan.refused_by_all = Some(shard);
        }
    }
    for first in &plan.assignments {
        owners.insert(first.shard, new_owner(trainers, first));
    }
    for shard in 0..policy.shards {
        let Some(owner) = owners.get(&shard) else { continue };
        let lost_at =
            liveness.lost_at(context, &owner.node_id).filter(|_| !head.has_contribution(shard));
        let lost = lost_at.is_some_and(|at| context.now >= at);
        let is_verified = must_verify(view, job, round.round, shard);
        if (is_verified || (lost && may_take_over)) && !has_second(head, &live, shard) {
            let second = assign_elsewhere(head, trainers, shard, owner);
            plan.assignments.extend(second.map(|it| if is_verified { it } else { as_backup(it) }));
        }
        let soon = lost_at.filter(|at| *at > context.now);
        plan.next_check = [plan.next_check, soon].into_iter().flatten().min();
    }
    plan
}

/// Returns whether a shard without a trainer gains nothing by waiting for one to become idle.
fn may_take_over(policy: &RoundPolicy, trainers: &[Trainer<'_>]) -> bool {
    // After a deadline, a trainer drops the shards that it has lost, so it may never look idle.
    let has_deadline = policy.deadline_ms > 0;
    let loads = trainers.iter().filter(|trainer| !trainer.may_hang).map(|it| it.unfinished);
    has_deadline || loads.min().unwrap_or(0) == 0
}

/// Gives stragglers to idle trainers too, but not before the round is stuck. The trainers'
/// unfinished work is already counted.
fn plan_stragglers(
    context: &StepContext<'_>,
    job: &JobView,
    head: &RoundView,
    arrivals: Arrivals,
    trainers: &mut [Trainer<'_>],
) -> RoundAssignments {
    let mut plan = RoundAssignments::default();
    // Most steps come while gradients arrive. They don't have to look at the shards.
    let first_step_at = first_step_straggles_at(context, job, head, arrivals.quarter_ms);
    let Some(first_at) = first_step_at.map(|at| at.max(arrivals.stuck_at)) else { return plan };
    if context.now < first_at {
        plan.next_check = Some(first_at);
        return plan;
    }
    let several_steps = with_several_steps(job, head);
    for computations in live_assignments(context.view, head).chunk_by(|a, b| a.shard == b.shard) {
        let shard = computations[0].shard;
        let deadline = match computations {
            [only] if !several_steps.contains(only.task_id.as_str()) => first_step_at,
            _ => straggles_at(context, job, head, computations.len()),
        };
        let Some(at) = deadline.filter(|_| !head.has_contribution(shard)) else { continue };
        let at = with_time_to_finish(context, job, head, computations, at);
        if context.now < at {
            plan.next_check = Some(plan.next_check.map_or(at, |next| next.min(at)));
            continue;
        }
        // The state machine accepts a second computation only beside a first one.
        let verify = computations.iter().any(|assignment| !assignment.verify);
        let is_idle =
            |trainer: &Trainer<'_>| trainer.unfinished == 0 && !was_assigned(head, trainer, shard);
        plan.assignments.extend(assign(trainers, shard, verify, is_idle).map(as_backup));
    }
    plan
}

fn as_backup(assignment: ShardAssignment) -> ShardAssignment {
    ShardAssignment { is_backup: assignment.verify, ..assignment }
}

/// Returns the trainer that contributed the shard or is working on it.
fn owner(view: &View, round: &RoundView, live: &[&ShardAssignment], shard: u32) -> Option<Owner> {
    if let Some(submitted) =
        round.submitted.get(&shard).filter(|submitted| !submitted.digest.is_empty())
    {
        return Some(Owner {
            task_id: submitted.task_id.clone(),
            node_id: submitted.node_id.clone(),
        });
    }
    // If only the second computation is left, it becomes the first.
    let first = live.partition_point(|assignment| assignment.shard < shard);
    let of_shard = || live[first..].iter().take_while(|assignment| assignment.shard == shard);
    let assignment =
        of_shard().find(|assignment| !assignment.verify).or_else(|| of_shard().next())?;
    let (_, row) = view.task_by_id(&assignment.task_id)?;
    Some(Owner {
        task_id: assignment.task_id.clone(),
        node_id: row.get_task().assigned_node_id.clone(),
    })
}

/// Assigns `free` shards of `round` to trainers that had them in the round `before`, and removes
/// them from `free`. After the remaining shards are assigned too, the load is as even as if each
/// shard had gone to the trainer with the least work.
///
/// Older assignments come first, and the result has the same order. So a shard's first trainer
/// comes before a second one, and a trainer with too many shards loses those that it got last.
fn keep(
    policy: &RoundPolicy,
    before: &RoundView,
    round: &RoundView,
    trainers: &mut [Trainer<'_>],
    free: &mut Vec<u32>,
) -> Vec<ShardAssignment> {
    // If a round can close early, it would always leave out the shards of the slowest trainer.
    if free.is_empty() || policy.closes_early() {
        return Vec::new();
    }
    let candidates = trainers.iter_mut().filter(|trainer| !trainer.may_hang);
    let mut by_id: BTreeMap<&str, _> =
        candidates.map(|trainer| (trainer.task_id, trainer)).collect();
    let loads = by_id.values().map(|trainer| trainer.unfinished).collect();
    let Some((level, mut extra)) = even_load(loads, free.len()) else { return Vec::new() };
    let mut earlier: Vec<&AssignmentRow> = before.assignments.values().collect();
    earlier.sort_by_key(|held| held.place);
    let mut left: BTreeSet<u32> = free.iter().copied().collect();
    let mut kept = Vec::new();
    for assignment in earlier.into_iter().map(AssignmentRow::get_assignment) {
        let shard = assignment.shard;
        let Some(trainer) = by_id.get_mut(assignment.task_id.as_str()) else { continue };
        let has_room = trainer.unfinished < level || (trainer.unfinished == level && extra > 0);
        // `assign_first` has the rules for a shard that was refused, or taken from this trainer.
        let is_retry = round.submitted.contains_key(&shard) || was_assigned(round, trainer, shard);
        // A pinned shard may have moved to a spare since.
        if trainer.may_compute(shard) && has_room && !is_retry && left.remove(&shard) {
            extra -= usize::from(trainer.unfinished == level);
            kept.push(trainer.take(shard, false));
        }
    }
    free.retain(|shard| left.contains(shard));
    kept
}

/// Spreads `shards` evenly over trainers with these `loads`. Returns the load that all trainers
/// reach, and how many trainers get one shard beyond it. Returns `None` without trainers.
fn even_load(mut loads: Vec<usize>, mut shards: usize) -> Option<(usize, usize)> {
    loads.sort_unstable();
    let mut level = *loads.first()?;
    loop {
        let lowest = loads.partition_point(|load| *load <= level);
        if shards < lowest {
            return Some((level, shards));
        }
        shards -= lowest;
        level += 1;
    }
}

/// Assigns the first computation of a shard. After a refused result, another node comes first, and
/// the same attempt never gets the shard again. If an extension took the shard from an attempt, the
/// shard may return to that attempt if there is no other.
fn assign_first(
    round: &RoundView,
    policy: &RoundPolicy,
    trainers: &mut [Trainer<'_>],
    shard: u32,
) -> Option<ShardAssignment> {
    let refused =
        round.submitted.get(&shard).map(|submitted| submitted.get_refused()).unwrap_or_default();
    let fresh = |trainer: &Trainer<'_>| !was_assigned(round, trainer, shard);
    let elsewhere =
        |trainer: &Trainer<'_>| !refused.iter().any(|one| one.node_id == trainer.node_id);
    // A withdrawal says nothing against the script.
    let not_refused = |trainer: &Trainer<'_>| {
        !refused.iter().any(|one| one.task_id == trainer.task_id && one.outcome != WITHDRAWN)
    };
    let comes_back = policy.deadline_ms > 0;
    assign(trainers, shard, false, |trainer| fresh(trainer) && elsewhere(trainer))
        .or_else(|| assign(trainers, shard, false, fresh))
        .or_else(|| assign(trainers, shard, false, |trainer| comes_back && not_refused(trainer)))
}

/// Returns whether the shard was ever assigned to this attempt.
fn was_assigned(round: &RoundView, trainer: &Trainer<'_>, shard: u32) -> bool {
    round.assignments_of(shard).map(AssignmentRow::get_assignment).any(|assignment| {
        assignment.task_id == trainer.task_id && assignment.epoch == trainer.epoch
    })
}

/// Returns whether the shard was computed twice, or a second computation is in progress.
fn has_second(round: &RoundView, live: &[&ShardAssignment], shard: u32) -> bool {
    let compared = round.submitted.get(&shard).is_some_and(|submitted| submitted.compared > 0);
    let answered = round
        .assignments_of(shard)
        .any(|assignment| assignment.answered && assignment.get_assignment().verify);
    compared
        || answered
        || live.iter().any(|assignment| assignment.verify && assignment.shard == shard)
}

/// Assigns the shard to the trainer with the least unfinished work among those for which `may`
/// holds.
fn assign(
    trainers: &mut [Trainer<'_>],
    shard: u32,
    verify: bool,
    may: impl Fn(&Trainer<'_>) -> bool,
) -> Option<ShardAssignment> {
    let trainer = trainers
        .iter_mut()
        .filter(|trainer| trainer.may_compute(shard) && may(trainer))
        .min_by_key(|trainer| (trainer.may_hang, trainer.unfinished, trainer.sequence))?;
    Some(trainer.take(shard, verify))
}

/// Assigns a second computation, preferably on another node, otherwise to another trainer. Returns
/// `None` if there is no other trainer.
fn assign_elsewhere(
    round: &RoundView,
    trainers: &mut [Trainer<'_>],
    shard: u32,
    owner: &Owner,
) -> Option<ShardAssignment> {
    let other = |trainer: &Trainer<'_>| {
        trainer.task_id != owner.task_id && !was_assigned(round, trainer, shard)
    };
    assign(trainers, shard, true, |trainer| other(trainer) && trainer.node_id != owner.node_id)
        .or_else(|| assign(trainers, shard, true, other))
}

fn new_owner(trainers: &[Trainer<'_>], assignment: &ShardAssignment) -> Owner {
    let trainer = trainers.iter().find(|trainer| trainer.task_id == assignment.task_id);
    let node_id = trainer.map(|trainer| trainer.node_id.to_owned()).unwrap_or_default();
    Owner { task_id: assignment.task_id.clone(), node_id }
}
