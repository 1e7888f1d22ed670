//! Remembers which artifacts have a corrupt file on this disk. A reader often cannot repair the
//! file itself. The scrubber repairs these artifacts first, and does not wait for its daily scan.
//! It also adds each artifact that it failed to repair.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raftgrid_fragments::FragmentError;

use crate::limits::CORRUPT_REMEMBERED_MAX;

/// Ids of artifacts with a corrupt file. They are only in memory: after a restart, the next reader
/// or scan finds them again.
#[derive(Debug, Default)]
pub(crate) struct CorruptFiles {
    artifacts: Mutex<BTreeSet<u64>>,
}

impl CorruptFiles {
    pub(crate) fn note(&self, artifact_id: u64) {
        let mut artifacts = self.artifacts.lock();
        // If there are more, the daily scan finds them.
        if artifacts.len() < CORRUPT_REMEMBERED_MAX {
            artifacts.insert(artifact_id);
        }
    }

    /// Remembers the artifact if `error` is about a corrupt file. Returns the error.
    pub(crate) fn note_error(&self, error: FragmentError) -> FragmentError {
        if let FragmentError::Corrupt { artifact_id, .. } = &error {
            self.note(*artifact_id);
        }
        error
    }

    pub(crate) fn list(&self) -> BTreeSet<u64> {
        self.artifacts.lock().clone()
    }

    pub(crate) fn count(&self) -> usize {
        self.artifacts.lock().len()
    }

    /// Called when the file is repaired or deleted.
    pub(crate) fn forget(&self, artifact_id: u64) {
        self.artifacts.lock().remove(&artifact_id);
    }
}
