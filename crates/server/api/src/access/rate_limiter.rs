//! A rate limiter for many callers, with the generic cell rate algorithm (GCRA, ITU-T I.371).

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Callers that are remembered at least, before the idle ones are forgotten.
const REMEMBERED_MIN: usize = 1_024;

pub(super) struct RateLimiter {
    /// Mean time between two events. Zero: no limit.
    interval: Duration,
    /// How far a caller may be ahead of its rate.
    burst: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By caller: the theoretical arrival time, at which it would have made all its calls at the
    /// allowed rate.
    due: HashMap<String, Instant>,
    forget_above: usize,
}

impl RateLimiter {
    /// With `per_second` 0, there is no limit. `burst` events may come at once.
    pub(super) fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1).checked_div(per_second).unwrap_or_default();
        Self { interval, burst: interval * burst, state: Mutex::default() }
    }

    /// Counts an event, or returns how long the caller must wait.
    pub(super) fn take(&self, caller: &str) -> Result<(), Duration> {
        self.reserve(caller, Duration::ZERO).map(drop)
    }

    /// Like `take`, for an event that may be delayed. Returns its delay.
    pub(super) fn reserve(&self, caller: &str, delay_max: Duration) -> Result<Duration, Duration> {
        self.reserve_at(caller, delay_max, Instant::now())
    }

    fn reserve_at(
        &self,
        caller: &str,
        delay_max: Duration,
        now: Instant,
    ) -> Result<Duration, Duration> {
        if self.interval.is_zero() {
            return Ok(Duration::ZERO);
        }
        let mut state = self.state.lock();
        let due = state.due.get(caller).map_or(now, |due| now.max(*due)) + self.interval;
        let delay = due.saturating_duration_since(now + self.burst);
        if delay > delay_max {
            return Err(delay);
        }
        state.due.insert(caller.to_owned(), due);
        if state.due.len() > state.forget_above {
            state.due.retain(|_, due| *due > now);
            state.forget_above = REMEMBERED_MIN.max(2 * state.due.len());
        }
        Ok(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl RateLimiter {
        fn take_at(&self, caller: &str, now: Instant) -> Result<(), Duration> {
            self.reserve_at(caller, Duration::ZERO, now).map(drop)
        }
    }

    #[test]
    fn delayed_events_keep_the_rate() {
        let limiter = RateLimiter::new(10, 1);
        let start = Instant::now();
        let ms = Duration::from_millis;
        let outcomes = [(); 4].map(|()| limiter.reserve_at("a", ms(200), start));
        assert_eq!(outcomes, [Ok(ms(0)), Ok(ms(100)), Ok(ms(200)), Err(ms(300))]);
    }

    #[test]
    fn a_caller_gets_its_burst_and_then_learns_how_long_to_wait() {
        let limiter = RateLimiter::new(10, 3);
        let start = Instant::now();
        let outcomes = [(); 4].map(|()| limiter.take_at("a", start));
        assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Err(Duration::from_millis(100))]);
        assert_eq!(limiter.take_at("b", start), Ok(()), "others are not affected");
        assert_eq!(limiter.take_at("a", start + Duration::from_millis(100)), Ok(()));
    }

    #[test]
    fn idle_callers_are_forgotten() {
        let limiter = RateLimiter::new(10, 3);
        let start = Instant::now();
        for number in 0..10_000 {
            assert_eq!(
                limiter.take_at(&number.to_string(), start + Duration::from_secs(number)),
                Ok(())
            );
        }
        assert!(limiter.state.lock().due.len() <= REMEMBERED_MIN);
    }
}
