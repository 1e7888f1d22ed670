//! Applies entries offline.

use bytes::Bytes;
use raftgrid_raft_driver::{EntryKind, Index, LogReader, LogStore, pack::unpack};
use raftgrid_state_machine::apply;
use raftgrid_state_machine::force_new_cluster::end_leases;
use raftgrid_store::{Booted, Disk, Draft, StoreError};

/// Applies an entry to the rows of `draft`, as every replica would.
pub(crate) fn apply_entry<D: Disk>(
    draft: &mut Draft<D>,
    index: Index,
    payloads: &[impl AsRef<[u8]>],
) -> Result<(), StoreError> {
    let applied = apply(draft, index, payloads).map_err(|error| failed(draft, &error))?;
    draft.write(&applied.changes)
}

/// Ends all open leases with the entries after `applied`. Returns the index of the last one.
pub(crate) fn end_all_leases<D: Disk>(
    draft: &mut Draft<D>,
    mut applied: Index,
    reason: &str,
) -> Result<Index, StoreError> {
    for payload in end_leases(draft, reason).map_err(|error| failed(draft, &error))? {
        applied += 1;
        apply_entry(draft, applied, &[payload])?;
    }
    Ok(applied)
}

/// Visits the index and the payloads of each entry with commands that the tables don't have yet.
pub(crate) fn each_payloads<D: Disk>(
    booted: &Booted<D>,
    mut visit: impl FnMut(Index, &[Bytes]) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    booted.each_entry(booted.tables.applied().0, booted.log.reader().last_index(), |entry| {
        if entry.kind != EntryKind::Normal {
            return Ok(());
        }
        let payloads = unpack(&entry.data).map_err(|error| StoreError::Broken {
            action: "read the log",
            cause: error.to_string(),
        })?;
        visit(entry.index, &payloads)
    })
}

fn failed<D: Disk>(draft: &Draft<D>, cause: &dyn std::error::Error) -> StoreError {
    let dir = draft.dir().display().to_string();
    StoreError::NewCluster { action: "apply the log of", dir, cause: cause.to_string() }
}
