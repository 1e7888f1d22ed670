//! The outputs of a task that completes.
//!
//! Each attempt stores its files as `TASK/outputs/NAME`, also one that fails. When an attempt
//! completes, these names keep only its own files, and no later upload replaces them.

use raftgrid_proto::outputs;
use raftgrid_proto::v1::{ArtifactRow, Task};

use crate::commands::artifacts::{name_versions, names};
use crate::error::Fault;
use crate::machine::Machine;
use crate::rows::{Rows, RowsError};

/// Returns the newest file of each output that has one, with its name.
pub(crate) fn stored(
    rows: &dyn Rows,
    task: &Task,
) -> Result<Vec<(String, ArtifactRow)>, RowsError> {
    let mut found = Vec::new();
    for path in outputs::declared(task.get_spec()) {
        for name in outputs::artifacts_of(&task.task_id, path) {
            found.extend(names::newest(rows, &name)?.map(|(_, row)| (name, row)));
        }
    }
    Ok(found)
}

/// Whether all files that an attempt has stored still have their names. The upload of a lost
/// attempt may arrive late, and replace one.
pub(super) fn are_intact(
    rows: &dyn Rows,
    task: &Task,
    artifact_ids: &[String],
) -> Result<bool, RowsError> {
    let newest: Vec<String> =
        stored(rows, task)?.iter().map(|(_, row)| row.artifact_id.to_string()).collect();
    Ok(artifact_ids.iter().all(|id| newest.contains(id)))
}

/// Moves all outputs except `artifact_ids` to `TASK/earlier/NAME`. They may be incomplete, but a
/// user may still want them.
pub(super) fn set_others_aside(
    machine: &mut Machine<'_>,
    task: &Task,
    artifact_ids: &[String],
) -> Result<(), Fault> {
    for (name, _) in stored(&machine.rows, task)? {
        // One artifact may have two of these names, so its row is read again.
        let Some((_, mut row)) = names::newest(&machine.rows, &name)? else { continue };
        if artifact_ids.contains(&row.artifact_id.to_string()) {
            continue;
        }
        let new_name = format!("{}/earlier/{}", task.task_id, outputs::name_of(&name));
        if row.name == name {
            row.name.clone_from(&new_name);
        }
        name_versions::replace(machine, &new_name, row)?;
        name_versions::delete(machine, &name)?;
    }
    Ok(())
}
