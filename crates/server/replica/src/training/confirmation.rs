//! Finds the hashes of a model on this replica, and enters them into the ledger (decision 0088).
//! All functions block.

use std::sync::Arc;

use raftgrid_fragments::FragmentReader;
use raftgrid_os::digest::Hasher;
use raftgrid_proto::limits::CHUNK_BYTES_MAX;
use raftgrid_proto::v1::{ArtifactRow, Command_oneof_kind, ConfirmModel, JobRow, Outcome};
use raftgrid_state_machine::views;

use crate::artifacts::store::Artifacts;
use crate::ports::{CallError, Caller};

/// Makes sure that the ledger has the BLAKE3 of a round's model, if it has the round.
pub(super) fn confirm_round(
    artifacts: &Arc<Artifacts>,
    job: &JobRow,
    round: u64,
) -> Result<(), CallError> {
    let round = views::round_of(artifacts.views.view().0.as_ref(), job.sequence, round)?;
    match round.filter(|round| round.model_blake3.is_empty()) {
        Some(round) => confirm(artifacts, &job.get_job().job_id, round.model_artifact).map(drop),
        None => Ok(()),
    }
}

/// Returns the BLAKE3 of a job's model. It confirms the model only if that isn't known.
pub(super) fn blake3_of(
    artifacts: &Arc<Artifacts>,
    job: &JobRow,
    model_artifact: u64,
) -> Result<Vec<u8>, CallError> {
    let known = artifacts.committed(model_artifact)?.blake3;
    if known.is_empty() {
        return confirm(artifacts, &job.get_job().job_id, model_artifact);
    }
    Ok(known)
}

/// Proposes ConfirmModel, and returns the BLAKE3.
pub(super) fn confirm(
    artifacts: &Arc<Artifacts>,
    job_id: &str,
    model_artifact: u64,
) -> Result<Vec<u8>, CallError> {
    let (sha256, blake3) = hashes(artifacts, artifacts.committed(model_artifact)?)?;
    let command = ConfirmModel {
        job_id: job_id.to_owned(),
        model_artifact,
        sha256,
        blake3: blake3.clone(),
        ..ConfirmModel::default()
    };
    let command = Caller::default().command("", Command_oneof_kind::confirm_model(command));
    let reply = artifacts.proposals.propose_one(command)?;
    match reply.outcome {
        Outcome::OK => Ok(blake3),
        Outcome::NOT_FOUND => Err(CallError::NotFound(reply.message)),
        _ => Err(CallError::Unavailable(reply.message)),
    }
}

/// Returns the SHA-256 and the BLAKE3. It derives or reads the model if its row lacks one.
fn hashes(artifacts: &Arc<Artifacts>, row: ArtifactRow) -> Result<(Vec<u8>, Vec<u8>), CallError> {
    if !row.digest.is_empty() && !row.blake3.is_empty() {
        return Ok((row.digest, row.blake3));
    }
    let file = artifacts.open(&row)?;
    // A block on this disk may be corrupt.
    let blake3 = read_blake3(&file).or_else(|_| read_blake3(&artifacts.fetch(&row)?))?;
    Ok((file.digest().to_vec(), blake3.to_vec()))
}

fn read_blake3(file: &FragmentReader) -> Result<[u8; 32], CallError> {
    let mut hasher = Hasher::blake3();
    let mut buffer = vec![0; file.total_bytes().min(CHUNK_BYTES_MAX as u64) as usize];
    for offset in (0..file.total_bytes()).step_by(CHUNK_BYTES_MAX) {
        let length = file.read_at(offset, &mut buffer)?;
        hasher.update(&buffer[..length]);
    }
    Ok(hasher.digest())
}
