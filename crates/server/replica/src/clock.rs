//! The clocks of a replica. Only this file of the crate reads the system's time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crossbeam::channel::Receiver;

/// Returns true once a waiting caller can continue.
pub type Condition = Box<dyn Fn() -> bool + Send>;

/// The clocks of a replica. The simulator has its own.
pub trait Clock: Send + Sync {
    /// Milliseconds since some start. Never jumps or runs backwards.
    fn monotonic_ms(&self) -> u64;
    /// Unix time in milliseconds. May jump.
    fn wall_ms(&self) -> u64;
    /// Like `monotonic_ms`, but continues while the machine is suspended. For leases, and for the
    /// age of data.
    fn boottime_ms(&self) -> u64 {
        self.monotonic_ms()
    }
    /// `monotonic_ms` in microseconds, for metrics only.
    fn monotonic_us(&self) -> u64 {
        self.monotonic_ms() * 1_000
    }
    /// Lets other work run until `condition` is true or `timeout` has passed, then returns true.
    /// Returns false at once if the caller may simply block.
    ///
    /// In the simulator, a caller that blocked would stop everything else. Call this before every
    /// wait.
    fn yield_until(&self, condition: Condition, timeout: Duration) -> bool {
        let _ = (condition, timeout);
        false
    }
    /// Waits for this time.
    fn sleep(&self, time: Duration) {
        if !self.yield_until(Box::new(|| false), time) {
            std::thread::sleep(time);
        }
    }
}

/// Waits for a message, at most for `wait` by `clock`. Blocks.
pub(crate) fn receive<T: Send + 'static>(clock: &dyn Clock, from: &Receiver<T>, wait: Duration) -> Option<T> {
    let watched = from.clone();
    let has_waited = clock.yield_until(Box::new(move || !watched.is_empty()), wait);
    from.recv_timeout(if has_waited { Duration::ZERO } else { wait }).ok()
}

/// The system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    start: Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self { start: Instant::now() }
    }
}

impl Clock for SystemClock {
    fn monotonic_ms(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    fn wall_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    fn boottime_ms(&self) -> u64 {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        u64::try_from(now.tv_sec).unwrap_or(0) * 1_000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
    }

    fn monotonic_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// A clock that only moves when a test says so.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct ManualClock(std::sync::atomic::AtomicU64);

#[cfg(test)]
impl ManualClock {
    pub(crate) fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, std::sync::atomic::Ordering::SeqCst);
    }
}

#[cfg(test)]
impl Clock for ManualClock {
    fn monotonic_ms(&self) -> u64 {
        self.0.load(std::sync::atomic::Ordering::SeqCst)
    }

    fn wall_ms(&self) -> u64 {
        0
    }
}
