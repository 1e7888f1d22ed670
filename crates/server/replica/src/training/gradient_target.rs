//! Finds the job, round and shard that a gradient belongs to.
//!
//! A trainer with a lease names them. A client of the protocol `api.MLWorkerService`
//! (docs/reference/wire-protocol.md, "Names for existing clients") knows no leases: it sends only
//! its node and the bytes. Its target follows from the node's trainer task, the model that the task
//! got last, and the gradients that it has sent since.

use raftgrid_aggregation::ValidationLimits;
use raftgrid_aggregation::limits::NORM_LIMIT_DEFAULT;
use raftgrid_proto::v1::{Ack, AckOutcome, ContributionRow, JobRow, RoundPhase, TaskRow};
use raftgrid_state_machine::{Rows, views};

use crate::ports::{CallError, GradientMeta};
use crate::training::acks::refusal;

/// Where a gradient goes.
pub(crate) struct GradientTarget {
    pub job: JobRow,
    /// The trainer that computed the gradient.
    pub task: TaskRow,
    /// Lease epoch of the trainer.
    pub epoch: u64,
    pub round: u64,
    pub shard: u32,
}

/// The inner error is the answer to the client: the gradient was refused.
type TargetOrAck = Result<GradientTarget, Box<Ack>>;

impl GradientTarget {
    pub(crate) fn find(
        rows: &dyn Rows,
        meta: &GradientMeta,
        digest: [u8; 32],
    ) -> Result<TargetOrAck, CallError> {
        if meta.lease_epoch == 0 {
            return infer(rows, meta, digest);
        }
        let task = views::task_row(rows, &meta.task_id)?.ok_or_else(|| stale_lease(meta))?;
        let job_id = task.get_task().job_id.clone();
        let job = views::job_row(rows, &job_id)?.ok_or_else(|| stale_lease(meta))?;
        let shards = job.get_job().get_spec().get_train().shards;
        if meta.shard >= shards {
            return Err(CallError::Invalid(format!(
                "shard: {} does not exist; the job has {shards}",
                meta.shard
            )));
        }
        // The state machine checks whether the epoch is still open.
        Ok(Ok(Self { epoch: meta.lease_epoch, round: meta.round, shard: meta.shard, job, task }))
    }
}

pub(crate) fn stale_lease(meta: &GradientMeta) -> CallError {
    CallError::StaleLease(format!(
        "task {} is not leased with epoch {}",
        meta.task_id, meta.lease_epoch
    ))
}

/// Finds the target of a client without a lease: the first shard without an answer that its node's
/// trainer has in the round of its last model.
///
/// If the ledger has the same bytes from this attempt, and no model was sent since, the gradient is
/// a retry after a lost answer. It then belongs to the shard that has the bytes.
fn infer(rows: &dyn Rows, meta: &GradientMeta, digest: [u8; 32]) -> Result<TargetOrAck, CallError> {
    let stale = |reason: String| Ok(Err(Box::new(refusal(AckOutcome::ACK_STALE, reason))));
    let trainers: Vec<TaskRow> = views::tasks_of_node(rows, &meta.worker_id)?
        .into_iter()
        .filter(|row| row.open_epoch != 0 && !row.get_task().job_id.is_empty())
        .filter(|row| meta.job_id.is_empty() || row.get_task().job_id == meta.job_id)
        .collect();
    let Ok([task]) = <[TaskRow; 1]>::try_from(trainers) else {
        return stale(format!("worker {} does not have exactly one trainer task", meta.worker_id));
    };
    if !task.model_given {
        return stale("this worker has not requested a model yet".to_owned());
    }
    let job_id = task.get_task().job_id.clone();
    let Some(job) = views::job_row(rows, &job_id)? else {
        return stale(format!("job {job_id} does not exist"));
    };
    let round = task.model_given_version;
    if views::round_of(rows, job.sequence, round)?.is_none() {
        return stale(format!("round {round} is no longer kept"));
    }
    let own: Vec<(u32, bool)> =
        views::assignments_of_epoch(rows, job.sequence, round, task.open_epoch)?
            .iter()
            .map(|held| (held.get_assignment().shard, held.answered))
            .collect();
    let ledger = views::contributions(rows, &job_id, round)?;
    let retried = ledger.into_iter().find(|row| is_retry(row, &task, digest)).map(|row| row.shard);
    // If every shard has its answer, the state machine compares other bytes with those of the last.
    let next = own.iter().find(|(_, answered)| !answered).or(own.last()).map(|(shard, _)| *shard);
    let Some(shard) = retried.or(next) else {
        return stale(format!("no shard of round {round} is assigned to {}", meta.worker_id));
    };
    Ok(Ok(GradientTarget { epoch: task.open_epoch, round, shard, job, task }))
}

/// Returns whether the ledger row has these bytes from the open attempt of `task`, and is newer
/// than the last model that the attempt got.
fn is_retry(row: &ContributionRow, task: &TaskRow, digest: [u8; 32]) -> bool {
    row.digest == digest
        && row.task_id == task.get_task().task_id
        && row.epoch == task.open_epoch
        && row.position > task.model_given_position
}

/// Returns whether the sender has seen newer rows than this replica, which is at `position`.
pub(crate) fn is_ahead(
    rows: &dyn Rows,
    position: u64,
    meta: &GradientMeta,
) -> Result<bool, CallError> {
    if meta.lease_epoch == 0 {
        return awaits_assignment(rows, meta);
    }
    if meta.lease_epoch > position {
        return Ok(true);
    }
    // The rows are newer than the lease, so a missing job was deleted.
    let Some(job) = views::job_row(rows, &meta.job_id)? else { return Ok(false) };
    Ok(meta.round > job.get_job().rounds_committed)
}

/// Returns whether the client got the model of an open round, but has no shard of the round yet.
/// The leader assigns one a moment after the model was sent.
fn awaits_assignment(rows: &dyn Rows, meta: &GradientMeta) -> Result<bool, CallError> {
    for task in views::tasks_of_node(rows, &meta.worker_id)? {
        if !task.model_given || task.open_epoch == 0 {
            continue;
        }
        let Some(job) = views::job_row_by_sequence(rows, task.job_sequence)? else { continue };
        let round = views::round_of(rows, job.sequence, task.model_given_version)?;
        let Some(open) = round.filter(|row| row.phase == RoundPhase::ROUND_OPEN) else { continue };
        if views::assignments_of_epoch(rows, job.sequence, open.round, task.open_epoch)?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the limits of the job. The default norm limit keeps a diverged gradient out of the
/// model.
pub(super) fn guard_limits(job: &JobRow) -> ValidationLimits {
    let norm_limit = job.get_job().get_spec().get_train().norm_limit;
    let norm_max = Some(if norm_limit > 0.0 { norm_limit } else { NORM_LIMIT_DEFAULT });
    ValidationLimits { norm_max, ..ValidationLimits::default() }
}
