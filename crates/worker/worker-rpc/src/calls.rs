//! Runs each call of a Python process on its own thread, because it may wait for the control plane
//! or a disk, and a gRPC completion thread must not.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_os::pool::Pool;
use raftgrid_worker::LeaseId;

use crate::limits::{CALL_THREAD_IDLE, CALLS_PER_TASK_MAX};

/// The number of running calls of each attempt. `None`: those of unknown callers.
type Running = Arc<Mutex<BTreeMap<Option<LeaseId>, usize>>>;

/// Starts the threads and limits their number for each attempt, so that none can take those of
/// another.
#[derive(Clone)]
pub(crate) struct Calls {
    running: Running,
    /// It needs no limits of its own, because each caller has one.
    pool: Pool,
}

impl Default for Calls {
    fn default() -> Self {
        Self {
            running: Arc::default(),
            pool: Pool::on_demand("task-call", usize::MAX, usize::MAX, CALL_THREAD_IDLE),
        }
    }
}

struct Guard {
    running: Running,
    caller: Option<LeaseId>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        let left = running.get(&self.caller).map_or(0, |count| count - 1);
        if left == 0 {
            running.remove(&self.caller);
        } else {
            running.insert(self.caller.clone(), left);
        }
    }
}

impl Calls {
    /// Runs `body` on its own thread. Returns false if `caller` has too many calls, or if no thread
    /// can be started. `body` is then dropped, which ends its call.
    pub(crate) fn spawn(
        &self,
        caller: Option<LeaseId>,
        body: impl FnOnce() + Send + 'static,
    ) -> bool {
        {
            let mut running = self.running.lock();
            let count = running.entry(caller.clone()).or_default();
            if *count >= CALLS_PER_TASK_MAX {
                return false;
            }
            *count += 1;
        }
        let guard = Guard { running: self.running.clone(), caller };
        let Ok(slot) = self.pool.slot() else { return false };
        slot.run(Box::new(move || {
            let _guard = guard;
            body();
        }));
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_task_with_too_many_calls_does_not_stop_others() {
        let task = |id: &str| Some(LeaseId { task_id: id.to_owned(), epoch: 1 });
        let calls = Calls::default();
        let (ended, end) = channel::<()>();
        let end = Arc::new(Mutex::new(end));
        for _ in 0..CALLS_PER_TASK_MAX {
            let end = end.clone();
            // The call stalls until the test ends.
            let stalls = move || {
                let _ = end.lock().recv();
            };
            assert!(calls.spawn(task("stalled"), stalls));
        }
        assert!(!calls.spawn(task("stalled"), || ()));
        let (sender, served) = channel();
        assert!(calls.spawn(task("other"), move || sender.send(()).expect("the test waits")));
        served.recv().expect("it runs");
        drop(ended);
        while !calls.running.lock().is_empty() {
            std::thread::yield_now();
        }
    }
}
