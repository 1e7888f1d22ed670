//! Says what a running train job waits for: its first model, or the missing gradients of a round.

use std::collections::BTreeSet;

use raftgrid_proto::trainers::MAIN_SHARD;
use raftgrid_proto::v1::{
    JobPhase, JobRow, MissingShard, NodeStatus, OpenRound, RoundPhase, RoundRow,
};

use crate::commands::training::{assignment_holder, init_role};
use crate::limits::MISSING_SHARDS_SHOWN;
use crate::read;
use crate::round_policy::RoundPolicy;
use crate::rows::{Rows, RowsError};

/// Returns the round without a next model, or `None` if the job doesn't train.
pub fn open_round(rows: &dyn Rows, job_row: &JobRow) -> Result<Option<OpenRound>, RowsError> {
    let job = job_row.get_job();
    match job.phase {
        JobPhase::JOB_INIT => first_model(rows, job_row),
        JobPhase::JOB_RUNNING if job.get_spec().has_train() => {
            let round = read::round(rows, job_row.sequence, job.rounds_committed)?;
            round.map(|round| missing_gradients(rows, job_row, &round)).transpose()
        }
        JobPhase::JOB_RUNNING
        | JobPhase::JOB_STORING
        | JobPhase::JOB_COMPLETED
        | JobPhase::JOB_FAILED
        | JobPhase::JOB_CANCELLED
        | JobPhase::JOB_PAUSED
        | JobPhase::JOB_REJECTED => Ok(None),
    }
}

fn first_model(rows: &dyn Rows, job_row: &JobRow) -> Result<Option<OpenRound>, RowsError> {
    let Some(task_id) = init_role::current(rows, job_row)? else { return Ok(None) };
    let mut open = OpenRound {
        first_model: true,
        since_ms: job_row.get_job().created_at_ms as u64,
        ..Default::default()
    };
    open.missing.push(computed_by(rows, 0, &task_id, None)?);
    Ok(Some(open))
}

fn missing_gradients(
    rows: &dyn Rows,
    job_row: &JobRow,
    round: &RoundRow,
) -> Result<OpenRound, RowsError> {
    let policy = RoundPolicy::from_job(job_row);
    let mut open = OpenRound {
        round: round.round,
        since_ms: round.opened_at_ms.max(round.deadline_from_ms),
        accepted: policy.counted(round),
        quorum: policy.quorum,
        ..OpenRound::default()
    };
    if round.phase != RoundPhase::ROUND_OPEN {
        return Ok(open);
    }
    let contributions = read::contributions(rows, job_row.sequence, round.round)?;
    let accepted: BTreeSet<u32> =
        contributions.iter().filter(|row| !row.digest.is_empty()).map(|row| row.shard).collect();
    let assignments = read::assignments(rows, job_row.sequence, round.round)?;
    let examined = if policy.is_elastic { usize::MAX } else { MISSING_SHARDS_SHOWN };
    for shard in
        policy.shard_order(round.round).filter(|shard| !accepted.contains(shard)).take(examined)
    {
        let lease =
            assignments.iter().rev().find(|held| assignment_holder::is_working_on(held, shard));
        let (task_id, epoch) = lease
            .map(|held| (held.get_assignment().get_task_id(), held.get_assignment().epoch))
            .unwrap_or_default();
        let mut missing = computed_by(rows, shard, task_id, Some(epoch))?;
        if let Some(last) =
            contributions.iter().find(|row| row.shard == shard).and_then(|row| row.refused.last())
        {
            missing.refusal = format!("on node {} ({})", last.node_id, last.reason);
        }
        open.missing.push(missing);
    }
    if policy.is_elastic {
        keep_awaited_shards(&mut open, round, policy.minimum);
    }
    Ok(open)
}

/// An elastic round waits for a shard without a trainer only if it can't close otherwise.
fn keep_awaited_shards(open: &mut OpenRound, round: &RoundRow, minimum: u32) {
    let mut missing = open.take_missing().into_vec();
    let computed = missing.iter().filter(|it| !it.task_id.is_empty()).count() as u32;
    if round.accepted + computed >= minimum {
        missing.retain(|it| !it.task_id.is_empty() || (it.shard == MAIN_SHARD && round.needs_main));
        open.quorum = round.accepted + missing.len() as u32;
    }
    missing.truncate(MISSING_SHARDS_SHOWN);
    open.set_missing(missing.into());
}

/// Returns the shard with its trainer, unless the lease of the trainer has ended.
fn computed_by(
    rows: &dyn Rows,
    shard: u32,
    task_id: &str,
    epoch: Option<u64>,
) -> Result<MissingShard, RowsError> {
    let mut missing = MissingShard { shard, ..MissingShard::default() };
    let row = read::task_by_id(rows, task_id)?;
    let Some(row) =
        row.filter(|row| row.open_epoch != 0 && epoch.is_none_or(|epoch| epoch == row.open_epoch))
    else {
        return Ok(missing);
    };
    task_id.clone_into(&mut missing.task_id);
    missing.node_id = row.get_task().assigned_node_id.clone();
    missing.node_status = match read::node(rows, &missing.node_id)? {
        Some(row) => row.get_node().status,
        None => NodeStatus::UNKNOWN,
    };
    Ok(missing)
}
