//! Receives the initial model (version 0) from the trainers of a job.
//!
//! The model of the init task is committed. The models of the other trainers are compared with it.
//! While the init task has no lease, another trainer takes its place.

use std::sync::Arc;

use raftgrid_aggregation::{ValidationLimits, check_model_source};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{
    Ack, AckOutcome, Command_oneof_kind, CommitModel, JobPhase, JobRow, Outcome,
};
use raftgrid_state_machine::watched::{self, Watched};
use raftgrid_state_machine::{Rows, views};

use crate::artifacts::sources::{FinishedFile, SpooledFile, read_tensors};
use crate::artifacts::store::Description;
use crate::limits::MODEL_WAIT_MS;
use crate::ports::{CallError, Callback, Caller, InitModelMeta, Uploaded};
use crate::training::acks::{ack_of, needs_bytes, refusal};
use crate::training::disk_need;
use crate::training::uploads::Uploads;

/// A call of `InitModel`. Its bytes are on this disk.
pub(crate) struct InitialModel {
    uploads: Uploads,
    caller: Caller,
    meta: InitModelMeta,
    file: FinishedFile,
    deadline_ms: u64,
    done: Callback<Uploaded>,
}

/// Whether the call can be answered now.
enum Readiness {
    /// The job has a model, or this task must provide it.
    Ready(Box<JobRow>),
    /// Not yet. Contains the position of the rows, and the rows whose change may decide it.
    Waiting(u64, Watched),
}

impl InitialModel {
    pub(crate) fn new(
        uploads: Uploads,
        caller: Caller,
        meta: InitModelMeta,
        file: FinishedFile,
        done: Callback<Uploaded>,
    ) -> Self {
        let deadline_ms = uploads.waits.now_ms() + MODEL_WAIT_MS;
        Self { uploads, caller, meta, file, deadline_ms, done }
    }

    /// Answers the call. If the job has no model and another task must provide it, this first waits
    /// for at most `MODEL_WAIT_MS`, without a thread.
    pub(crate) fn finish(self) {
        match self.readiness() {
            Err(error) => (self.done)(Err(error)),
            Ok(Readiness::Ready(job)) => {
                let outcome = commit(&self.uploads, &self.caller, &self.meta, &job, self.file);
                (self.done)(outcome.map(Uploaded::Ack));
            }
            Ok(Readiness::Waiting(..)) if self.uploads.waits.now_ms() >= self.deadline_ms => {
                let why = format!("job {} has no initial model yet", self.meta.job_id);
                (self.done)(Err(CallError::Unavailable(why)));
            }
            Ok(Readiness::Waiting(position, watched_rows)) => {
                let waits = self.uploads.waits.clone();
                let deadline_ms = self.deadline_ms;
                waits.after_change(position, watched_rows, deadline_ms, move || self.finish());
            }
        }
    }

    fn readiness(&self) -> Result<Readiness, CallError> {
        let (rows, position) = self.uploads.artifacts.views.view();
        let rows = rows.as_ref();
        let meta = &self.meta;
        let Some(row) = views::job_row(rows, &meta.job_id)? else {
            if meta.lease_epoch > position {
                return Ok(Readiness::Waiting(position, watched::job(&meta.job_id, None)));
            }
            return Err(CallError::NotFound(format!("job {} does not exist", meta.job_id)));
        };
        if row.get_job().has_model {
            return Ok(Readiness::Ready(Box::new(row)));
        }
        let mut watched_rows = watched::job(&meta.job_id, Some(row.sequence));
        match row.get_job().phase {
            JobPhase::JOB_INIT => {}
            JobPhase::JOB_RUNNING | JobPhase::JOB_PAUSED => {
                return Ok(Readiness::Waiting(position, watched_rows));
            }
            _ => return Err(CallError::StaleLease(format!("job {} is over", meta.job_id))),
        }
        if views::first_model_maker(rows, &row)?.as_ref() == Some(&meta.task_id) {
            return Ok(Readiness::Ready(Box::new(row)));
        }
        for trainer in views::tasks_of_job(rows, row.sequence)? {
            watched_rows.extend(watched::task(&trainer.get_task().task_id, Some(trainer.sequence)));
        }
        Ok(Readiness::Waiting(position, watched_rows))
    }
}

fn commit(
    uploads: &Uploads,
    caller: &Caller,
    meta: &InitModelMeta,
    job: &JobRow,
    file: FinishedFile,
) -> Result<Ack, CallError> {
    let FinishedFile { writer, digest } = file;
    if job.get_job().has_model {
        let (rows, _) = uploads.artifacts.views.view();
        return compare_with_model_0(rows.as_ref(), job, meta.offered_digest.unwrap_or(digest));
    }
    if meta.offered_digest.is_some() {
        return Ok(needs_bytes("the job needs the model itself".to_owned()));
    }
    let spooled = SpooledFile(Arc::new(writer.reader()?));
    let layout = match read_tensors(|| check_model_source(&spooled, &ValidationLimits::default()))?
    {
        Ok(layout) => layout,
        Err(reason) => return Ok(refusal(AckOutcome::ACK_REJECTED, reason.0)),
    };
    if let Some(reason) =
        disk_need::shortage(&uploads.artifacts, job.get_job(), &layout, &meta.optimizer)?
    {
        return uploads.fail_job(job, reason);
    }
    let description = Description {
        kind: "model".to_owned(),
        job_id: job.get_job().job_id.clone(),
        principal: caller.principal.clone(),
        ..Description::default()
    };
    let placed = uploads.artifacts.place(&description, writer, digest)?;
    let mut commit = CommitModel::new();
    commit.set_job_id(job.get_job().job_id.clone());
    commit.set_version(0);
    commit.set_model_artifact(placed.artifact_id);
    commit.set_model_receipts(placed.receipts.into());
    commit.set_model_digest(digest.to_vec());
    commit.set_task_id(meta.task_id.clone());
    commit.set_epoch(meta.lease_epoch);
    commit.set_optimizer(meta.optimizer.clone());
    commit.pins_shards = meta.pins_shards;
    commit.combine = meta.combine.clone().into();
    commit.set_platform_fingerprint(meta.platform_fingerprint.clone());
    reach(Point::FirstModelPlaced);
    let reply = uploads.propose(caller, Command_oneof_kind::commit_model(commit))?;
    reach(Point::FirstModelCommitted);
    match reply.outcome {
        // Another trainer may have to provide the model now. The next attempt finds out.
        Outcome::PRECONDITION => Err(CallError::Unavailable(reply.message)),
        _ => ack_of(reply),
    }
}

fn compare_with_model_0(rows: &dyn Rows, job: &JobRow, digest: [u8; 32]) -> Result<Ack, CallError> {
    let duplicate = |reason: &str| Ack {
        success: true,
        ..refusal(AckOutcome::ACK_DUPLICATE, reason.to_owned())
    };
    let first = match views::round_of(rows, job.sequence, 0)? {
        Some(round) => round.model_id,
        None if job.get_job().model_version == 0 => job.get_job().model_digest.clone(),
        // The trainer continues. Its worker caches the model only if the answer has no reason.
        None => {
            return Ok(duplicate("the model was not compared, because round 0 is no longer kept"));
        }
    };
    if first == digest {
        return Ok(duplicate(""));
    }
    let reason =
        "the initial model differs from the job's; make its initial values depend only on job.seed";
    Ok(refusal(AckOutcome::ACK_MISMATCH, reason.to_owned()))
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::MemRows;

    use super::*;

    #[test]
    fn only_a_model_that_was_compared_succeeds_without_a_reason() {
        let answer = |model_version: u64, digest: [u8; 32]| {
            let mut job = JobRow::default();
            job.mut_job().model_version = model_version;
            job.mut_job().model_digest = vec![1; 32];
            let ack = compare_with_model_0(&MemRows::default(), &job, digest)
                .expect("the rows can be read");
            (ack.success, ack.reason.is_empty())
        };
        assert_eq!(answer(0, [1; 32]), (true, true));
        assert_eq!(answer(0, [2; 32]), (false, false));
        assert_eq!(answer(200, [2; 32]), (true, false));
    }
}
