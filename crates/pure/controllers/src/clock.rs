//! Estimates cluster time between log entries: the time in the newest Meta row plus the local time
//! since this leader read the row.

use crate::limits::CLOCK_AHEAD_MS_MAX;
use crate::types::{Millis, Outage};

#[derive(Debug, Default)]
pub(crate) struct ClusterClock {
    /// The time in the newest row.
    row_ms: u64,
    /// The estimate at `seen_at`.
    estimate_ms: u64,
    seen_at: Millis,
    pub(crate) outage: Outage,
}

impl ClusterClock {
    /// Updates the estimate from a Meta row read at `now`. It may stay a little ahead of a new row,
    /// whose commit has taken time. But cluster time runs slower while it waits for a wall clock
    /// that is behind. An estimate that ignored this would shorten all grace periods and deadlines.
    pub(crate) fn observe(&mut self, now: Millis, row_ms: u64) {
        if row_ms > self.row_ms || self.row_ms == 0 {
            let ahead_ms_max = if self.row_ms == 0 { 0 } else { CLOCK_AHEAD_MS_MAX };
            self.estimate_ms = self.at(now).clamp(row_ms, row_ms.saturating_add(ahead_ms_max));
            self.row_ms = row_ms;
            self.seen_at = now;
        }
    }

    pub(crate) fn at(&self, now: Millis) -> u64 {
        self.estimate_ms + now.saturating_sub(self.seen_at)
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
    use super::{CLOCK_AHEAD_MS_MAX, ClusterClock, Outage};

    #[test]
    fn the_estimate_follows_a_cluster_time_that_runs_slower() {
        let mut clock = ClusterClock::default();
        clock.observe(0, 5_000);
        clock.observe(60_000, 5_000);
        assert_eq!(clock.at(60_000), 65_000, "it has seen no new row");
        clock.observe(60_000, 59_000);
        assert_eq!(clock.at(60_000), 59_000 + CLOCK_AHEAD_MS_MAX);
    }

    #[test]
    fn cluster_time_advances_between_rows_and_a_late_row_does_not_set_it_back() {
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
