//! The id and the members of a new cluster.

use raftgrid_raft_driver::ConfState;

/// Returns the id of a cluster that continues another one. It contains the original id, and differs
/// each time.
pub fn new_cluster_id(bootstrap_id: &str, nonce: u128) -> String {
    format!("{bootstrap_id}+{:016x}", (nonce >> 64) as u64 ^ nonce as u64)
}

pub(crate) fn conf_with_voters(voters: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), ..ConfState::default() }
}
