//! The clocks of a simulated machine. Each runs at its own rate, and the wall clock has an offset.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use raftgrid_os::clock::{Clock, Condition};

use crate::executor;
use crate::limits::EPOCH_MS;

const MILLION: u64 = 1_000_000;

/// The monotonic clock and the wall clock of one machine.
#[derive(Debug)]
pub struct SimClock {
    now_us: AtomicU64,
    /// Microseconds that this clock advances in one million microseconds of virtual time.
    rate: u64,
    wall_offset_ms: AtomicI64,
}

impl SimClock {
    /// Creates clocks that run fast by `drift_ppm` parts per million, with the wall clock off by
    /// `wall_offset_ms`.
    pub fn new(drift_ppm: i64, wall_offset_ms: i64) -> Arc<Self> {
        let rate = MILLION.saturating_add_signed(drift_ppm);
        Arc::new(Self {
            now_us: AtomicU64::new(0),
            rate,
            wall_offset_ms: AtomicI64::new(wall_offset_ms),
        })
    }

    /// Sets the virtual time. The simulation calls this before each event of the machine.
    pub fn set(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }

    /// Moves the wall clock by `by_ms`, as an administrator or NTP might.
    pub fn jump(&self, by_ms: i64) {
        self.wall_offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Returns the virtual time at which this machine's monotonic clock reads `local_ms`.
    pub fn world_us(&self, local_ms: u64) -> u64 {
        let local_us = u128::from(local_ms) * 1_000;
        u64::try_from((local_us * u128::from(MILLION)).div_ceil(u128::from(self.rate)))
            .unwrap_or(u64::MAX)
    }

    /// Converts a duration on this machine's clock to virtual time.
    pub fn span_us(&self, local_us: u64) -> u64 {
        local_us * MILLION / self.rate
    }
}

impl Clock for SimClock {
    fn monotonic_ms(&self) -> u64 {
        let local_us = u128::from(self.now_us.load(Ordering::Relaxed)) * u128::from(self.rate)
            / u128::from(MILLION);
        u64::try_from(local_us / 1_000).unwrap_or(u64::MAX)
    }

    fn wall_ms(&self) -> u64 {
        (EPOCH_MS + self.monotonic_ms())
            .saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed))
    }

    fn yield_until(&self, condition: Condition, most: Duration) -> bool {
        assert!(
            executor::yield_until(condition, most),
            "only jobs can wait: the simulation itself would stop"
        );
        true
    }
}
