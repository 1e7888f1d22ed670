//! The clock and the members of the cluster, and the digest of the state.

use raftgrid_proto::v1::{MemberRow, MetaRow};

use crate::digest::StateDigest;
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// Clock, counters and cluster version.
pub fn meta(rows: &dyn Rows) -> Result<MetaRow, RowsError> {
    read::meta(rows)
}

/// Replicas by id, without removed ones. Raft's configuration says which of them vote.
pub fn members(rows: &dyn Rows) -> Result<Vec<MemberRow>, RowsError> {
    read::members(rows)
}

/// All replicas by id, including removed ones.
pub fn members_with_removed(rows: &dyn Rows) -> Result<Vec<MemberRow>, RowsError> {
    read::members_with_removed(rows)
}

/// The digest of all rows, 16 bytes. Replicas with the same applied index have the same digest.
pub fn digest(rows: &dyn Rows) -> Result<Vec<u8>, RowsError> {
    Ok(rows.get(Table::Digest, keys::ONLY)?.unwrap_or_else(|| StateDigest::default().to_bytes()))
}
