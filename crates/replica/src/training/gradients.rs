//! Checks an uploaded gradient, makes it durable and commits it into the ledger.

use std::sync::Arc;

use raftgrid_aggregation::limits::NORM_LIMIT_DEFAULT;
use raftgrid_aggregation::{check_contribution_source, effective_weight, GuardLimits, Layout};
use raftgrid_crashpoint::{reach, Point};
use raftgrid_manifest::{views, RoundMode, RoundPolicy, Rows, RowsError, Table};
use raftgrid_proto::v1::{
    Ack, AckOutcome, Command, Command_oneof_kind, CommitGradient, JobRow, Outcome, RejectGradient,
};

use crate::artifacts::sources::{rejection, FinishedFile, SpooledFile};
use crate::artifacts::store::{Description, PlacedArtifact};
use crate::limits::CATCH_UP_MS;
use crate::ports::{CallError, Callback, Caller, Commands, GradientMeta, Uploaded};
use crate::training::acks::{ack_of, refusal};
use crate::training::gradient_target::{is_ahead, stale_lease, GradientTarget};
use crate::training::uploads::Uploads;

/// A call of `SendGradients`. Its bytes are on this disk.
pub(crate) struct Gradient {
    uploads: Uploads,
    caller: Caller,
    meta: GradientMeta,
    file: FinishedFile,
    deadline_ms: u64,
    done: Callback<Uploaded>,
}

type SharedRows = Arc<dyn Rows + Send + Sync>;

impl Gradient {
    pub(crate) fn new(
        uploads: Uploads,
        caller: Caller,
        meta: GradientMeta,
        file: FinishedFile,
        done: Callback<Uploaded>,
    ) -> Self {
        let deadline_ms = uploads.waits.now_ms() + CATCH_UP_MS;
        Self { uploads, caller, meta, file, deadline_ms, done }
    }

    /// Commits the gradient and answers the call. If the sender has seen newer rows than this
    /// replica, it first waits for them, for at most `CATCH_UP_MS` and without a thread.
    pub(crate) fn finish(self) {
        let (rows, position) = self.uploads.artifacts.views.view();
        match is_ahead(rows.as_ref(), position, &self.meta) {
            Err(error) => return (self.done)(Err(error)),
            Ok(false) => {}
            Ok(true) if self.uploads.waits.now_ms() < self.deadline_ms => {
                let (waits, deadline_ms) = (self.uploads.waits.clone(), self.deadline_ms);
                let watched =
                    vec![(Table::Round, Vec::new()), (Table::Assignment, Vec::new()), (Table::Task, Vec::new())];
                return waits.after_change(position, watched, deadline_ms, move || self.finish());
            }
            // A client without a lease gets an answer from the rows as they are.
            Ok(true) if self.meta.lease_epoch == 0 => {}
            Ok(true) => {
                let why = "this replica has not applied the sender's lease or round yet; try again";
                return (self.done)(Err(CallError::Unavailable(why.to_owned())));
            }
        }
        let outcome = commit(&self.uploads, &self.caller, &self.meta, &rows, self.file);
        (self.done)(outcome.map(Uploaded::Ack));
    }
}

/// Adds the gradient to the ledger. If the ledger has one for this round and shard, the state
/// machine compares their digests.
fn commit(
    uploads: &Uploads,
    caller: &Caller,
    meta: &GradientMeta,
    rows: &SharedRows,
    file: FinishedFile,
) -> Result<Ack, CallError> {
    let FinishedFile { writer, digest } = file;
    let target = match GradientTarget::find(rows.as_ref(), meta, digest)? {
        Ok(target) => target,
        Err(refused) => return Ok(*refused),
    };
    let model = views::round_of(rows.as_ref(), target.job.sequence, target.model_version)?;
    let in_ledger = is_in_ledger(rows.as_ref(), &target)?;
    if !in_ledger && target.task.open_epoch != target.epoch {
        // The rows are newer than the lease, so the lease has ended and will not open again. A
        // retry of a gradient that is in the ledger still gets its answer.
        return Err(stale_lease(meta));
    }
    let placed = if in_ledger {
        None
    } else {
        let gone = || refusal(AckOutcome::ACK_STALE, format!("model {} is no longer kept", target.model_version));
        let Some(model) = model else { return Ok(gone()) };
        let layout = match uploads.models.layout(model.model_artifact) {
            Err(CallError::NotFound(_)) => return Ok(gone()),
            layout => layout?,
        };
        let spooled = SpooledFile(writer.reader()?);
        if let Some(reason) = check_gradient(&layout, &spooled, meta.weight, &guard_limits(&target.job))? {
            return reject(uploads, &target, &reason, digest);
        }
        let description = Description {
            kind: "gradient".to_owned(),
            job_id: target.job.get_job().job_id.clone(),
            principal: caller.principal.clone(),
            ..Description::default()
        };
        let shards = target.job.get_job().get_spec().get_train().shards;
        Some(uploads.artifacts.place_in_round(&description, writer, digest, shards)?)
    };
    let command = commit_gradient(&target, meta, placed, digest)?;
    if raftgrid_base::mutant::on("ack_before_ledger") {
        return Ok(acknowledge_too_early(uploads, caller, command));
    }
    reach(Point::GradientPlaced);
    let reply = uploads.propose(caller, Command_oneof_kind::commit_gradient(command))?;
    reach(Point::GradientCommitted);
    ack_of(reply)
}

/// For the mutant `ack_before_ledger`: does not wait for the command, which may be lost with this
/// replica or its leader.
fn acknowledge_too_early(uploads: &Uploads, caller: &Caller, commit: CommitGradient) -> Ack {
    let mut command = Command::new();
    command.set_principal(caller.principal.clone());
    command.kind = Some(Command_oneof_kind::commit_gradient(commit));
    uploads.proposals.propose(vec![command], Box::new(|_| ()));
    let mut ack = refusal(AckOutcome::ACK_ACCEPTED, String::new());
    ack.set_success(true);
    ack
}

fn reject(uploads: &Uploads, target: &GradientTarget, reason: &str, digest: [u8; 32]) -> Result<Ack, CallError> {
    let mut reject = RejectGradient::new();
    reject.set_job_id(target.job.get_job().job_id.clone());
    reject.set_round(target.round);
    reject.set_shard(target.shard);
    reject.set_task_id(target.task.get_task().task_id.clone());
    reject.set_epoch(target.epoch);
    reject.set_reason(reason.to_owned());
    reject.set_digest(digest.to_vec());
    let reply = uploads.propose(&Caller::default(), Command_oneof_kind::reject_gradient(reject))?;
    match reply.outcome {
        Outcome::STALE_LEASE => return Err(CallError::StaleLease(reply.message)),
        // The round was closed since, or the shard belongs to another attempt.
        Outcome::STALE => return Ok(refusal(AckOutcome::ACK_STALE, reply.message)),
        _ => {}
    }
    Ok(refusal(AckOutcome::ACK_REJECTED, reason.to_owned()))
}

/// Returns the limits of the job. The default norm limit keeps a diverged gradient out of the
/// model.
fn guard_limits(job: &JobRow) -> GuardLimits {
    let norm_limit = job.get_job().get_spec().get_train().norm_limit;
    let norm_max = Some(if norm_limit > 0.0 { norm_limit } else { NORM_LIMIT_DEFAULT });
    GuardLimits { norm_max, ..GuardLimits::default() }
}

/// Returns why the gradient is invalid, or `None` if it is valid.
fn check_gradient(
    model: &Layout,
    gradient: &SpooledFile,
    weight: f64,
    limits: &GuardLimits,
) -> Result<Option<String>, CallError> {
    let checked = check_contribution_source(model, gradient, limits);
    match checked.and_then(|()| effective_weight(weight)) {
        Ok(_) => Ok(None),
        Err(error) => rejection(&error).map(Some),
    }
}

fn commit_gradient(
    target: &GradientTarget,
    meta: &GradientMeta,
    placed: Option<PlacedArtifact>,
    digest: [u8; 32],
) -> Result<CommitGradient, CallError> {
    let mut commit = CommitGradient::new();
    commit.set_job_id(target.job.get_job().job_id.clone());
    commit.set_round(target.round);
    commit.set_shard(target.shard);
    commit.set_task_id(target.task.get_task().task_id.clone());
    commit.set_epoch(target.epoch);
    commit.set_digest(digest.to_vec());
    if RoundPolicy::from_job(&target.job).mode != RoundMode::Sync {
        commit.set_model_version(target.model_version);
    }
    commit.set_weight_bits(meta.weight.to_bits());
    commit.set_state_artifact(meta.state_artifact.clone());
    commit.rows = meta.rows.clone().into();
    commit.set_platform_fingerprint(meta.platform_fingerprint.clone());
    let metrics = String::from_utf8(meta.metrics_json.clone())
        .map_err(|_| CallError::Invalid("metrics_json: not UTF-8".to_owned()))?;
    commit.set_metrics_json(metrics);
    if let Some(placed) = placed {
        commit.set_artifact_id(placed.artifact_id);
        commit.set_total_bytes(placed.total_bytes);
        commit.set_receipts(placed.receipts.into());
        commit.set_inline(placed.inline);
    }
    Ok(commit)
}

fn is_in_ledger(rows: &dyn Rows, target: &GradientTarget) -> Result<bool, RowsError> {
    let row = match RoundPolicy::from_job(&target.job).mode {
        RoundMode::Sync | RoundMode::Bounded { .. } => {
            views::contribution_of(rows, target.job.sequence, target.round, target.shard)?
        }
        RoundMode::Async { .. } => {
            views::contribution_from_model(rows, &target.job, target.model_version, target.shard)?
        }
    };
    Ok(row.is_some_and(|row| !row.digest.is_empty()))
}
