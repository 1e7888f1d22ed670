//! Derived artifacts: models and optimizer states that have no files. Their rows have a lineage
//! instead, from which any replica can compute them (decision 0067).
//!
//! A lineage keeps its inputs, which may be derived too. Such a chain ends at a checkpoint: a model
//! and a state with files. RecodeArtifact gives a derived artifact files, and so frees its inputs.

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, Lineage};

use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};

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
