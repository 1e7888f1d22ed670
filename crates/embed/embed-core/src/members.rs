//! The replicas that were added or removed. The founders have no row until they are removed.

use bytes::{Buf, Bytes};
use raftgrid_base::rows::{Change, RowsError, StoredRows};
use raftgrid_raft_driver::{ConfState, NodeId};

use crate::host::StoreId;
use crate::overlay::Overlay;
use crate::sessions;
use crate::tables::{MEMBERS, STORES};

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Member {
    /// With the host:port of its Raft port.
    Added(String),
    /// Its id is never used again.
    Removed,
}

pub(crate) fn get(rows: &Overlay<'_>, id: NodeId) -> Option<Member> {
    let row = rows.get(MEMBERS, &id.to_be_bytes())?;
    Some(if row.is_empty() {
        Member::Removed
    } else {
        Member::Added(String::from_utf8_lossy(&row).into_owned())
    })
}

/// Returns the members of `conf`, in both halves of a joint configuration.
pub(crate) fn ids(conf: &ConfState) -> impl Iterator<Item = NodeId> {
    [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next]
        .into_iter()
        .flatten()
        .copied()
}

/// Returns the data directory of a voter, if the state has it.
pub(crate) fn store(rows: &Overlay<'_>, id: NodeId) -> Option<StoreId> {
    rows.get(STORES, &id.to_be_bytes())?.as_ref().try_into().ok()
}

/// Returns the context of a change: with the address to add a replica, and with its `StoreId` to
/// promote it.
pub(crate) fn context(id: NodeId, data: &[u8]) -> Bytes {
    [&id.to_be_bytes(), data].concat().into()
}

/// Records a change of the configuration from `old` to `new`.
pub(crate) fn change(rows: &mut Overlay<'_>, old: &ConfState, new: &ConfState, mut context: &[u8]) {
    match context.try_get_u64() {
        Ok(id) if new.contains(id) && !old.contains(id) => {
            rows.set(MEMBERS, &id.to_be_bytes(), Some(context.to_vec()))
        }
        // Followers don't talk to each other. Without this row, they would accept its votes from an
        // empty disk.
        Ok(id) if new.voters.contains(&id) && old.learners.contains(&id) => {
            rows.set(STORES, &id.to_be_bytes(), Some(context.to_vec()))
        }
        _ => {}
    }
    for id in ids(old).filter(|id| !new.contains(*id)) {
        retire(rows, id);
    }
}

/// Records the data directory of a founder, from a `context`. The first record stays.
pub(crate) fn register(rows: &mut Overlay<'_>, mut context: &[u8]) {
    if let Ok(id) = context.try_get_u64()
        && store(rows, id).is_none()
    {
        rows.set(STORES, &id.to_be_bytes(), Some(context.to_vec()));
    }
}

fn retire(rows: &mut Overlay<'_>, id: NodeId) {
    rows.set(MEMBERS, &id.to_be_bytes(), Some(Vec::new()));
    sessions::close(rows, id);
}

/// Why the members of a state can't be replaced.
#[derive(Debug, thiserror::Error)]
pub enum RetireError {
    /// The founder's id is that of an old member.
    #[error("the old cluster had a replica {0}; choose a new id")]
    KnownId(NodeId),
    /// The state can't be read.
    #[error(transparent)]
    Storage(#[from] RowsError),
}

/// Returns the changes that remove all members, for a new cluster with one founder.
pub fn retire_members(
    stored: &dyn StoredRows,
    conf: &ConfState,
    founder: NodeId,
) -> Result<Vec<Change>, RetireError> {
    let mut rows = Overlay::new(stored);
    if conf.contains(founder) || get(&rows, founder).is_some() {
        return Err(RetireError::KnownId(founder));
    }
    ids(conf).for_each(|id| retire(&mut rows, id));
    Ok(rows.finish()?)
}
