//! Decides from the signs of life of another machine whether it has failed.
//!
//! Its timeout is a multiple of the longest recent delay. So it is short on a calm network, and it
//! grows while queues fill or packets get lost.

/// The timeout allows for so many times the longest recent delay.
const DELAY_FACTOR: u64 = 4;
/// A delay counts for one or two such periods.
const PERIOD_MS: u64 = 60_000;

/// All times are monotonic milliseconds.
#[derive(Clone, Debug)]
pub struct FailureDetector {
    /// Between two signs of life, if nothing delays them.
    interval_ms: u64,
    timeout_ms_min: u64,
    heard_ms: Option<u64>,
    /// The longest delay of the period with this number, and of the one before.
    period: u64,
    delays_ms: [u64; 2],
}

impl FailureDetector {
    pub fn new(interval_ms: u64, timeout_ms_min: u64) -> Self {
        Self { interval_ms, timeout_ms_min, heard_ms: None, period: 0, delays_ms: [0; 2] }
    }

    /// Notes a sign of life. `delay_ms` is its round trip, or 0 if that isn't known.
    pub fn hear(&mut self, now_ms: u64, delay_ms: u64) {
        let gap_ms = self.heard_ms.map_or(0, |heard_ms| now_ms.saturating_sub(heard_ms));
        let period = now_ms / PERIOD_MS;
        if period > self.period {
            let before_ms = if period == self.period + 1 { self.delays_ms[0] } else { 0 };
            self.delays_ms = [0, before_ms];
            self.period = period;
        }
        let late_ms = gap_ms.saturating_sub(self.interval_ms);
        self.delays_ms[0] = self.delays_ms[0].max(late_ms).max(delay_ms);
        self.heard_ms = self.heard_ms.max(Some(now_ms));
    }

    /// Returns when the machine counts as failed, or `None` before its first sign of life. A
    /// firewall may hide a machine, so silence from the start proves nothing.
    pub fn silent_at(&self) -> Option<u64> {
        let delay_ms = self.delays_ms[0].max(self.delays_ms[1]);
        let timeout_ms = self.timeout_ms_min.max(self.interval_ms + DELAY_FACTOR * delay_ms);
        Some(self.heard_ms? + timeout_ms)
    }

    pub fn is_silent(&self, now_ms: u64) -> bool {
        self.silent_at().is_some_and(|at_ms| now_ms >= at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SplitMix64;

    const INTERVAL_MS: u64 = 100;
    const HALF_AN_HOUR_MS: u64 = 30 * 60 * 1_000;

    /// Sends probes for half an hour. `delay_ms` returns the round trip of each, or `None` for a
    /// lost one. Returns the detector, and the time of the last answer.
    fn probe(mut delay_ms: impl FnMut(u64) -> Option<u64>) -> (FailureDetector, u64) {
        let sent = (0..HALF_AN_HOUR_MS).step_by(INTERVAL_MS as usize);
        let mut answers =
            Vec::from_iter(sent.filter_map(|at| delay_ms(at).map(|it| (at + it, it))));
        answers.sort_unstable();
        let mut detector = FailureDetector::new(INTERVAL_MS, 1_000);
        for (at_ms, delay_ms) in &answers {
            assert!(!detector.is_silent(*at_ms), "a false alarm at {at_ms}");
            detector.hear(*at_ms, *delay_ms);
        }
        (detector, answers.last().expect("some arrive").0)
    }

    #[test]
    fn a_machine_that_has_never_answered_is_not_silent() {
        assert!(!FailureDetector::new(INTERVAL_MS, 1_000).is_silent(u64::MAX));
    }

    #[test]
    fn long_round_trips_and_losses_cause_no_alarm_and_hardly_delay_one() {
        let (detector, last_ms) = probe(|_| Some(80));
        assert_eq!(detector.silent_at(), Some(last_ms + 1_000));
        for seed in 0..20 {
            let mut random = SplitMix64::new(seed);
            let (detector, last_ms) =
                probe(|_| (!random.next_u64().is_multiple_of(10)).then_some(1));
            assert!(detector.is_silent(last_ms + 2_500));
        }
    }

    #[test]
    fn the_timeout_follows_a_queue_that_fills_and_empties() {
        let queue_ms = |at_ms: u64| match at_ms % 600_000 {
            since_ms @ ..300_000 => Some((4 * since_ms).min(2_000)),
            _ => Some(0),
        };
        let (detector, last_ms) = probe(queue_ms);
        assert_eq!(detector.silent_at(), Some(last_ms + 1_000));
        let (detector, last_ms) = probe(|at_ms| Some(at_ms.min(2_000)));
        assert!(!detector.is_silent(last_ms + 8_000));
    }
}
