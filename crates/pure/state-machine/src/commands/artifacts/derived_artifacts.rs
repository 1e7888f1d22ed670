//! Derived artifacts: models and optimizer states that have no files. Their rows have a recipe
//! instead, from which any replica can compute them (decision 0067).
//!
//! A recipe keeps its inputs, which may be derived too. Such a chain ends at a checkpoint: a model
//! and a state with files. RecodeArtifact gives a derived artifact files, and so frees its inputs.

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, Recipe};

use super::artifact_use;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::tables::{ArtifactTable, ArtifactUsers, User};

/// Returns whether replicas store fragments or copies of the artifact. Inline and derived ones have
/// none.
pub fn has_files(row: &ArtifactRow) -> bool {
    row.inline.is_empty() && !row.has_recipe()
}

/// Returns the ids of the artifacts that a recipe needs.
pub fn recipe_inputs(recipe: &Recipe) -> impl Iterator<Item = u64> {
    [recipe.model, recipe.state].into_iter().filter(|artifact_id| *artifact_id != 0).chain(recipe.update_parts.clone())
}

/// Commits an artifact that was begun as a derived one.
pub(crate) fn commit(machine: &mut Machine<'_>, mut row: ArtifactRow, recipe: &Recipe) -> Result<ArtifactRow, Fault> {
    if row.state != ArtifactState::ARTIFACT_BEGUN {
        return Err(precondition(format!("artifact {} is {:?}, and was not only begun", row.artifact_id, row.state)));
    }
    recipe_inputs(recipe).for_each(|input| ArtifactUsers::add(machine, input, User::Recipe(row.artifact_id)));
    row.state = ArtifactState::ARTIFACT_COMMITTED;
    row.set_recipe(recipe.clone());
    ArtifactTable::put(machine, &row)?;
    Ok(row)
}

/// Deletes the inputs that only this recipe has kept.
pub(crate) fn free_inputs(machine: &mut Machine<'_>, artifact_id: u64, recipe: &Recipe) -> Result<(), Fault> {
    recipe_inputs(recipe)
        .try_for_each(|input| artifact_use::end(machine, &input.to_string(), User::Recipe(artifact_id)))
}

/// Refuses receipts for an artifact that has no files.
pub(crate) fn check_not_derived(row: &ArtifactRow) -> Result<(), Fault> {
    if row.has_recipe() {
        return Err(precondition(format!("artifact {} is derived, and takes no receipts", row.artifact_id)));
    }
    Ok(())
}
