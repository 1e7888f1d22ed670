//! Derived artifacts: models and optimizer states that have no files. Their rows have a lineage
//! instead, from which any replica can compute them (decision 0067).
//!
//! A lineage keeps its inputs, which may be derived too. Such a chain ends at a checkpoint: a model
//! and a state with files. RecodeArtifact gives a derived artifact files, and so frees its inputs.

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, Lineage, Outcome};

use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::{precondition, refuse};
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::text_limits::check_digest;

/// Returns whether replicas store fragments or copies of the artifact. A derived one has none.
pub fn has_files(row: &ArtifactRow) -> bool {
    !row.has_lineage()
}

/// Returns the ids of the artifacts that a lineage needs.
pub fn lineage_inputs(lineage: &Lineage) -> impl Iterator<Item = u64> {
    [lineage.model, lineage.state]
        .into_iter()
        .filter(|artifact_id| *artifact_id != 0)
        .chain(lineage.update_parts.clone())
}

/// Commits an artifact that was begun as a derived one.
pub(crate) fn commit(
    machine: &mut Machine<'_>,
    mut row: ArtifactRow,
    lineage: &Lineage,
) -> Result<ArtifactRow, Fault> {
    if !row.has_lineage() {
        return Err(precondition(format!("artifact {} is not derived", row.artifact_id)));
    }
    if row.state != ArtifactState::ARTIFACT_BEGUN {
        return Err(precondition(format!(
            "artifact {} is {:?}, and was not only begun",
            row.artifact_id, row.state
        )));
    }
    lineage_inputs(lineage).for_each(|input| {
        ArtifactReferences::add(machine, input, Reference::Lineage(row.artifact_id))
    });
    row.state = ArtifactState::ARTIFACT_COMMITTED;
    row.set_lineage(lineage.clone());
    ArtifactTable::put(machine, &row)?;
    Ok(row)
}

/// Records the digest that a replica has found for the file. The caller writes the row.
pub(crate) fn set_file_digest(row: &mut ArtifactRow, found: &[u8]) -> Result<(), Fault> {
    let id = row.artifact_id;
    let known = if row.is_hashed_with_blake3() { &mut row.blake3 } else { &mut row.digest };
    set_once(id, known, found)
}

/// Like `set_file_digest`, for the BLAKE3 of a model.
pub(crate) fn set_blake3(row: &mut ArtifactRow, found: &[u8]) -> Result<(), Fault> {
    set_once(row.artifact_id, &mut row.blake3, found)
}

fn set_once(artifact_id: u64, known: &mut Vec<u8>, found: &[u8]) -> Result<(), Fault> {
    check_digest("digest", found)?;
    if !known.is_empty() && known != found {
        let why = format!("artifact {artifact_id} is known to have other bytes");
        return Err(refuse(Outcome::MISMATCH, why));
    }
    *known = found.to_vec();
    Ok(())
}

/// Refuses receipts for an artifact that has no files.
pub(crate) fn check_not_derived(row: &ArtifactRow) -> Result<(), Fault> {
    if row.has_lineage() {
        return Err(precondition(format!(
            "artifact {} is derived, and takes no receipts",
            row.artifact_id
        )));
    }
    Ok(())
}
