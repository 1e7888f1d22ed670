//! How old the state of this replica may be: the time since it last heard from the leader, or as
//! the leader from a quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The time of the last contact. Clones share it. Times are those of `Clock::boottime_ms`; the last
/// contact can be before the start of that clock.
#[derive(Clone, Debug)]
pub(crate) struct Staleness {
    last_contact_ms: Arc<AtomicI64>,
}

impl Staleness {
    /// `offline_ms`: how long the replica was not running, or 0 if that is not known.
    pub(crate) fn new(now_ms: u64, offline_ms: u64) -> Self {
        Self {
            last_contact_ms: Arc::new(AtomicI64::new(
                signed(now_ms).saturating_sub(signed(offline_ms)),
            )),
        }
    }

    /// Records a contact that was `ago_ms` before `now_ms`.
    pub(crate) fn record_contact(&self, now_ms: u64, ago_ms: u64) {
        self.last_contact_ms
            .fetch_max(signed(now_ms).saturating_sub(signed(ago_ms)), Ordering::Relaxed);
    }

    pub(crate) fn age_ms(&self, now_ms: u64) -> u64 {
        u64::try_from(signed(now_ms).saturating_sub(self.last_contact_ms.load(Ordering::Relaxed)))
            .unwrap_or(0)
    }
}

fn signed(time_ms: u64) -> i64 {
    i64::try_from(time_ms).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_counts_from_the_last_contact_even_before_the_start() {
        let staleness = Staleness::new(1_000, 90_000);
        assert_eq!(staleness.age_ms(1_500), 90_500, "it was offline for a while before the start");
        staleness.record_contact(2_000, 300);
        assert_eq!(staleness.age_ms(2_000), 300);
        staleness.record_contact(2_000, 900);
        assert_eq!(staleness.age_ms(2_100), 400, "an older contact does not replace a newer one");
    }
}
