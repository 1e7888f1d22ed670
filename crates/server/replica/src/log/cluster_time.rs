//! Cluster time: the time that the leader writes into every batch.
//!
//! It continues from the last known cluster time by the leader's monotonic clock, and approaches
//! the wall clock by at most 10 %. So it never runs backwards and never jumps with the wall clock.
//!
//! It stops while no replica runs. The first leader after such an outage moves it forward to its
//! own wall clock at once (decision 0045).

use raftgrid_controllers::Outage;

/// Longest outage that a leader makes up for. Cluster time never goes back, so a clock that is
/// further ahead must not move it: it is probably wrong.
pub(crate) const OUTAGE_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Above this difference between cluster time and wall clock, an operator must decide.
pub(crate) const DIFFERENCE_MAX_MS: u64 = 60_000;

/// The leader's estimate of cluster time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterTime {
    now_ms: u64,
    observed_at_ms: u64,
    /// Whether this replica was started and has seen no other leader since. Then all replicas may
    /// have been down.
    after_start: bool,
    outage: Outage,
}

impl ClusterTime {
    /// Starts from the time in the state tables, which was read at `monotonic_ms`.
    pub fn new(cluster_ms: u64, monotonic_ms: u64) -> Self {
        Self {
            now_ms: cluster_ms,
            observed_at_ms: monotonic_ms,
            after_start: true,
            outage: Outage::default(),
        }
    }

    /// Another replica leads, so it has made up for an outage.
    pub fn see_leader(&mut self) {
        self.after_start = false;
    }

    /// The last outage that this replica made up for as the leader.
    pub fn outage(&self) -> Outage {
        self.outage
    }

    fn set(&mut self, now_ms: u64, monotonic_ms: u64) {
        self.now_ms = now_ms;
        self.observed_at_ms = self.observed_at_ms.max(monotonic_ms);
    }

    /// Takes over the time of an applied batch, if it is ahead.
    pub fn observe(&mut self, cluster_ms: u64, monotonic_ms: u64) {
        if cluster_ms > self.now_ms {
            self.set(cluster_ms, monotonic_ms);
        }
    }

    /// Returns the time for a batch that the leader proposes now. A new cluster starts with the
    /// wall clock, and one that was down continues with it.
    pub fn stamp(&mut self, monotonic_ms: u64, wall_ms: u64) -> u64 {
        let after_start = std::mem::take(&mut self.after_start);
        if self.now_ms == 0 {
            self.set(wall_ms, monotonic_ms);
            return self.now_ms;
        }
        let elapsed = monotonic_ms.saturating_sub(self.observed_at_ms);
        let slew_max = elapsed / 10;
        let target = self.now_ms + elapsed;
        if after_start && wall_ms > target && wall_ms - target <= OUTAGE_MS_MAX {
            self.outage = Outage { from_ms: target, until_ms: wall_ms };
            self.set(wall_ms, monotonic_ms);
            return self.now_ms;
        }
        let step = if wall_ms >= target {
            elapsed + slew_max.min(wall_ms - target)
        } else {
            elapsed - slew_max.min(target - wall_ms)
        };
        self.set(self.now_ms + step, monotonic_ms);
        self.now_ms
    }

    /// Moves forward to `to_ms` at once. Returns false and changes nothing if `to_ms` has passed.
    pub fn advance_to(&mut self, to_ms: u64, monotonic_ms: u64) -> bool {
        let now = self.now_ms + monotonic_ms.saturating_sub(self.observed_at_ms);
        if to_ms < now {
            return false;
        }
        self.set(to_ms, monotonic_ms);
        true
    }

    /// Whether the difference to the wall clock is so large that an operator must run `gridctl
    /// debug set-time`.
    pub fn differs_too_much(&self, wall_ms: u64) -> bool {
        self.now_ms != 0 && self.now_ms.abs_diff(wall_ms) > DIFFERENCE_MAX_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_group_starts_with_the_wall_clock() {
        assert_eq!(ClusterTime::default().stamp(5, 1_000_000), 1_000_000);
    }

    /// The estimate of a replica that has run for a while.
    fn running(cluster_ms: u64, monotonic_ms: u64) -> ClusterTime {
        let mut time = ClusterTime::new(cluster_ms, monotonic_ms);
        time.see_leader();
        time
    }

    #[test]
    fn the_first_leader_after_an_outage_continues_with_its_wall_clock() {
        let mut time = ClusterTime::new(1_000_000, 100);
        time.observe(1_000_500, 200);
        assert_eq!(
            time.stamp(300, 9_000_000),
            9_000_000,
            "entries that are applied again change nothing"
        );
        assert_eq!(time.outage(), Outage { from_ms: 1_000_600, until_ms: 9_000_000 });
        assert_eq!(
            time.stamp(1_300, 20_000_000),
            9_001_100,
            "later, the wall clock may have jumped"
        );
    }

    #[test]
    fn a_restarted_replica_does_not_move_the_time_of_a_cluster_that_ran() {
        assert_eq!(running(1_000_000, 0).stamp(1_000, 9_000_000), 1_001_100);
    }

    #[test]
    fn a_clock_that_is_behind_or_more_than_a_month_ahead_is_not_trusted() {
        for wall_ms in [0, 1_001_000 + OUTAGE_MS_MAX + 1] {
            let mut time = ClusterTime::new(1_000_000, 0);
            assert!((1_000_900..=1_001_100).contains(&time.stamp(1_000, wall_ms)), "{wall_ms}");
            assert_eq!(time.outage(), Outage::default());
            assert!(time.differs_too_much(wall_ms));
        }
    }

    #[test]
    fn a_wall_clock_that_jumps_moves_it_by_a_tenth_at_most() {
        let mut time = running(1_000_000, 0);
        assert_eq!(time.stamp(1_000, 9_000_000), 1_001_100);
        assert_eq!(time.stamp(2_000, 0), 1_002_000);
        assert!(time.differs_too_much(0));
    }

    #[test]
    fn it_can_be_moved_forward_but_not_back() {
        let mut time = running(1_000_000, 0);
        assert!(!time.advance_to(1_000_999, 1_000), "a second has passed");
        assert!(time.advance_to(5_000_000, 1_000));
        assert_eq!(time.stamp(1_000, 5_000_000), 5_000_000);
        assert_eq!(time.stamp(2_000, 5_001_000), 5_001_000);
    }

    #[test]
    fn it_never_falls_even_if_the_same_instant_is_stamped_twice() {
        let mut time = running(1_000_000, 500);
        let first = time.stamp(600, 1_000_050);
        assert!(time.stamp(600, 3) >= first);
        time.observe(999, 600);
        assert!(time.stamp(600, 3) >= first);
    }
}
