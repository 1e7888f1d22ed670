//! Builds the steps that `NextShards` returns to a trainer. Each step names a round, a shard, the
//! model to compute over, a seed, and the state and cursor of the shard.

use raftgrid_proto::trainers;
use raftgrid_proto::v1::{
    AssignmentRow, ContributionRow, JobRow, NextShardsResponse, RoundPhase, RoundRow,
    ShardAssignment, ShardStep, TaskRow,
};
use raftgrid_state_machine::{Rows, RowsError, may_hold, views};

/// Returns the state of the job, and the steps of the trainer with this lease epoch.
pub(crate) fn next_steps(
    rows: &dyn Rows,
    task: &TaskRow,
    row: &JobRow,
    epoch: u64,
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
    response.set_steps(steps_of(rows, task, row, epoch)?.into());
    response.set_pins_shards(job.pins_shards);
    if job.pins_shards
        && job.stopped
        && let Some(round) = views::round_of(rows, row.sequence, job.rounds_committed)?
    {
        let shard = trainers::number(&task.get_task().task_id);
        response.set_step_after_end(step(rows, row, &round, shard)?);
    }
    response.set_may_offer(may_hold(row, task));
    Ok(response)
}

/// Returns the steps of the trainer, oldest round first.
fn steps_of(
    rows: &dyn Rows,
    task: &TaskRow,
    job: &JobRow,
    epoch: u64,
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
        let assignments = views::assignments_of_epoch(rows, job.sequence, number, epoch)?;
        for lease in open_leases(&assignments, task).filter(|lease| !closed || lease.verify) {
            steps.push(step(rows, job, &round, lease.shard)?);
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
) -> Result<ShardStep, RowsError> {
    let mut previous = views::previous_contribution(rows, job, round.round, shard)?;
    // A loop declares its state, and only a replay shows whether it has forgotten something.
    let must_replay = job.get_job().pins_shards && previous.position > job.program_position;
    let (state, replay) = match previous.take_later_state_artifact() {
        later if later.is_empty() || must_replay => {
            (previous.get_description().shard_state_artifact.clone(), replay(rows, job, &previous)?)
        }
        later => (later, Vec::new()),
    };
    Ok(ShardStep {
        shard_state_artifact: state,
        replay: replay.into(),
        previous_digest: previous.digest,
        previous_round: previous.round,
        ..step_without_state(rows, job, round, shard)?
    })
}

/// Returns the steps between the state that a contribution names, and the state after it.
fn replay(
    rows: &dyn Rows,
    job: &JobRow,
    last: &ContributionRow,
) -> Result<Vec<ShardStep>, RowsError> {
    let mut steps = Vec::new();
    for number in
        (last.round + 1).saturating_sub(last.get_description().replayed_rounds.into())..=last.round
    {
        let contribution = views::contribution_of(rows, job.sequence, number, last.shard)?;
        let accepted = contribution.filter(|row| !row.digest.is_empty());
        if let Some((row, round)) = accepted.zip(views::round_of(rows, job.sequence, number)?) {
            steps.push(ShardStep {
                gradient_digest: row.digest,
                ..step_without_state(rows, job, &round, last.shard)?
            });
        }
    }
    Ok(steps)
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
        seed: raftgrid_aggregation::seed::shard_seed(train.seed, round.round, shard),
        model_digest: round.input_model_digest.clone(),
        sync_messages: sync_messages(rows, job, round.round)?.into(),
        rows: Some(views::row_cursor(rows, job, round.round, shard)?).into(),
        ..ShardStep::default()
    })
}

/// Returns what the pinned shards have sent to each other at the end of the round before.
fn sync_messages(rows: &dyn Rows, job: &JobRow, round: u64) -> Result<Vec<Vec<u8>>, RowsError> {
    let job = job.get_job();
    let Some(before) = round.checked_sub(1).filter(|_| job.pins_shards) else {
        return Ok(Vec::new());
    };
    let contributions = views::contributions(rows, &job.job_id, before)?;
    Ok(contributions.into_iter().map(|mut row| row.take_description().sync_message).collect())
}
