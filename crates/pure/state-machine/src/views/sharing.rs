//! Which artifacts a group may read although they belong to another one.

use raftgrid_proto::checkpoints::CHUNK_KIND;

use crate::limits::SHARED_SEARCH_MAX;
use crate::read;
use crate::rows::{Rows, RowsError};
use crate::tables::ArtifactReferences;

/// Whether one of the artifact's names is shared with the group. A chunk is shared with its trees.
pub fn is_shared_with(rows: &dyn Rows, artifact_id: u64, group: &str) -> Result<bool, RowsError> {
    let mut next = vec![artifact_id];
    for _ in 0..SHARED_SEARCH_MAX {
        let Some(id) = next.pop() else { break };
        let Some(row) = read::artifact(rows, id)? else { continue };
        for name in &row.names {
            let readers = read::name(rows, &name.name)?.unwrap_or_default().readers;
            if readers.iter().any(|reader| reader == group) {
                return Ok(true);
            }
        }
        if row.kind == CHUNK_KIND && next.len() < SHARED_SEARCH_MAX {
            next.extend(ArtifactReferences::pages_above(rows, id, SHARED_SEARCH_MAX)?.iter().rev());
        }
    }
    Ok(false)
}
