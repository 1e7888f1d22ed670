//! Finds out whether a job or a task that has ended has left results. By default, it is never
//! deleted then.

use crate::keys;
use crate::machine::Machine;
use crate::rows::{Rows as _, RowsError, Table};
use crate::versions::OWNERS_AND_RESULTS;

/// Before this, all that made no model counts as without results.
pub(super) fn are_marked(machine: &Machine<'_>) -> bool {
    machine.meta.cluster_version >= OWNERS_AND_RESULTS
}

/// Returns whether an artifact has the id as its name, or a name below it.
pub(super) fn has_artifacts(machine: &Machine<'_>, id: &str) -> Result<bool, RowsError> {
    let prefix = format!("{id}/").into_bytes();
    let mut is_found = machine.rows.get(Table::ArtifactByName, id.as_bytes())?.is_some();
    machine.rows.scan(
        Table::ArtifactByName,
        &prefix,
        &keys::after_prefix(&prefix),
        &mut |_, _| {
            is_found = true;
            false
        },
    )?;
    Ok(is_found)
}
