//! Checks an uploaded gradient, makes it durable and commits it into the ledger.

use std::sync::Arc;

use raftgrid_aggregation::{check_contribution_source, effective_weight};
use raftgrid_crashpoint::{Point, reach};
use raftgrid_proto::v1::{
    Ack, AckOutcome, Command, Command_oneof_kind, CommitGradient, Outcome, RejectGradient,
};
use raftgrid_state_machine::{RoundPolicy, Rows, RowsError, Table, may_offer, views};

use crate::artifacts::sources::{FinishedFile, SpooledFile, read_tensors};
use crate::artifacts::store::{Description, PlacedArtifact};
use crate::limits::{CATCH_UP_MS, UPLOAD_THREADS};
use crate::ports::{Algorithm, CallError, Callback, Caller, Commands, GradientMeta, Uploaded};
use crate::training::acks::{ack_of, needs_bytes, refusal};
use crate::training::confirmation;
use crate::training::gradient_target::{GradientTarget, guard_limits, is_ahead, stale_lease};
use crate::training::holder_probe::probe;
use crate::training::uploads::Uploads;

/// A gradient on its way into the ledger. Its bytes are on this disk, unless only its digest came.
pub(crate) struct Gradient {
    uploads: Uploads,
    caller: Caller,
    meta: GradientMeta,
    file: FinishedFile,
    deadline_ms: u64,
    done: Callback<Uploaded>,
}

/// What is left to do for a gradient.
enum Next {
    Answer(Ack),
    /// A worker keeps the gradient, if this replica can reach it.
    Offer(CommitGradient),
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
                let waits = self.uploads.waits.clone();
                let deadline_ms = self.deadline_ms;
                let watched = vec![
                    (Table::Round, Vec::new()),
                    (Table::Assignment, Vec::new()),
                    (Table::Task, Vec::new()),
                ];
                return waits.after_change(position, watched, deadline_ms, move || self.finish());
            }
            // A client without a lease gets an answer from the rows as they are.
            Ok(true) if self.meta.lease_epoch == 0 => {}
            Ok(true) => {
                let why = "this replica has not applied the sender's lease or round yet; try again";
                return (self.done)(Err(CallError::Unavailable(why.to_owned())));
            }
        }
        let Self { uploads, caller, meta, file, done, .. } = self;
        let next = commit(&uploads, &caller, &meta, &rows, file);
        uploads.space_refusals.note(&meta.task_id, uploads.waits.now_ms(), next.as_ref().err());
        match next {
            Ok(Next::Answer(ack)) => done(Ok(Uploaded::Ack(ack))),
            Ok(Next::Offer(commit)) => commit_offer(&uploads, caller, commit, done),
            Err(error) => done(Err(error)),
        }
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
) -> Result<Next, CallError> {
    let writer = file.writer;
    let digest = meta.offered_digest.unwrap_or(file.digest);
    let target = match GradientTarget::find(rows.as_ref(), meta, digest)? {
        Ok(target) => target,
        Err(refused) => return Ok(Next::Answer(*refused)),
    };
    let in_ledger = is_in_ledger(rows.as_ref(), &target)?;
    if !in_ledger && target.task.open_epoch != target.epoch {
        // The rows are newer than the lease, so the lease has ended and will not open again. A
        // retry of a gradient that is in the ledger still gets its answer.
        return Err(stale_lease(meta));
    }
    let mut command = commit_gradient(&target, meta, digest);
    if in_ledger {
        return propose(uploads, caller, command).map(Next::Answer);
    }
    if meta.offered_digest.is_some() {
        let shard =
            views::contribution_of(rows.as_ref(), target.job.sequence, target.round, target.shard)?;
        if meta.holder.is_none()
            || !may_offer(&target.job, &target.task, &shard.unwrap_or_default())
        {
            return Ok(Next::Answer(needs_bytes(
                "the job needs the bytes of this gradient".to_owned(),
            )));
        }
        command.holder = meta.holder.clone().into();
        return Ok(Next::Offer(command));
    }
    let spooled = SpooledFile(Arc::new(writer.reader()?));
    let weight = f64::from_bits(meta.description.weight_bits);
    match check(uploads, rows.as_ref(), &target, &spooled, weight)? {
        Ok(norm) => command.mut_description().norm = norm,
        Err(refused) => return Ok(Next::Answer(refused)),
    }
    let artifacts = &uploads.artifacts;
    if !meta.description.model_blake3.is_empty() {
        confirmation::confirm_round(artifacts, &target.job, target.round)?;
    }
    let shards = RoundPolicy::from_job(&target.job).shards;
    let description = Description {
        kind: "gradient".to_owned(),
        algorithm: Algorithm::Blake3,
        job_id: target.job.get_job().job_id.clone(),
        principal: caller.principal.clone(),
        // The gradients of the other shards share the link.
        waits_for_bytes: (u64::from(shards).clamp(1, UPLOAD_THREADS as u64) - 1)
            * writer.total_bytes(),
        ..Description::default()
    };
    set_artifact(&mut command, artifacts.place(&description, writer, digest)?);
    propose(uploads, caller, command).map(Next::Answer)
}

/// Commits an offer once its holder has answered.
fn commit_offer(
    uploads: &Uploads,
    caller: Caller,
    mut command: CommitGradient,
    done: Callback<Uploaded>,
) {
    let holder = command.get_holder().clone();
    let digest = command.digest.clone();
    let unreachable = format!("replica {} can't reach {}", uploads.artifacts.node, holder.address);
    let this = uploads.clone();
    probe(uploads.workers.as_ref(), &uploads.timer, &holder, &digest, move |manifest| {
        let Some(manifest) = manifest else {
            return done(Ok(Uploaded::Ack(needs_bytes(unreachable))));
        };
        // The sum withdraws the gradient if this norm is invalid.
        command.mut_description().norm = manifest.norm;
        match this.waits.slot() {
            Ok(slot) => slot
                .run(Box::new(move || done(propose(&this, &caller, command).map(Uploaded::Ack)))),
            Err(busy) => done(Err(busy)),
        }
    });
}

/// Returns the norm of the gradient, or a refusal if it is invalid or its model is gone. Blocks.
fn check(
    uploads: &Uploads,
    rows: &dyn Rows,
    target: &GradientTarget,
    gradient: &SpooledFile,
    weight: f64,
) -> Result<Result<f64, Ack>, CallError> {
    let gone =
        || refusal(AckOutcome::ACK_STALE, format!("model {} is no longer kept", target.round));
    let Some(model) = views::round_of(rows, target.job.sequence, target.round)? else {
        return Ok(Err(gone()));
    };
    let plan = match uploads.models.plan(&target.job, model.model_artifact) {
        Err(CallError::NotFound(_)) => return Ok(Err(gone())),
        Err(CallError::Invalid(why)) => {
            // No gradient can ever fit the model with which the job was submitted.
            let id = model.model_artifact;
            let reason = format!(
                "artifact {id} is not a valid model: {why}; submit the job with a safetensors file"
            );
            return uploads.fail_job(&target.job, reason).map(Err);
        }
        plan => plan?,
    };
    let limits = guard_limits(&target.job);
    let checked = read_tensors(|| {
        let norm = check_contribution_source(plan.slicing().model(), gradient, &limits)?;
        effective_weight(weight).map(|_| norm)
    })?;
    match checked {
        Ok(norm) => Ok(Ok(norm)),
        Err(why) => reject(uploads, target, &why.0, gradient.0.digest()).map(Err),
    }
}

/// Blocks.
fn propose(uploads: &Uploads, caller: &Caller, command: CommitGradient) -> Result<Ack, CallError> {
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
    let mut command = Command { principal: caller.principal.clone(), ..Default::default() };
    command.kind = Some(Command_oneof_kind::commit_gradient(commit));
    uploads.proposals.propose(vec![command], Box::new(|_| ()));
    let mut ack = refusal(AckOutcome::ACK_ACCEPTED, String::new());
    ack.set_success(true);
    ack
}

fn reject(
    uploads: &Uploads,
    target: &GradientTarget,
    reason: &str,
    digest: [u8; 32],
) -> Result<Ack, CallError> {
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

fn commit_gradient(
    target: &GradientTarget,
    meta: &GradientMeta,
    digest: [u8; 32],
) -> CommitGradient {
    CommitGradient {
        job_id: target.job.get_job().job_id.clone(),
        round: target.round,
        shard: target.shard,
        task_id: target.task.get_task().task_id.clone(),
        epoch: target.epoch,
        digest: digest.to_vec(),
        description: Some(meta.description.clone()).into(),
        ..CommitGradient::default()
    }
}

fn set_artifact(commit: &mut CommitGradient, placed: PlacedArtifact) {
    commit.set_artifact_id(placed.artifact_id);
    commit.set_total_bytes(placed.total_bytes);
    commit.set_receipts(placed.receipts.into());
}

fn is_in_ledger(rows: &dyn Rows, target: &GradientTarget) -> Result<bool, RowsError> {
    let row = views::contribution_of(rows, target.job.sequence, target.round, target.shard)?;
    Ok(row.is_some_and(|row| !row.digest.is_empty()))
}
