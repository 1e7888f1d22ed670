//! Delays the next attempt for an artifact that could not be repaired. An attempt may read the
//! whole artifact from other replicas, and a lost artifact fails each time.

use std::collections::BTreeMap;

use raftgrid_base::Backoff;

use crate::limits::{REPAIR_RETRY_MS_MAX, REPAIR_SCAN_MS};

const BACKOFF: Backoff = Backoff { first_ms: REPAIR_SCAN_MS, max_ms: REPAIR_RETRY_MS_MAX };

/// The artifacts that failed in their last attempt, by id. The delay doubles with each failure.
#[derive(Debug, Default)]
pub(super) struct Retries(BTreeMap<u64, Retry>);

#[derive(Debug)]
struct Retry {
    due_ms: u64,
    failures: u32,
}

impl Retries {
    pub(super) fn is_due(&self, artifact_id: u64, now_ms: u64) -> bool {
        self.0.get(&artifact_id).is_none_or(|retry| retry.due_ms <= now_ms)
    }

    pub(super) fn note_failure(&mut self, artifact_id: u64, now_ms: u64) {
        let earlier = self.0.get(&artifact_id).map_or(0, |retry| retry.failures);
        self.0.insert(
            artifact_id,
            Retry {
                due_ms: now_ms + BACKOFF.delay_ms(earlier),
                failures: earlier.saturating_add(1),
            },
        );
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
        let mut retries = Retries::default();
        let mut attempts = Vec::new();
        for second in 0..1_200 {
            retries.expire(second * 1_000);
            if retries.is_due(7, second * 1_000) {
                attempts.push(second);
                retries.note_failure(7, second * 1_000);
            }
        }
        assert_eq!(attempts, [0, 2, 6, 14, 30, 62, 126, 254, 510, 810, 1_110]);
        assert!(retries.is_due(8, 0), "each artifact has its own delay");
        retries.expire(3_600_000);
        assert!(retries.0.is_empty());
    }
}
