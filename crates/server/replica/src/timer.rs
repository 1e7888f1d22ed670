//! Calls callbacks at a later time, by the replica's clock. Callbacks must be short and must not
//! block.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_os::clock::Clock;

type Callback = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Queue {
    due: BTreeMap<TimerId, Callback>,
    next: u64,
    stopped: bool,
}

/// Clones share the timer.
#[derive(Clone)]
pub(crate) struct Timer {
    shared: Arc<(Mutex<Queue>, Condvar)>,
    clock: Arc<dyn Clock>,
}

/// Identifies a callback: its due time in monotonic milliseconds, and a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimerId(u64, u64);

impl Timer {
    /// Creates a timer without a thread. Call `start`, or `run_due` regularly.
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { shared: Arc::default(), clock }
    }

    /// Starts the thread `timer`.
    pub(crate) fn start(&self) -> JoinHandle<()> {
        let timer = self.clone();
        std::thread::Builder::new()
            .name("timer".to_owned())
            .spawn(move || timer.run())
            .expect("the system can start a thread")
    }

    pub(crate) fn after(&self, delay: Duration, callback: Callback) -> TimerId {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        let mut queue = self.shared.0.lock();
        let id = TimerId(self.clock.monotonic_ms().saturating_add(delay_ms), queue.next);
        queue.next += 1;
        if queue.stopped {
            // Nothing would drop the callback, and it may own the timer.
            drop(queue);
            return id;
        }
        // Otherwise the thread wakes in time anyway.
        if queue.due.first_key_value().is_none_or(|(first, _)| id < *first) {
            self.shared.1.notify_one();
        }
        queue.due.insert(id, callback);
        id
    }

    /// Drops the callback if it wasn't called yet.
    pub(crate) fn cancel(&self, id: TimerId) {
        let callback = self.shared.0.lock().due.remove(&id);
        // Drop it without the lock: it may own anything.
        drop(callback);
    }

    /// Stops the thread and drops the callbacks that are not due.
    pub(crate) fn stop(&self) {
        self.shared.0.lock().stopped = true;
        self.shared.1.notify_one();
    }

    /// Returns when the next callback is due, in monotonic milliseconds.
    pub(crate) fn next_due_ms(&self) -> Option<u64> {
        self.shared.0.lock().due.first_key_value().map(|(id, _)| id.0)
    }

    /// Calls the callbacks that are due. Those that they add wait for the next call.
    pub(crate) fn run_due(&self) {
        let now = self.clock.monotonic_ms();
        let end = self.shared.0.lock().next;
        while let Some(callback) = self.take_due(now, end) {
            callback();
        }
    }

    fn take_due(&self, now: u64, end: u64) -> Option<Callback> {
        let mut queue = self.shared.0.lock();
        let key = queue.due.keys().take_while(|id| id.0 <= now).find(|id| id.1 < end).copied()?;
        queue.due.remove(&key)
    }

    pub(crate) fn clear(&self) {
        let due = std::mem::take(&mut self.shared.0.lock().due);
        drop(due);
    }

    fn run(&self) {
        loop {
            self.run_due();
            let mut held = self.shared.0.lock();
            if held.stopped {
                break;
            }
            let wake = &self.shared.1;
            match held.due.first_key_value().map(|(id, _)| id.0) {
                Some(at) => {
                    let wait = Duration::from_millis(at.saturating_sub(self.clock.monotonic_ms()));
                    wake.wait_for(&mut held, wait);
                }
                None => wake.wait(&mut held),
            }
        }
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam::channel::unbounded;
    use raftgrid_os::clock::{ManualClock, SystemClock};

    #[test]
    fn callbacks_are_called_in_order_and_not_early() {
        let clock = Arc::new(ManualClock::default());
        let timer = Timer::new(clock.clone());
        let (sender, called) = unbounded();
        let mut ids = Vec::new();
        for (delay_ms, name) in [(20, 'c'), (10, 'a'), (10, 'b'), (10, 'x')] {
            let sender = sender.clone();
            ids.push(timer.after(
                Duration::from_millis(delay_ms),
                Box::new(move || sender.send(name).unwrap()),
            ));
        }
        timer.cancel(ids[3]);
        timer.run_due();
        assert!(called.is_empty());
        clock.advance(10);
        timer.run_due();
        assert_eq!(called.try_iter().collect::<Vec<_>>(), ['a', 'b']);
        assert_eq!(timer.next_due_ms(), Some(20));
        clock.advance(15);
        timer.run_due();
        assert_eq!(called.try_iter().collect::<Vec<_>>(), ['c']);
    }

    #[test]
    fn the_thread_calls_due_callbacks_until_it_is_stopped() {
        let timer = Timer::new(Arc::new(SystemClock::default()));
        let thread = timer.start();
        let (sender, called) = unbounded();
        timer.after(Duration::from_millis(3), Box::new(move || sender.send(()).unwrap()));
        called.recv().unwrap();
        timer.stop();
        thread.join().unwrap();
    }

    #[test]
    fn a_stopped_timer_keeps_no_callback() {
        let timer = Timer::new(Arc::new(ManualClock::default()));
        timer.stop();
        timer.after(Duration::ZERO, Box::new(|| ()));
        assert_eq!(timer.next_due_ms(), None);
    }
}
