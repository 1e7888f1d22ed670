//! Uploads that expire at about the time of their commit. They have rows but no files.

use raftgrid_proto::v1::{BeginArtifact, Command_oneof_kind as Kind, CommitArtifact, Receipt};

use crate::limits::EPOCH_MS;
use crate::rng::Rng;

/// The kind of their artifacts.
pub const KIND: &str = "simulated";
/// Mean time from the begin of an upload to its expiry, in milliseconds.
const EXPIRES_MS: u64 = 80;
const DIGEST: [u8; 32] = [1; 32];
const REPLICA: u64 = 1;

pub fn begin(now_us: u64, rng: &mut Rng) -> Kind {
    Kind::begin_artifact(BeginArtifact {
        kind: KIND.to_owned(),
        digest: DIGEST.to_vec(),
        placement: vec![REPLICA],
        // Cluster time is about the same.
        expires_ms: EPOCH_MS + now_us / 1_000 + rng.around(EXPIRES_MS),
        ..BeginArtifact::default()
    })
}

pub fn commit(artifact_id: u64) -> Kind {
    let receipts =
        vec![Receipt { node_id: REPLICA, digest: DIGEST.to_vec(), ..Receipt::default() }].into();
    Kind::commit_artifact(CommitArtifact { artifact_id, receipts, ..CommitArtifact::default() })
}
