//! The clocks of this machine. Code that the simulator runs reads them through [`Clock`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crossbeam::channel::Receiver;
use rustix::time::{ClockId, clock_gettime};

/// The wall clock, as the time since 1970. It may jump.
pub fn unix_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// [`unix_time`] in milliseconds.
pub fn unix_ms() -> u64 {
    u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX)
}

/// Milliseconds since boot (CLOCK_BOOTTIME). Unlike `Instant`, it continues while the machine is
/// suspended, so leases use it. Only differences are meaningful.
pub fn boottime_ms() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000
        + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}

/// Returns true once a waiting caller can continue.
pub type Condition = Box<dyn Fn() -> bool + Send>;

/// The clocks of a machine. The simulator has its own.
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
pub fn receive<T: Send + 'static>(
    clock: &dyn Clock,
    from: &Receiver<T>,
    wait: Duration,
) -> Option<T> {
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
        unix_ms()
    }

    fn boottime_ms(&self) -> u64 {
        boottime_ms()
    }

    fn monotonic_us(&self) -> u64 {
        u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX)
    }
}

/// A clock that only moves when a test says so.
#[derive(Default)]
pub struct ManualClock(AtomicU64);

impl ManualClock {
    pub fn advance(&self, ms: u64) {
        self.0.fetch_add(ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn monotonic_ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    fn wall_ms(&self) -> u64 {
        0
    }
}
