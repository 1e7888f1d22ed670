//! Gives a gang that starts again its former nodes, each with its former rank. A node keeps the
//! files of its rank, so it restores less.
//!
//! The state machine numbers the placed members in the order of their indexes, and the planner
//! places the first members. So the position of a node in a placement is its rank.

use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, TaskRow};

use super::hosts::HostId;

/// Where a member of a gang ran last.
#[derive(Clone, Debug)]
pub(super) struct Place {
    /// Number of that placement of the gang.
    pub(super) generation: u64,
    pub(super) rank: usize,
    pub(super) node_id: String,
    /// The node that has prepared to replace a machine of the gang, or "".
    pub(super) standby_node_id: String,
}

impl Place {
    /// Returns `None` if the member has never run. A node that gave it back twice in a row is
    /// probably broken, and gets no preference.
    pub(super) fn of(row: &TaskRow) -> Option<Self> {
        let place = row.get_task().gang_place.as_ref()?;
        let node_id = &row.attempts.last()?.node_id;
        let was_given_back = |attempt: &AttemptRecord| {
            attempt.end == AttemptEnd::ATTEMPT_GIVEN_BACK && attempt.node_id == *node_id
        };
        let newest = row.get_attempts().last_chunk::<2>();
        if newest.is_some_and(|attempts| attempts.iter().all(was_given_back)) {
            return None;
        }
        let rank = place.rank as usize;
        let standby_node_id = row.standby_node_id.clone();
        Some(Self { generation: place.generation, rank, node_id: node_id.clone(), standby_node_id })
    }

    /// Returns the standby node as a place with a rank that no gang has.
    pub(super) fn standby(&self) -> Option<Self> {
        let node_id = Some(self.standby_node_id.clone()).filter(|it| !it.is_empty())?;
        Some(Self { rank: usize::MAX, node_id, ..self.clone() })
    }
}

/// Orders hosts by their new ranks. A host keeps its former rank, unless the gang has become too
/// small for it. The other hosts fill the gaps in their order.
pub(super) fn in_rank_order(chosen: &[(HostId, Option<usize>)]) -> Vec<HostId> {
    let mut ranks = vec![None; chosen.len()];
    let mut others = Vec::new();
    for (host, former_rank) in chosen {
        match former_rank.and_then(|rank| ranks.get_mut(rank)) {
            Some(free @ None) => *free = Some(*host),
            _ => others.push(*host),
        }
    }
    let mut others = others.into_iter();
    ranks.into_iter().filter_map(|kept| kept.or_else(|| others.next())).collect()
}
