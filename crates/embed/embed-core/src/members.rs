//! The replicas that were added or removed. The founders have no row until they are removed.

use bytes::{Buf, Bytes};
use raftgrid_raft_driver::{ConfState, NodeId};

use crate::overlay::Overlay;
use crate::sessions;
use crate::tables::MEMBERS;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Member {
    /// With the host:port of its Raft port.
    Added(String),
    /// Its id is never used again.
    Removed,
}

pub(crate) fn get(rows: &Overlay<'_>, id: NodeId) -> Option<Member> {
    let row = rows.get(MEMBERS, &id.to_be_bytes())?;
    Some(if row.is_empty() { Member::Removed } else { Member::Added(String::from_utf8_lossy(&row).into_owned()) })
}

/// Returns the members of `conf`, in both halves of a joint configuration.
pub(crate) fn ids(conf: &ConfState) -> impl Iterator<Item = NodeId> {
    [&conf.voters, &conf.voters_outgoing, &conf.learners, &conf.learners_next].into_iter().flatten().copied()
}

/// Returns the context of the change that adds a replica.
pub(crate) fn context(id: NodeId, address: &str) -> Bytes {
    [&id.to_be_bytes(), address.as_bytes()].concat().into()
}

/// Records a change of the configuration from `old` to `new`.
pub(crate) fn change(rows: &mut Overlay<'_>, old: &ConfState, new: &ConfState, mut context: &[u8]) {
    if let Ok(id) = context.try_get_u64()
        && new.contains(id)
        && !old.contains(id)
    {
        rows.set(MEMBERS, &id.to_be_bytes(), Some(context.to_vec()));
    }
    for id in ids(old).filter(|id| !new.contains(*id)) {
        rows.set(MEMBERS, &id.to_be_bytes(), Some(Vec::new()));
        sessions::close(rows, id);
    }
}
