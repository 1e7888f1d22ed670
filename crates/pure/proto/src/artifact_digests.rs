//! Which of its two digests the files of an artifact have (decision 0088).

use crate::v1::ArtifactRow;

impl ArtifactRow {
    /// Returns whether its files have a BLAKE3 instead of a SHA-256. Those of a model never do,
    /// because models leave the cluster.
    pub fn is_hashed_with_blake3(&self) -> bool {
        self.digest.is_empty() && self.kind != "model"
    }

    /// Returns the digest of its files. It is empty for a derived artifact that has none yet.
    pub fn file_digest(&self) -> &[u8] {
        if self.is_hashed_with_blake3() { &self.blake3 } else { &self.digest }
    }

    /// Returns the size of what a reader gets. A tree's own bytes are only its root page.
    pub fn content_bytes(&self) -> u64 {
        if self.is_tree { self.tree_bytes } else { self.total_bytes }
    }

    /// Returns whether both are known to have the same content.
    pub fn has_bytes_of(&self, other: &Self) -> bool {
        let have_same_digest =
            !self.file_digest().is_empty() && self.file_digest() == other.file_digest();
        self.artifact_id == other.artifact_id
            || (!self.tree_digest.is_empty() && self.tree_digest == other.tree_digest)
            || (have_same_digest && self.total_bytes == other.total_bytes)
    }
}
