//! Inline artifacts: small gradients, models and optimizer states. Their bytes are in the command
//! and then in their row. They are as durable as the log, so they need no files and no receipts.

use raftgrid_proto::limits::INLINE_BYTES_MAX;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState, JobRow};
use sha2::{Digest, Sha256};

use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::invalid;
use crate::tables::ArtifactTable;
use crate::text_limits::check_bytes;

/// Makes a committed artifact of the job. `kind` is "gradient", "model" or "state".
pub(crate) fn commit(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    kind: &str,
    bytes: &[u8],
    digest: &[u8],
) -> Result<ArtifactRow, Fault> {
    check_bytes("inline", bytes.len(), INLINE_BYTES_MAX)?;
    if Sha256::digest(bytes).as_slice() != digest {
        return Err(invalid("inline", format!("the {kind} has other bytes than its digest says")));
    }
    let row = ArtifactRow {
        // A command with an inline state has two positions. See `apply::positions_of`.
        artifact_id: machine.position.get() + u64::from(kind == "state"),
        kind: kind.to_owned(),
        total_bytes: bytes.len() as u64,
        digest: digest.to_vec(),
        state: ArtifactState::ARTIFACT_COMMITTED,
        job_id: job_row.get_job().job_id.clone(),
        job_sequence: job_row.sequence,
        principal: job_row.get_job().principal.clone(),
        inline: bytes.to_vec(),
        ..ArtifactRow::default()
    };
    ArtifactTable::put(machine, &row)?;
    Ok(row)
}
