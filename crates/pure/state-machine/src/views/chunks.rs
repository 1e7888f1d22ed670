//! Where the fragments of a chunk are.

use raftgrid_proto::v1::{ArtifactState, ChunkLocation, FragmentPlace, MemberRow, Receipt};

use crate::coding::Code;
use crate::read;
use crate::rows::{Rows, RowsError};

/// Returns `None` unless the artifact is committed.
pub fn locate_chunk(rows: &dyn Rows, artifact_id: u64) -> Result<Option<ChunkLocation>, RowsError> {
    let row = read::artifact(rows, artifact_id)?;
    let Some(row) = row.filter(|row| row.state == ArtifactState::ARTIFACT_COMMITTED) else {
        return Ok(None);
    };
    let members = read::members(rows)?;
    let place = |receipt: &Receipt| FragmentPlace {
        fragment: receipt.fragment,
        address: client_address(&members, receipt.node_id),
        ..FragmentPlace::default()
    };
    Ok(Some(ChunkLocation {
        total_bytes: row.total_bytes,
        code_id: row.code_id,
        fragments: Code::from_id(row.code_id).map_or(row.receipts.len(), Code::fragments) as u32,
        generation: row.generation,
        places: row.receipts.iter().map(place).collect(),
        ..ChunkLocation::default()
    }))
}

/// Returns "" if it isn't known.
pub fn client_address(members: &[MemberRow], node: u64) -> String {
    let member = members.iter().find(|member| member.node_id == node);
    member.map(|member| member.client_address.clone()).unwrap_or_default()
}
