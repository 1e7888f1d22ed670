//! Estimates cluster time between log entries: the time in the newest Meta row plus the local time
//! since this leader read the row.

use crate::types::{Millis, Outage};

#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    row_ms: u64,
    seen_at: Millis,
    pub(crate) outage: Outage,
}

impl ClusterClock {
    /// Updates the estimate from a Meta row read at `now`. If the estimate is already ahead of the
    /// row, it stays, because cluster time never goes back.
    pub(crate) fn observe(&mut self, now: Millis, row_ms: u64) {
        if row_ms > self.at(now) || self.row_ms == 0 {
            self.row_ms = row_ms;
            self.seen_at = now;
        }
    }

    pub(crate) fn at(&self, now: Millis) -> u64 {
        self.row_ms + now.saturating_sub(self.seen_at)
    }

    /// Returns the time since `since_ms`, without the outage.
    pub(crate) fn elapsed(&self, now: Millis, since_ms: u64) -> u64 {
        let Outage { from_ms, until_ms } = self.outage;
        let down_ms = until_ms.min(self.at(now)).saturating_sub(from_ms.max(since_ms));
        self.at(now).saturating_sub(since_ms).saturating_sub(down_ms)
    }

    /// Converts a cluster time to the leader's clock. Returns `now` if the time has passed.
    pub(crate) fn local(&self, now: Millis, cluster_ms: u64) -> Millis {
        now + cluster_ms.saturating_sub(self.at(now))
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterClock, Outage};

    #[test]
    fn cluster_time_advances_between_rows_and_never_falls() {
        let mut clock = ClusterClock::default();
        clock.observe(100, 5_000);
        assert_eq!(clock.at(150), 5_050);
        clock.observe(160, 5_040);
        assert_eq!(clock.at(160), 5_060);
        clock.observe(160, 7_000);
        assert_eq!(clock.local(160, 7_010), 170);
        assert_eq!(clock.local(160, 6_000), 160);
    }

    #[test]
    fn an_outage_does_not_count_as_elapsed_time() {
        let mut clock = ClusterClock {
            outage: Outage { from_ms: 2_000, until_ms: 8_000 },
            ..ClusterClock::default()
        };
        clock.observe(0, 1_500);
        assert_eq!(clock.elapsed(100, 1_000), 600, "the row is from before the outage");
        clock.observe(200, 9_000);
        let elapsed =
            [1_000, 2_000, 5_000, 8_500, 9_500].map(|since_ms| clock.elapsed(200, since_ms));
        assert_eq!(elapsed, [2_000, 1_000, 1_000, 500, 0]);
    }
}
