//! Limits the share of time that watches take.
//!
//! A response costs about as much with one event as with fifty. So if many watches are busy, each
//! pauses after a response, and sends the changes of that time together. Writes then don't wait
//! behind them.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::limits::{WATCH_PAUSE_MAX, WATCH_RESPONSE_INTERVAL};

#[derive(Default)]
pub(super) struct Pacer {
    /// When the last response would be sent, if all kept their interval.
    busy_until: Mutex<Option<Instant>>,
}

impl Pacer {
    /// Counts the responses that a stream has sent. Returns how long it must pause, in whole
    /// milliseconds.
    pub(super) fn pause(&self, now: Instant, responses: u32) -> Duration {
        if responses == 0 {
            return Duration::ZERO;
        }
        let mut busy_until = self.busy_until.lock();
        let backlog =
            busy_until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        let pause = (backlog + WATCH_RESPONSE_INTERVAL * responses).min(WATCH_PAUSE_MAX);
        *busy_until = Some(now + pause);
        Duration::from_millis(pause.as_millis() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_busy_streams_of_a_busy_replica_pause() {
        let pacer = Pacer::default();
        let now = Instant::now();
        assert_eq!(pacer.pause(now, 1), Duration::ZERO);
        assert_eq!(pacer.pause(now, 199), 200 * WATCH_RESPONSE_INTERVAL);
        assert_eq!(pacer.pause(now, 10_000), WATCH_PAUSE_MAX);
        assert_eq!(pacer.pause(now, 0), Duration::ZERO);
        assert_eq!(pacer.pause(now + WATCH_PAUSE_MAX, 1), Duration::ZERO);
    }
}
