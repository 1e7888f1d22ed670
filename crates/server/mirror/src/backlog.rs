//! The artifacts that wait to be mirrored. The backlog is in memory only: a new leader starts with
//! an empty one and asks the destination what it has. It has no clock, so callers pass the time.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::BACKOFF;
use crate::source::ArtifactStatus;

/// An artifact that waits to be mirrored.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    bytes: u64,
    failures: u32,
    not_before_ms: u64,
}

/// Ids of artifacts by their state.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Rows with lower ids have been read.
    next_id: u64,
    /// Artifacts whose upload hadn't finished when their row was read.
    begun: BTreeSet<u64>,
    waiting: BTreeMap<u64, Waiting>,
    /// (failures, id) of all waiting artifacts, in the order in which they are mirrored.
    order: BTreeSet<(u32, u64)>,
    bytes: u64,
}

impl Backlog {
    /// Id at which the next scan of the rows starts.
    pub(crate) fn next_id(&self) -> u64 {
        self.next_id
    }

    /// Unfinished artifacts, whose rows must be read again.
    pub(crate) fn begun(&self) -> Vec<u64> {
        self.begun.iter().copied().collect()
    }

    /// Records the state of an artifact's row. `wanted` says whether artifacts of its kind are
    /// mirrored.
    pub(crate) fn record(&mut self, artifact_id: u64, seen: &ArtifactStatus, wanted: bool) {
        self.next_id = self.next_id.max(artifact_id.saturating_add(1));
        match seen {
            ArtifactStatus::Begun => {
                self.begun.insert(artifact_id);
            }
            ArtifactStatus::Gone => {
                self.begun.remove(&artifact_id);
            }
            ArtifactStatus::Committed(artifact) => {
                self.begun.remove(&artifact_id);
                let waiting =
                    Waiting { bytes: artifact.total_bytes, failures: 0, not_before_ms: 0 };
                if wanted && !self.waiting.contains_key(&artifact_id) {
                    self.bytes += waiting.bytes;
                    self.waiting.insert(artifact_id, waiting);
                    self.order.insert((0, artifact_id));
                }
            }
        }
    }

    /// Returns the next artifact: the one with the fewest failures, then the oldest. So an artifact
    /// that always fails doesn't block the others.
    pub(crate) fn next(&self, now_ms: u64) -> Option<u64> {
        let due = |id: &u64| self.waiting.get(id).is_some_and(|it| it.not_before_ms <= now_ms);
        self.order.iter().map(|(_, id)| *id).find(due)
    }

    /// Removes an artifact that is mirrored or deleted.
    pub(crate) fn discard(&mut self, artifact_id: u64) {
        if let Some(waiting) = self.waiting.remove(&artifact_id) {
            self.bytes -= waiting.bytes;
            self.order.remove(&(waiting.failures, artifact_id));
        }
    }

    /// Schedules a retry after a failure. Returns the artifact's size in bytes.
    pub(crate) fn failed(&mut self, artifact_id: u64, now_ms: u64) -> u64 {
        let Some(waiting) = self.waiting.get_mut(&artifact_id) else { return 0 };
        self.order.remove(&(waiting.failures, artifact_id));
        waiting.failures = waiting.failures.saturating_add(1);
        waiting.not_before_ms = now_ms.saturating_add(BACKOFF.delay_ms(waiting.failures - 1));
        self.order.insert((waiting.failures, artifact_id));
        waiting.bytes
    }

    /// Returns the number and total bytes of the waiting artifacts.
    pub(crate) fn pending(&self) -> (usize, u64) {
        (self.waiting.len(), self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::source::Artifact;

    fn committed(bytes: u64) -> ArtifactStatus {
        let text = String::new;
        ArtifactStatus::Committed(Artifact {
            artifact_id: 0,
            name: text(),
            kind: text(),
            job_id: text(),
            model_version: None,
            total_bytes: bytes,
            digest: Some([0; 32]),
        })
    }

    #[test]
    fn an_upload_that_finishes_after_later_ones_is_found() {
        let mut backlog = Backlog::default();
        backlog.record(5, &ArtifactStatus::Begun, false);
        backlog.record(9, &committed(10), true);
        backlog.record(11, &committed(10), false);
        assert_eq!((backlog.next_id(), backlog.begun(), backlog.pending()), (12, vec![5], (1, 10)));
        backlog.record(5, &committed(7), true);
        assert_eq!((backlog.next_id(), backlog.begun(), backlog.pending()), (12, vec![], (2, 17)));
        assert_eq!(backlog.next(0), Some(5), "the oldest first");
        backlog.discard(5);
        backlog.discard(5);
        assert_eq!((backlog.next(0), backlog.pending()), (Some(9), (1, 10)));
    }

    #[test]
    fn an_artifact_that_always_fails_does_not_block_others() {
        let mut backlog = Backlog::default();
        backlog.record(1, &committed(3), true);
        assert_eq!(backlog.failed(1, 100), 3);
        assert_eq!(backlog.next(100 + BACKOFF.first_ms - 1), None);
        assert_eq!(backlog.next(100 + BACKOFF.first_ms), Some(1));
        backlog.record(2, &committed(4), true);
        assert_eq!(
            backlog.next(100 + BACKOFF.first_ms),
            Some(2),
            "the artifact without failures goes first"
        );
        assert_eq!(backlog.failed(7, 0), 0, "unknown artifact");
    }
}
