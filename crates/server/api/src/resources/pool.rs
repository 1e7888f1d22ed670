//! Thread pools for work that blocks, so that no gRPC thread does. Threads, queued jobs and
//! admitted callers are bounded.
//!
//! A caller is admitted once by a `Gate`, and then has at most one job in the queue. So a stream
//! that was admitted is never refused in the middle.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use futures::channel::oneshot;
use parking_lot::{Condvar, Mutex};

use crate::failure::{busy, Answer, Failure};

type Job = Box<dyn FnOnce() + Send>;

struct State {
    queue: VecDeque<Job>,
    threads: usize,
    idle: usize,
    closed: bool,
}

struct Shared {
    name: &'static str,
    threads_max: usize,
    queue_max: usize,
    state: Mutex<State>,
    wake: Condvar,
}

/// A pool of threads, which are started when they are needed and end when the pool is dropped.
pub(crate) struct Pool {
    shared: Arc<Shared>,
}

impl Pool {
    pub(crate) fn new(name: &'static str, threads_max: usize, queue_max: usize) -> Self {
        let state = State { queue: VecDeque::new(), threads: 0, idle: 0, closed: false };
        Self {
            shared: Arc::new(Shared { name, threads_max, queue_max, state: Mutex::new(state), wake: Condvar::new() }),
        }
    }

    /// Runs `job` on a thread of the pool. Fails with RESOURCE_EXHAUSTED if the queue is full.
    pub(crate) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Answer<T> {
        let (sender, receiver) = oneshot::channel();
        let boxed: Job = Box::new(move || {
            let _ = sender.send(job());
        });
        self.push(boxed)?;
        receiver.await.map_err(|_| Failure::panicked())
    }

    fn push(&self, job: Job) -> Answer<()> {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        if state.queue.len() >= shared.queue_max {
            return Err(busy(format!(
                "the queue for {} calls is full (at most {} jobs)",
                shared.name, shared.queue_max
            )));
        }
        state.queue.push_back(job);
        if state.idle >= state.queue.len() || state.threads >= shared.threads_max {
            shared.wake.notify_one();
            return Ok(());
        }
        let worker = shared.clone();
        let name = format!("api-{}-{}", shared.name, state.threads);
        match std::thread::Builder::new().name(name).spawn(move || work(&worker)) {
            Ok(_) => state.threads += 1,
            // Without any thread, the job would never run.
            Err(error) if state.threads == 0 => {
                state.queue.pop_back();
                return Err(busy(format!("failed to start a thread: {error}")));
            }
            Err(_) => {
                shared.wake.notify_one();
            }
        }
        Ok(())
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.shared.state.lock().closed = true;
        self.shared.wake.notify_all();
    }
}

fn work(shared: &Shared) {
    let mut state = shared.state.lock();
    loop {
        if let Some(job) = state.queue.pop_front() {
            drop(state);
            // A job that panics drops its sender, which tells its caller. The thread continues.
            let _ = raftgrid_base::panics::contain(job);
            state = shared.state.lock();
            continue;
        }
        if state.closed {
            return;
        }
        state.idle += 1;
        shared.wake.wait(&mut state);
        state.idle -= 1;
    }
}

/// Limits how many callers of one kind are served at once.
#[derive(Clone)]
pub(crate) struct Gate {
    what: &'static str,
    max: usize,
    admitted: Arc<AtomicUsize>,
}

/// An admitted caller. Dropping it frees its place.
pub(crate) struct Permit {
    admitted: Arc<AtomicUsize>,
}

impl Gate {
    pub(crate) fn new(what: &'static str, max: usize) -> Self {
        Self { what, max, admitted: Arc::new(AtomicUsize::new(0)) }
    }

    /// Returns the number of admitted callers.
    pub(crate) fn count(&self) -> usize {
        self.admitted.load(Ordering::Relaxed)
    }

    /// Admits a caller. Fails with RESOURCE_EXHAUSTED if the limit is reached.
    pub(crate) fn admit(&self) -> Answer<Permit> {
        let entered = self.admitted.fetch_update(Ordering::AcqRel, Ordering::Acquire, |admitted| {
            (admitted < self.max).then_some(admitted + 1)
        });
        match entered {
            Ok(_) => Ok(Permit { admitted: self.admitted.clone() }),
            Err(_) => Err(busy(format!("too many {} (at most {})", self.what, self.max))),
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.admitted.fetch_sub(1, Ordering::AcqRel);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Failure;
    use futures::executor::block_on;
    use grpcio::RpcStatusCode;
    use std::sync::mpsc;

    #[test]
    fn a_full_pool_refuses_jobs_until_it_has_room() {
        let pool = Arc::new(Pool::new("test", 1, 1));
        let (go, wait) = mpsc::channel::<()>();
        let (started, running) = mpsc::channel::<()>();
        let blocked = pool.clone();
        let first = std::thread::spawn(move || {
            block_on(blocked.run(move || {
                started.send(()).expect("the test waits for it");
                wait.recv().expect("the test sends it");
                1
            }))
        });
        running.recv().expect("the first job runs");
        let queued = pool.clone();
        let (queued_in, queued_done) = mpsc::channel();
        queued.push(Box::new(move || queued_in.send(2).expect("the test waits for it"))).expect("one job may wait");
        let refused = block_on(pool.run(|| 3)).expect_err("the queue is full");
        assert!(matches!(&refused, Failure::Status(status) if status.code() == RpcStatusCode::RESOURCE_EXHAUSTED));
        go.send(()).expect("the first job waits");
        assert_eq!(first.join().expect("no panic").expect("it ran"), 1);
        assert_eq!(queued_done.recv().expect("it ran"), 2);
        assert_eq!(block_on(pool.run(|| 4)).expect("there is room again"), 4);
    }

    #[test]
    fn a_job_that_panics_fails_and_its_thread_continues() {
        let pool = Pool::new("test", 1, 4);
        let failed = block_on(pool.run(|| -> u32 { std::panic::panic_any("planted") })).expect_err("it panicked");
        assert!(matches!(&failed, Failure::Status(status) if status.code() == RpcStatusCode::INTERNAL));
        assert_eq!(block_on(pool.run(|| 5)).expect("the thread lives"), 5);
    }

    #[test]
    fn a_gate_admits_again_after_a_permit_is_dropped() {
        let gate = Gate::new("uploads", 1);
        let permit = gate.admit().expect("the first");
        assert!(gate.admit().is_err());
        drop(permit);
        assert!(gate.admit().is_ok());
    }
}
