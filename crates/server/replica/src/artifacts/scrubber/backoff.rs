//! Delays the next attempt for an artifact that could not be repaired. An attempt may read the whole
//! artifact from other replicas, and a lost artifact fails each time.

use std::collections::BTreeMap;

use crate::limits::{REPAIR_RETRY_MS_MAX, REPAIR_SCAN_MS};

/// The artifacts that failed in their last attempt, by id. The delay doubles with each failure.
#[derive(Debug, Default)]
pub(super) struct Backoff(BTreeMap<u64, Retry>);

#[derive(Debug)]
struct Retry {
    due_ms: u64,
    delay_ms: u64,
}

impl Backoff {
    pub(super) fn is_due(&self, artifact_id: u64, now_ms: u64) -> bool {
        self.0.get(&artifact_id).is_none_or(|retry| retry.due_ms <= now_ms)
    }

    pub(super) fn note_failure(&mut self, artifact_id: u64, now_ms: u64) {
        let doubled = self.0.get(&artifact_id).map_or(REPAIR_SCAN_MS, |retry| 2 * retry.delay_ms);
        let delay_ms = doubled.min(REPAIR_RETRY_MS_MAX);
        self.0.insert(artifact_id, Retry { due_ms: now_ms + delay_ms, delay_ms });
    }

    pub(super) fn forget(&mut self, artifact_id: u64) {
        self.0.remove(&artifact_id);
    }

    /// Forgets the artifacts that no scan tries again, such as deleted ones.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.0.retain(|_, retry| now_ms <= retry.due_ms + REPAIR_RETRY_MS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_its_limit_and_is_forgotten_later() {
        let mut backoff = Backoff::default();
        let mut attempts = Vec::new();
        for second in 0..1_200 {
            backoff.expire(second * 1_000);
            if backoff.is_due(7, second * 1_000) {
                attempts.push(second);
                backoff.note_failure(7, second * 1_000);
            }
        }
        assert_eq!(attempts, [0, 2, 6, 14, 30, 62, 126, 254, 510, 810, 1_110]);
        assert!(backoff.is_due(8, 0), "each artifact has its own delay");
        backoff.expire(3_600_000);
        assert!(backoff.0.is_empty());
    }
}
