//! The artifacts that wait to be mirrored. The backlog is in memory only: a new leader starts with
//! an empty one and asks the destination what it has. It has no clock, so callers pass the time.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::BACKOFF;
use crate::source::{Artifact, ArtifactStatus};

/// An artifact that waits to be mirrored.
#[derive(Debug, Default)]
struct Waiting {
    name: String,
    bytes: u64,
    failures: u32,
    /// A later version of its name exists.
    is_superseded: bool,
    not_before_ms: u64,
}

impl Waiting {
    /// Lower ranks go first. An old snapshot is often deleted before its copy ends, so a mirror
    /// that began with the oldest one might never finish any.
    fn rank(&self) -> u32 {
        self.failures.saturating_add(self.is_superseded.into())
    }
}

/// Ids of artifacts by their state.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Rows with lower ids have been read.
    next_id: u64,
    /// Artifacts whose upload hadn't finished when their row was read.
    begun: BTreeSet<u64>,
    waiting: BTreeMap<u64, Waiting>,
    /// (rank, id) of all waiting artifacts, in the order in which they are mirrored.
    order: BTreeSet<(u32, u64)>,
    /// The waiting artifacts that aren't superseded, by their names.
    newest: BTreeMap<String, u64>,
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
                if wanted && !self.waiting.contains_key(&artifact_id) {
                    self.add(artifact_id, artifact);
                }
            }
        }
    }

    fn add(&mut self, artifact_id: u64, artifact: &Artifact) {
        let name = artifact.name.clone();
        if !name.is_empty()
            && let Some(older) = self.newest.insert(name.clone(), artifact_id)
        {
            self.change(older, |waiting| waiting.is_superseded = true);
        }
        let waiting = Waiting { name, bytes: artifact.total_bytes, ..Waiting::default() };
        self.bytes += waiting.bytes;
        self.order.insert((waiting.rank(), artifact_id));
        self.waiting.insert(artifact_id, waiting);
    }

    /// Keeps the order right. Returns the artifact's size in bytes.
    fn change(&mut self, artifact_id: u64, change: impl FnOnce(&mut Waiting)) -> u64 {
        let Some(waiting) = self.waiting.get_mut(&artifact_id) else { return 0 };
        self.order.remove(&(waiting.rank(), artifact_id));
        change(waiting);
        self.order.insert((waiting.rank(), artifact_id));
        waiting.bytes
    }

    /// Returns the next artifact: the one with the lowest rank, then the oldest. So an artifact
    /// that always fails doesn't block the others.
    pub(crate) fn next(&self, now_ms: u64) -> Option<u64> {
        let due = |id: &u64| self.waiting.get(id).is_some_and(|it| it.not_before_ms <= now_ms);
        self.order.iter().map(|(_, id)| *id).find(due)
    }

    /// Removes an artifact that is mirrored or deleted.
    pub(crate) fn discard(&mut self, artifact_id: u64) {
        if let Some(waiting) = self.waiting.remove(&artifact_id) {
            self.bytes -= waiting.bytes;
            self.order.remove(&(waiting.rank(), artifact_id));
            if !waiting.is_superseded {
                self.newest.remove(&waiting.name);
            }
        }
    }

    /// Schedules a retry after a failure. Returns the artifact's size in bytes.
    pub(crate) fn failed(&mut self, artifact_id: u64, now_ms: u64) -> u64 {
        self.change(artifact_id, |waiting| {
            waiting.not_before_ms = now_ms.saturating_add(BACKOFF.delay_ms(waiting.failures));
            waiting.failures = waiting.failures.saturating_add(1);
        })
    }

    /// Returns the number and total bytes of the waiting artifacts.
    pub(crate) fn pending(&self) -> (usize, u64) {
        (self.waiting.len(), self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn the_newest_version_of_a_name_goes_before_the_older_ones() {
        let mut backlog = Backlog::default();
        for (id, name) in [(1, "run/checkpoints"), (2, "data"), (3, "run/checkpoints")] {
            let ArtifactStatus::Committed(unnamed) = committed(1) else { unreachable!() };
            let named = Artifact { name: name.to_owned(), ..unnamed };
            backlog.record(id, &ArtifactStatus::Committed(named), true);
        }
        let take = || backlog.next(0).inspect(|id| backlog.discard(*id));
        assert_eq!(Vec::from_iter(std::iter::from_fn(take)), [2, 3, 1]);
        assert!(backlog.newest.is_empty());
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
