//! Limits how often each of many callers does something.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Callers that are remembered at least, before the idle ones are forgotten.
const REMEMBERED_MIN: usize = 1_024;

pub(super) struct Rates {
    /// Mean time between two events. Zero: no limit.
    interval: Duration,
    /// How far a caller may be ahead of its rate.
    burst: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By caller: when it would have made all its calls at the allowed rate.
    due: HashMap<String, Instant>,
    forget_above: usize,
}

impl Rates {
    /// With `per_second` 0, there is no limit. `burst` events may come at once.
    pub(super) fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1).checked_div(per_second).unwrap_or_default();
        Self { interval, burst: interval * burst, state: Mutex::default() }
    }

    /// Counts an event, or returns how long the caller must wait.
    pub(super) fn take(&self, caller: &str) -> Result<(), Duration> {
        self.take_at(caller, Instant::now())
    }

    fn take_at(&self, caller: &str, now: Instant) -> Result<(), Duration> {
        if self.interval.is_zero() {
            return Ok(());
        }
        let mut state = self.state.lock();
        let due = state.due.get(caller).map_or(now, |due| now.max(*due)) + self.interval;
        if due > now + self.burst {
            return Err(due - (now + self.burst));
        }
        state.due.insert(caller.to_owned(), due);
        if state.due.len() > state.forget_above {
            state.due.retain(|_, due| *due > now);
            state.forget_above = REMEMBERED_MIN.max(2 * state.due.len());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_gets_its_burst_and_then_learns_how_long_to_wait() {
        let (rates, start) = (Rates::new(10, 3), Instant::now());
        let outcomes = [(); 4].map(|()| rates.take_at("a", start));
        assert_eq!(outcomes, [Ok(()), Ok(()), Ok(()), Err(Duration::from_millis(100))]);
        assert_eq!(rates.take_at("b", start), Ok(()), "others are not affected");
        assert_eq!(rates.take_at("a", start + Duration::from_millis(100)), Ok(()));
    }

    #[test]
    fn idle_callers_are_forgotten() {
        let (rates, start) = (Rates::new(10, 3), Instant::now());
        for number in 0..10_000 {
            assert_eq!(rates.take_at(&number.to_string(), start + Duration::from_secs(number)), Ok(()));
        }
        assert!(rates.state.lock().due.len() <= REMEMBERED_MIN);
    }
}
