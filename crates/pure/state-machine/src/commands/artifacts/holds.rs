//! How a writer keeps its chunks until a page does.
//!
//! A chunk has at most one holder: the last writer that has asked for it. If that one lets go of it
//! early, the page of another writer is refused, and that writer stores the chunk again.

use raftgrid_proto::checkpoints::{owner, snapshots_name};
use raftgrid_proto::v1::{ArtifactRow, HoldPurpose, Holder, TaskRow};

use super::artifact_deletion;
use crate::commands::access::groups;
use crate::commands::lookup;
use crate::error::Fault;
use crate::limits::HOLDS_ENDED_MAX;
use crate::machine::Machine;
use crate::rows::{Rows as _, Table};
use crate::{keys, read};

/// The sender of a command about a tree.
pub(super) struct Writer {
    /// Owns its chunks.
    pub(super) principal: String,
    /// `None` for a writer without a lease.
    pub(super) task: Option<TaskRow>,
    /// Its name in the table `Hold`, or "" without a lease.
    pub(super) holder: String,
}

impl Writer {
    /// Refuses a lease that has ended.
    pub(super) fn of(machine: &Machine<'_>, holder: &Holder) -> Result<Self, Fault> {
        let id = &holder.task_id;
        if id.is_empty() {
            let principal = machine.principal.to_owned();
            return Ok(Self { principal, task: None, holder: String::new() });
        }
        let row = lookup::leased_task(machine, id, holder.lease_epoch)?;
        let principal = row.get_task().principal.clone();
        groups::check_reference(machine, "task", id, &principal)?;
        let holder = match holder.purpose {
            HoldPurpose::HOLD_OUTPUTS => format!("{id}/outputs"),
            HoldPurpose::HOLD_STATES => holder_of_states(id),
            HoldPurpose::HOLD_CHECKPOINTS => snapshots_name(owner(row.get_task(), row.has_gang())),
        };
        Ok(Self { principal, task: Some(row), holder })
    }

    /// Makes it the holder of a chunk. The caller sets the expiry, and writes the row.
    pub(super) fn take(&self, row: &mut ArtifactRow) {
        let chunk = row.mut_chunk();
        chunk.holder.clone_from(&self.holder);
        chunk.task_sequence = self.task.as_ref().map_or(0, |task| task.sequence);
        chunk.lease_epoch = self.task.as_ref().map_or(0, |task| task.open_epoch);
    }
}

/// Returns the ids of at most `HOLDS_ENDED_MAX` chunks.
fn held_by(machine: &Machine<'_>, holder: &str) -> Result<Vec<u64>, Fault> {
    let prefix = keys::holds_of(holder);
    let mut ids = Vec::new();
    machine.rows.scan(Table::Hold, &prefix, &keys::after_prefix(&prefix), &mut |key, _| {
        ids.extend(keys::last_number(key));
        ids.len() < HOLDS_ENDED_MAX
    })?;
    Ok(ids)
}

fn holder_of_states(task_id: &str) -> String {
    format!("{task_id}/states")
}

/// Returns the size of the chunks that a trainer holds for a state that isn't committed yet.
pub(crate) fn state_bytes(machine: &Machine<'_>, task_id: &str) -> Result<u64, Fault> {
    let mut bytes = 0;
    for id in held_by(machine, &holder_of_states(task_id))? {
        bytes += read::artifact(&machine.rows, id)?.map_or(0, |row| row.total_bytes);
    }
    Ok(bytes)
}

/// Deletes the chunks of a holder that no page keeps.
pub(crate) fn end_all(machine: &mut Machine<'_>, holder: &str) -> Result<(), Fault> {
    for id in held_by(machine, holder)? {
        if let Some(row) = read::artifact(&machine.rows, id)? {
            artifact_deletion::end_hold(machine, row)?;
        }
    }
    Ok(())
}
