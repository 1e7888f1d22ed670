//! Builds the steps that `NextShards` returns to a trainer. Each step names a round, a shard, the
//! model to compute over, a seed, and the state and cursor of the shard.

use raftgrid_proto::v1::{
    AssignmentRow, ContributionRow, JobPhase, JobRow, NextShardsResponse, RoundPhase, ShardAssignment, ShardStep,
    TaskRow,
};
use raftgrid_state_machine::{views, RoundMode, RoundPolicy, Rows, RowsError};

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
    response.set_rounds_committed(job.rounds_committed);
    response.set_model_version(job.model_version);
    response.set_has_model(job.has_model);
    response.set_finished(!matches!(job.phase, JobPhase::JOB_INIT | JobPhase::JOB_RUNNING | JobPhase::JOB_PAUSED));
    response.set_steps(steps_of(rows, task, row, epoch)?.into());
    if let Some(step) = response.steps.first() {
        response.set_model(inline_model(rows, row, step.model_version)?);
    }
    Ok(response)
}

/// Returns the steps of the trainer, oldest round first. If rounds do not wait for all shards,
/// returns only one step, so that the next one starts from the newest model.
fn steps_of(rows: &dyn Rows, task: &TaskRow, job: &JobRow, epoch: u64) -> Result<Vec<ShardStep>, RowsError> {
    let policy = RoundPolicy::from_job(job);
    let newest = job.get_job().rounds_committed;
    let mut leased = Vec::new();
    for number in newest.saturating_sub(1)..=policy.last_open(newest).max(newest) {
        let Some(round) = views::round_of(rows, job.sequence, number)? else { continue };
        // A trainer that missed a closed round gets newer work instead.
        let closed = round.phase != RoundPhase::ROUND_OPEN;
        let assignments = views::assignments_of_epoch(rows, job.sequence, number, epoch)?;
        let wanted = open_leases(&assignments, task).filter(|lease| !closed || lease.verify);
        leased.extend(wanted.map(|lease| (number, lease.clone())));
    }
    if policy.mode != RoundMode::Sync {
        leased.sort_by_cached_key(|(number, lease)| (lease.verify, *number, policy.place_of(*number, lease.shard)));
    }
    let mut steps = Vec::new();
    for (number, lease) in leased {
        steps.extend(step(rows, job, &policy, number, &lease)?);
        if policy.mode != RoundMode::Sync && !steps.is_empty() {
            break;
        }
    }
    Ok(steps)
}

/// Returns the file of a model if it is inline, and no bytes otherwise.
fn inline_model(rows: &dyn Rows, job: &JobRow, version: u64) -> Result<Vec<u8>, RowsError> {
    let Some(round) = views::round_of(rows, job.sequence, version)? else { return Ok(Vec::new()) };
    Ok(views::artifact_row(rows, round.model_artifact)?.map(|row| row.inline).unwrap_or_default())
}

fn open_leases<'row>(
    assignments: &'row [AssignmentRow],
    task: &'row TaskRow,
) -> impl Iterator<Item = &'row ShardAssignment> {
    let task_id = &task.get_task().task_id;
    let held = assignments.iter().filter(|held| !held.answered && !held.taken).map(|held| held.get_assignment());
    held.filter(move |lease| lease.task_id == *task_id)
}

/// Returns the step for an assignment, or `None` if there is nothing to compute yet.
fn step(
    rows: &dyn Rows,
    job: &JobRow,
    policy: &RoundPolicy,
    number: u64,
    lease: &ShardAssignment,
) -> Result<Option<ShardStep>, RowsError> {
    let (train, newest) = (job.get_job().get_spec().get_train(), job.get_job().rounds_committed);
    let accepted = match policy.mode {
        RoundMode::Sync => None,
        RoundMode::Bounded { .. } | RoundMode::Async { .. } => accepted_contribution(rows, job, number, lease.shard)?,
    };
    // A verification must use the same model as the accepted gradient.
    let version = match accepted.as_ref().filter(|_| lease.verify) {
        Some(accepted) => accepted.model_version,
        None => policy.model_for(number, newest),
    };
    let (round, state_round) = match policy.mode {
        RoundMode::Sync | RoundMode::Bounded { .. } => (number, number),
        // The round is not known before the gradient arrives. Each shard contributes once for each
        // model.
        RoundMode::Async { .. } if !lease.verify => {
            if views::contribution_from_model(rows, job, version, lease.shard)?.is_some() {
                return Ok(None);
            }
            (version, policy.last_open(newest) + 1)
        }
        RoundMode::Async { .. } => (version, number),
    };
    let Some(model) = views::round_of(rows, job.sequence, version)? else { return Ok(None) };
    let mut step = ShardStep::new();
    step.set_round(round);
    step.set_shard(lease.shard);
    step.set_num_shards(train.shards);
    step.set_seed(raftgrid_aggregation::seed::shard_seed(train.seed, round, lease.shard));
    step.set_model_version(version);
    step.set_model_digest(model.input_model_digest);
    let previous = views::previous_contribution(rows, job, state_round, lease.shard)?;
    step.set_state_artifact(previous.state_artifact);
    step.set_previous_digest(previous.digest);
    step.set_rows(views::row_cursor(rows, job, state_round, lease.shard)?);
    Ok(Some(step))
}

fn accepted_contribution(
    rows: &dyn Rows,
    job: &JobRow,
    round: u64,
    shard: u32,
) -> Result<Option<ContributionRow>, RowsError> {
    let row = views::contribution_of(rows, job.sequence, round, shard)?;
    Ok(row.filter(|row| !row.digest.is_empty()))
}
