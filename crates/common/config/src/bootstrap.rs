//! Derives a cluster's id from its initial configuration. Bootstrap members compute it when they
//! start, and `gridctl` when it restores a cluster.

use raftgrid_base::hex;
use sha2::{Digest, Sha256};

/// Returns the id of the cluster with this name and these bootstrap members, in ascending order.
/// Clusters with different members get different ids, so they refuse each other. Addresses are not
/// part of the id and may change.
pub fn cluster_id(name: &str, bootstrap_members: &[u64]) -> String {
    let mut hash = Sha256::new();
    hash.update(b"raftgrid/cluster/v1");
    hash.update((name.len() as u64).to_le_bytes());
    hash.update(name.as_bytes());
    for bootstrap_member in bootstrap_members {
        hash.update(bootstrap_member.to_le_bytes());
    }
    format!("{name}-{}", hex::encode(&hash.finalize()[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_never_changes_and_depends_on_name_and_members() {
        // Existing clusters have this id on disk, so it must never change.
        assert_eq!(cluster_id("test", &[1, 2, 3]), "test-434aae7262bda933");
        for other in [
            cluster_id("test", &[1, 2]),
            cluster_id("tess", &[1, 2, 3]),
            cluster_id("", &[1, 2, 3]),
        ] {
            assert_ne!(cluster_id("test", &[1, 2, 3]), other);
        }
    }
}
