//! Applies entries offline.

use raftgrid_raft_driver::Index;
use raftgrid_state_machine::apply;
use raftgrid_store::{Disk, Draft, StoreError};

/// Applies an entry to the rows of `draft`, as every replica would.
pub(crate) fn apply_entry<D: Disk>(
    draft: &mut Draft<D>,
    index: Index,
    payloads: &[impl AsRef<[u8]>],
) -> Result<(), StoreError> {
    let dir = draft.dir().display().to_string();
    let applied = apply(draft, index, payloads).map_err(|error| StoreError::NewCluster {
        action: "apply the log of",
        dir,
        cause: error.to_string(),
    })?;
    draft.write(&applied.changes)
}
