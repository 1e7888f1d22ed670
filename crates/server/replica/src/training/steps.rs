//! Builds the steps that `NextShards` returns to a trainer. Each step names a round, a shard, the
//! model to compute over, a seed, and the state and cursor of the shard.

use raftgrid_base::mutant;
use raftgrid_proto::trainers::{self, MAIN_SHARD, Role};
use raftgrid_proto::v1::{
    AssignmentRow, ContributionRow, JobRow, NextShardsResponse, NodeStatus, RoundPhase, RoundRow,
    ShardAssignment, ShardStep, StateId, TaskRow, Verification,
};
use raftgrid_state_machine::{Rows, RowsError, may_hold, views};

/// The process that asks for steps.
#[derive(Clone, Copy, Debug)]
pub struct Attempt {
    /// Of its lease.
    pub epoch: u64,
    /// It has called `RejectState`.
    pub distrusts_state: bool,
}

/// Returns the state of the job, and the steps of a trainer.
pub fn next_steps(
    rows: &dyn Rows,
    task: &TaskRow,
    row: &JobRow,
    attempt: Attempt,
) -> Result<NextShardsResponse, RowsError> {
    let job = row.get_job();
    let mut response = NextShardsResponse::new();
    response.set_phase(format!("{:?}", job.phase));
    response.set_rounds(job.get_spec().get_train().rounds);
    // A trainer must know before it offers its first model that the job begins at a later round.
    response.set_rounds_committed(job.rounds_committed.max(job.first_round));
    response.set_model_version(job.model_version);
    response.set_has_model(job.has_model);
    response.set_finished(!job.phase.has_work_left());
    response.set_pins_shards(job.pins_shards);
    response.set_may_offer(may_hold(row, task));
    if task.must_restart {
        response.set_must_restart(true);
    } else if let Some(verification) = task.verification.as_ref() {
        response.steps.extend(step_to_verify(rows, row, verification)?);
        response.set_must_restart(response.steps.is_empty());
    } else {
        response.set_steps(steps_of(rows, task, row, attempt)?.into());
        response.step_after_end = step_after_end(rows, task, row, attempt)?.into();
    }
    Ok(response)
}

/// Returns `None` if the ledger no longer has all steps since its state.
fn step_to_verify(
    rows: &dyn Rows,
    job: &JobRow,
    wanted: &Verification,
) -> Result<Option<ShardStep>, RowsError> {
    let row = views::contribution_of(rows, job.sequence, wanted.round, wanted.shard)?;
    let Some(row) = row else { return Ok(None) };
    let state = row.first_state();
    let mut steps = replay(rows, job, &row, state.age)?;
    let is_complete = steps.len() == state.age as usize;
    Ok(steps.pop().filter(|_| is_complete).map(|last| ShardStep {
        shard_state_artifact: state.artifact.to_owned(),
        replay: steps.into(),
        has_same_program: true,
        ..last
    }))
}

fn step_after_end(
    rows: &dyn Rows,
    task: &TaskRow,
    row: &JobRow,
    attempt: Attempt,
) -> Result<Option<ShardStep>, RowsError> {
    let job = row.get_job();
    if job.pins_shards
        && job.stopped
        && let Role::Trainer(shard) = trainers::role(job, &task.get_task().task_id)
        && let Some(round) = views::round_of(rows, row.sequence, job.rounds_committed)?
    {
        return step(rows, row, &round, shard, attempt).map(Some);
    }
    Ok(None)
}

/// Returns the steps of the trainer, oldest round first.
fn steps_of(
    rows: &dyn Rows,
    task: &TaskRow,
    job: &JobRow,
    attempt: Attempt,
) -> Result<Vec<ShardStep>, RowsError> {
    let newest = job.get_job().rounds_committed;
    let mut steps = Vec::new();
    if job.get_job().stopped {
        return Ok(steps);
    }
    let recent = newest.saturating_sub(1)..=newest;
    let disputed = job.dispute.as_ref().map(|it| it.round).filter(|round| !recent.contains(round));
    for number in disputed.into_iter().chain(recent) {
        let Some(round) = views::round_of(rows, job.sequence, number)? else { continue };
        // A trainer that missed a closed round gets newer work instead.
        let closed = round.phase != RoundPhase::ROUND_OPEN;
        let assignments = views::assignments_of_epoch(rows, job.sequence, number, attempt.epoch)?;
        let is_needed = |lease: &&ShardAssignment| !closed || lease.is_verification();
        for lease in open_leases(&assignments, task).filter(is_needed) {
            steps.push(step(rows, job, &round, lease.shard, attempt)?);
        }
    }
    Ok(steps)
}

fn open_leases<'row>(
    assignments: &'row [AssignmentRow],
    task: &'row TaskRow,
) -> impl Iterator<Item = &'row ShardAssignment> {
    let task_id = &task.get_task().task_id;
    let held = assignments
        .iter()
        .filter(|held| !held.answered && !held.taken)
        .map(|held| held.get_assignment());
    held.filter(move |lease| lease.task_id == *task_id)
}

fn step(
    rows: &dyn Rows,
    job: &JobRow,
    round: &RoundRow,
    shard: u32,
    attempt: Attempt,
) -> Result<ShardStep, RowsError> {
    let previous = views::previous_contribution(rows, job, round.round, shard)?;
    let was_absent = views::was_absent(rows, job, round.round, shard)?;
    if was_absent && !mutant::on("returning_shard_keeps_position") {
        return Ok(ShardStep {
            shard_state_artifact: previous.newest_state().artifact.to_owned(),
            donor: Some(donor_step(rows, job, round, shard, attempt)?).into(),
            has_moved: true,
            ..step_without_state(rows, job, round, shard)?
        });
    }
    let has_same_program = previous.position > job.program_position;
    // A loop declares its state, and only a replay shows whether it has forgotten something.
    let is_untested = job.get_job().pins_shards && job.restore_position <= job.program_position;
    let must_replay =
        (is_untested || attempt.distrusts_state) && !previous.first_state().is_outdated;
    let state = match (has_same_program, must_replay) {
        (false, _) => previous.state_for_other_program(),
        (true, true) => previous.first_state(),
        (true, false) => previous.newest_state(),
    };
    let mut step = ShardStep {
        shard_state_artifact: state.artifact.to_owned(),
        replay: replay(rows, job, &previous, state.age)?.into(),
        previous_digest: previous.digest.clone(),
        previous_round: previous.round,
        has_moved: previous.epoch != attempt.epoch,
        has_same_program,
        ..step_without_state(rows, job, round, shard)?
    };
    if state.is_outdated && step.has_moved {
        step.set_donor(donor_step(rows, job, round, shard, attempt)?);
    } else if state.age > 0 && !must_replay {
        name_held_state(rows, previous, &mut step)?;
    }
    Ok(step)
}

/// Returns the states from which a shard of an elastic job can reach the position of the others.
fn donor_step(
    rows: &dyn Rows,
    job: &JobRow,
    round: &RoundRow,
    shard: u32,
    attempt: Attempt,
) -> Result<ShardStep, RowsError> {
    let donor = views::donor(rows, job, round.round)?;
    let has_same_program = donor.position > job.program_position;
    let needs_older_state = attempt.distrusts_state && !donor.first_state().is_outdated;
    let state = match (has_same_program, needs_older_state) {
        (false, _) => donor.state_for_other_program(),
        (true, true) => donor.first_state(),
        (true, false) => donor.newest_state(),
    };
    let mut step = ShardStep {
        round: round.round,
        shard,
        shard_state_artifact: state.artifact.to_owned(),
        has_same_program,
        ..ShardStep::default()
    };
    for number in (donor.round + 1).saturating_sub(state.age.into())..round.round {
        if let Some(missed) = views::round_of(rows, job.sequence, number)? {
            step.replay.push(step_without_state(rows, job, &missed, shard)?);
        }
    }
    if !step.replay.is_empty()
        && !attempt.distrusts_state
        && let Some(live) = live_neighbour(rows, job, round.round - 1, shard)?
    {
        name_held_state(rows, live, &mut step)?;
    }
    Ok(step)
}

/// Returns the contribution of the next shard with a trainer that still runs. So shards that return
/// together use the links of different workers.
fn live_neighbour(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
    shard: u32,
) -> Result<Option<ContributionRow>, RowsError> {
    let mut candidates = views::contributions(rows, &job.get_job().job_id, round)?;
    candidates.sort_by_key(|row| (row.shard == MAIN_SHARD, row.shard.wrapping_sub(shard)));
    for row in candidates {
        if views::task_row(rows, &row.task_id)?.is_some_and(|task| task.open_epoch == row.epoch) {
            return Ok(Some(row));
        }
    }
    Ok(None)
}

/// Says which state follows the `previous` contribution, and where to ask for it.
fn name_held_state(
    rows: &dyn Rows,
    mut previous: ContributionRow,
    step: &mut ShardStep,
) -> Result<(), RowsError> {
    let description = previous.take_description();
    step.held_state_blake3 = description.state_blake3;
    // A call to a machine that is gone could take longer than the replay.
    let node = views::get_node(rows, &previous.node_id)?;
    if node.is_some_and(|node| node.status == NodeStatus::HEALTHY) {
        step.state_holder = description.state_holder;
    }
    step.set_held_state(StateId {
        shard: previous.shard,
        next_round: previous.round + 1,
        digest: previous.digest,
        epoch: previous.epoch,
        ..StateId::default()
    });
    Ok(())
}

/// Returns the shard's steps in so many `rounds`, up to that of its `last` contribution.
fn replay(
    rows: &dyn Rows,
    job: &JobRow,
    last: &ContributionRow,
    rounds: u32,
) -> Result<Vec<ShardStep>, RowsError> {
    let mut steps = Vec::new();
    for number in (last.round + 1).saturating_sub(rounds.into())..=last.round {
        let contribution = views::contribution_of(rows, job.sequence, number, last.shard)?;
        let accepted = contribution.filter(|row| !row.digest.is_empty());
        if let Some((row, round)) = accepted.zip(views::round_of(rows, job.sequence, number)?) {
            steps.push(ShardStep {
                early_updates: early_updates(&row),
                gradient_digest: row.digest,
                ..step_without_state(rows, job, &round, last.shard)?
            });
        }
    }
    Ok(steps)
}

/// The weight of a pinned shard's gradient is its number of updates.
fn early_updates(row: &ContributionRow) -> u64 {
    let description = row.get_description();
    let is_early = description.get_batches().skipped > 0;
    if is_early { f64::from_bits(description.weight_bits) as u64 } else { 0 }
}

fn step_without_state(
    rows: &dyn Rows,
    job: &JobRow,
    round: &RoundRow,
    shard: u32,
) -> Result<ShardStep, RowsError> {
    let train = job.get_job().get_spec().get_train();
    Ok(ShardStep {
        round: round.round,
        shard,
        num_shards: train.shards,
        is_elastic: train.elastic,
        seed: raftgrid_aggregation::seed::shard_seed(train.seed, round.round, shard),
        model_id: round.model_id.clone(),
        model_blake3: round.model_blake3.clone(),
        sync_messages: views::sync_messages(rows, job, round.round)?.into(),
        rows: Some(views::row_cursor(rows, job, round.round, shard)?).into(),
        ..ShardStep::default()
    })
}
