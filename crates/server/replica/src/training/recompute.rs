//! Applies the update of a committed round again, for the audit. It stores nothing. All functions
//! block.

use std::sync::Arc;

use raftgrid_aggregation::slices::{SliceHash, hash_of, update_digest};
use raftgrid_aggregation::{Inputs, Source};
use raftgrid_proto::v1::{JobRow, RecomputeRoundResponse, RoundPhase, RoundRow};
use raftgrid_state_machine::views;

use crate::artifacts::derived::optimizer_of;
use crate::artifacts::sources::{ArtifactSource, call_error, train_error};
use crate::artifacts::store::Artifacts;
use crate::ports::CallError;
use crate::training::confirmation;

/// Fails unless the round is committed, and the job still has its files.
pub(super) fn check_is_kept(job: &JobRow, round: &RoundRow) -> Result<(), CallError> {
    let job_id = &job.get_job().job_id;
    let number = round.round;
    if round.phase != RoundPhase::ROUND_COMMITTED {
        let why = format!("round {number} of job {job_id} is not committed");
        return Err(CallError::Precondition(why));
    }
    let from = job.retained_from_round;
    if number < from {
        let why = format!("job {job_id} keeps only the gradients from round {from} on");
        return Err(CallError::Precondition(why));
    }
    Ok(())
}

pub(super) fn from_stored_update(
    artifacts: &Arc<Artifacts>,
    job: &JobRow,
    round: &RoundRow,
) -> Result<RecomputeRoundResponse, CallError> {
    from_update(artifacts, job, round, &ArtifactSource::joined(artifacts, &round.update_parts)?)
}

/// Returns the digests of the update and of the model that it makes, and those in the ledger.
pub(super) fn from_update(
    artifacts: &Arc<Artifacts>,
    job: &JobRow,
    round: &RoundRow,
    update: &dyn Source,
) -> Result<RecomputeRoundResponse, CallError> {
    let (model, state) =
        artifacts.open_inputs(round.model_artifact, round.optimizer_state_artifact)?;
    let inputs = Inputs { model: &model, state: state.as_ref().map(|it| it as &dyn Source) };
    let optimizer = optimizer_of(job.get_job().get_optimizer(), round.round)?;
    let results = artifacts.apply(inputs, &[(optimizer, update)]).map_err(train_error)?;
    let slices = results.plan.open_update(update).map_err(train_error)?;
    let hashes = (0..results.plan.slicing().count())
        .map(|index| slices.read(index, update).map(|slice| hash_of(&slice)));
    let hashes: Result<Vec<SliceHash>, _> = hashes.collect();
    Ok(RecomputeRoundResponse {
        round: round.round,
        node_id: artifacts.node,
        model_digest: results.model.digest.to_vec(),
        model_blake3: results.model_blake3.to_vec(),
        update_digest: update_digest(&hashes.map_err(|error| call_error(&error))?).to_vec(),
        ledger_model_blake3: next_model_blake3(artifacts, job, round)?,
        ledger_update_digest: round.update_digest.clone(),
        ..RecomputeRoundResponse::default()
    })
}

/// Returns what the ledger knows of the model after a round.
fn next_model_blake3(
    artifacts: &Arc<Artifacts>,
    job: &JobRow,
    round: &RoundRow,
) -> Result<Vec<u8>, CallError> {
    let next = views::round_of(artifacts.views.view().0.as_ref(), job.sequence, round.round + 1)?;
    let model_artifact = match next {
        Some(next) if !next.model_blake3.is_empty() => return Ok(next.model_blake3),
        Some(next) => next.model_artifact,
        None => job.get_job().model_artifact.parse().unwrap_or(0),
    };
    confirmation::blake3_of(artifacts, job, model_artifact)
}
