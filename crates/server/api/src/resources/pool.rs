//! Thread pools for work that blocks, so that no gRPC thread does. Threads, queued jobs and
//! admitted callers are bounded.
//!
//! A caller is admitted once by a `Gate`, and then has at most one job in the queue. So a stream
//! that was admitted is never refused in the middle.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::oneshot;
use raftgrid_os::pool::Pool;

use crate::failure::{Answer, Failure, busy};
use crate::limits::THREAD_IDLE_TIMEOUT;

/// A thread pool with jobs that a handler can await.
pub(crate) struct AsyncPool {
    name: &'static str,
    pool: Pool,
}

impl AsyncPool {
    pub(crate) fn new(name: &'static str, threads_max: usize, queue_max: usize) -> Self {
        Self {
            name,
            pool: Pool::on_demand(
                &format!("api-{name}"),
                threads_max,
                queue_max,
                THREAD_IDLE_TIMEOUT,
            ),
        }
    }

    /// Runs `job` on a thread of the pool. Fails with RESOURCE_EXHAUSTED if the queue is full.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Answer<T> {
        let slot = self
            .pool
            .slot()
            .map_err(|error| busy(format!("too many {} calls: {error}", self.name)))?;
        let (sender, receiver) = oneshot::channel();
        slot.run(Box::new(move || {
            let _ = sender.send(job());
        }));
        // A job that panics drops its sender.
        receiver.await.map_err(|_| Failure::panicked())
    }
}

/// Limits how many callers of one kind are served at once.
#[derive(Clone)]
pub(crate) struct Gate {
    what: &'static str,
    max: usize,
    admitted: Arc<AtomicUsize>,
}

/// An admitted caller. Dropping it returns its permit.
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
        let entered = self.admitted.try_update(Ordering::AcqRel, Ordering::Acquire, |admitted| {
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
        let pool = Arc::new(AsyncPool::new("test", 1, 1));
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
        let (queued_in, queued_done) = mpsc::channel();
        let slot = pool.pool.slot().expect("one job may wait");
        slot.run(Box::new(move || queued_in.send(2).expect("the test waits for it")));
        let refused = block_on(pool.run(|| 3)).expect_err("the queue is full");
        assert!(matches!(
            &refused,
            Failure::Status(status) if status.code() == RpcStatusCode::RESOURCE_EXHAUSTED
        ));
        go.send(()).expect("the first job waits");
        assert_eq!(first.join().expect("no panic").expect("it ran"), 1);
        assert_eq!(queued_done.recv().expect("it ran"), 2);
        assert_eq!(block_on(pool.run(|| 4)).expect("there is room again"), 4);
    }

    #[test]
    fn a_job_that_panics_fails_and_its_thread_continues() {
        let pool = AsyncPool::new("test", 1, 4);
        let failed = block_on(pool.run(|| -> u32 { std::panic::panic_any("planted") }))
            .expect_err("it panicked");
        assert!(
            matches!(&failed, Failure::Status(status) if status.code() == RpcStatusCode::INTERNAL)
        );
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
