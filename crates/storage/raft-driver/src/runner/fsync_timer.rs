//! Measures the fsyncs of the log, including one that does not end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftgrid_telemetry::Histogram;

/// Measures fsyncs. Clones share the fsync in progress. At most one runs at a time.
#[derive(Clone)]
pub(super) struct FsyncTimer {
    seconds: Histogram,
    began: Arc<Mutex<Option<Instant>>>,
}

impl FsyncTimer {
    pub(super) fn new(seconds: Histogram) -> Self {
        Self { seconds, began: Arc::default() }
    }

    /// Runs an fsync. Returns its result and duration.
    pub(super) fn run<R>(&self, fsync: impl FnOnce() -> R) -> (R, Duration) {
        let began = Instant::now();
        *self.began.lock() = Some(began);
        let result = fsync();
        *self.began.lock() = None;
        let took = began.elapsed();
        self.seconds.observe(took.as_secs_f64());
        (result, took)
    }

    /// Returns for how long the fsync in progress has been running, or zero if there is none.
    pub(super) fn age(&self) -> Duration {
        self.began.lock().map_or(Duration::ZERO, |began| began.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftgrid_telemetry::Registry;

    #[test]
    fn the_age_counts_only_during_an_fsync() {
        let seconds =
            Registry::new().histogram("raftgrid_log_fsync_seconds", "one fsync", &[], &[1.0]);
        let timer = FsyncTimer::new(seconds.clone());
        assert_eq!(timer.age(), Duration::ZERO);
        let (during, took) = timer.run(|| {
            let began = Instant::now();
            while began.elapsed() < Duration::from_millis(2) {
                std::hint::spin_loop();
            }
            timer.age()
        });
        assert!(during >= Duration::from_millis(2) && took >= during);
        assert_eq!((timer.age(), seconds.count()), (Duration::ZERO, 1));
    }
}
