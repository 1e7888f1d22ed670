//! A thread pool with a bounded queue, for work that blocks or computes for long.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use parking_lot::Mutex;

pub type Job = Box<dyn FnOnce() + Send>;

/// Why a pool takes no job.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    #[error("the queue is full (at most {0} jobs)")]
    Full(usize),
    #[error("failed to start a thread: {0}")]
    NoThread(io::Error),
}

/// Clones share the pool. Its threads end when the last clone and slot are dropped. The threads are
/// called `NAME-0`, `NAME-1` and so on.
#[derive(Clone)]
pub struct Pool {
    jobs: Sender<Job>,
    waiting: Arc<AtomicUsize>,
    waiting_max: usize,
    on_demand: Option<Arc<OnDemand>>,
}

impl Pool {
    /// Returns a pool without threads, and its queue. The owner of the queue runs the jobs, as the
    /// simulator does. At most `waiting_max` jobs may wait.
    pub fn stepped(waiting_max: usize) -> (Self, Receiver<Job>) {
        let (jobs, queue) = unbounded();
        (Self { jobs, waiting: Arc::default(), waiting_max, on_demand: None }, queue)
    }

    /// Starts all threads now. It doesn't catch the panic of a job.
    ///
    /// # Panics
    ///
    /// If the system can't start a thread.
    pub fn start(name: &str, threads: usize, waiting_max: usize) -> Self {
        let (pool, queue) = Self::stepped(waiting_max);
        for number in 0..threads {
            let queue = queue.clone();
            spawn(name, number, move || queue.into_iter().for_each(|job| job()))
                .expect("the system can start a thread");
        }
        pool
    }

    /// Returns a pool for the calls of clients. It starts a thread if all others are busy, and a
    /// thread ends after `idle_timeout` without a job. A panic ends only its job.
    pub fn on_demand(
        name: &str,
        threads_max: usize,
        waiting_max: usize,
        idle_timeout: Duration,
    ) -> Self {
        let (pool, queue) = Self::stepped(waiting_max);
        let threads = OnDemand {
            name: name.to_owned(),
            threads_max,
            idle_timeout,
            queue,
            counts: Mutex::default(),
        };
        Self { on_demand: Some(Arc::new(threads)), ..pool }
    }

    /// Returns the number of jobs that wait.
    pub fn queued(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Reserves room in the queue for one job.
    pub fn slot(&self) -> Result<Slot, PoolError> {
        let taken = self.waiting.fetch_add(1, Ordering::AcqRel);
        let mut slot = Slot { pool: self.clone(), demand: None };
        if taken >= self.waiting_max {
            return Err(PoolError::Full(self.waiting_max));
        }
        slot.demand = self
            .on_demand
            .as_ref()
            .map(OnDemand::demand)
            .transpose()
            .map_err(PoolError::NoThread)?;
        Ok(slot)
    }
}

/// Reserved room in the queue. It is free again when the job starts or the slot is dropped.
pub struct Slot {
    pool: Pool,
    demand: Option<Demand>,
}

impl Slot {
    /// Adds the job to the queue.
    pub fn run(mut self, job: Job) {
        let jobs = self.pool.jobs.clone();
        // The threads live as long as the slot. Only the queue of a stepped pool may be gone
        // already; its jobs are dropped.
        let _ = jobs.send(Box::new(move || {
            let _demand = self.demand.take();
            drop(self);
            job();
        }));
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.waiting.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Keeps one thread for each unfinished job, up to `threads_max`.
struct OnDemand {
    name: String,
    threads_max: usize,
    idle_timeout: Duration,
    queue: Receiver<Job>,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    threads: usize,
    /// Jobs that have a slot, wait or run.
    unfinished: usize,
}

/// Counts a job as unfinished until it is dropped.
struct Demand(Arc<OnDemand>);

impl Drop for Demand {
    fn drop(&mut self) {
        self.0.counts.lock().unfinished -= 1;
    }
}

impl OnDemand {
    fn demand(self: &Arc<Self>) -> io::Result<Demand> {
        let mut counts = self.counts.lock();
        if counts.threads <= counts.unfinished && counts.threads < self.threads_max {
            let this = self.clone();
            match spawn(&self.name, counts.threads, move || this.work()) {
                Ok(()) => counts.threads += 1,
                // Without any thread, the job would never run.
                Err(error) if counts.threads == 0 => return Err(error),
                Err(_) => {}
            }
        }
        counts.unfinished += 1;
        Ok(Demand(self.clone()))
    }

    fn work(&self) {
        loop {
            match self.queue.recv_timeout(self.idle_timeout) {
                Ok(job) => {
                    let _ = raftgrid_base::panics::contain(job);
                }
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    let mut counts = self.counts.lock();
                    if counts.threads > counts.unfinished {
                        counts.threads -= 1;
                        return;
                    }
                }
            }
        }
    }
}

fn spawn(name: &str, number: usize, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(format!("{name}-{number}")).spawn(body).map(drop)
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use crossbeam::channel::bounded;

    use super::*;

    #[test]
    fn a_full_queue_refuses_and_a_started_job_frees_its_slot() {
        for pool in
            [Pool::start("test", 1, 1), Pool::on_demand("test", 1, 1, Duration::from_secs(60))]
        {
            let (go, gate) = bounded::<()>(0);
            let (started, running) = bounded::<()>(0);
            pool.slot().unwrap().run(Box::new(move || {
                started.send(()).unwrap();
                gate.recv().unwrap();
            }));
            running.recv().unwrap();
            let slot = pool.slot().unwrap();
            assert!(matches!(pool.slot(), Err(PoolError::Full(1))), "at most one job may wait");
            let (sender, done) = bounded(1);
            slot.run(Box::new(move || sender.send(7).unwrap()));
            go.send(()).unwrap();
            assert_eq!(done.recv().unwrap(), 7);
            assert!(pool.slot().is_ok());
        }
    }

    #[test]
    fn each_job_gets_a_thread_on_demand_and_idle_threads_end() {
        let pool = Pool::on_demand("test", 3, 3, Duration::from_millis(1));
        let threads = || pool.on_demand.as_ref().unwrap().counts.lock().threads;
        for _ in 0..2 {
            let slots = [(); 3].map(|()| pool.slot().unwrap());
            assert_eq!(threads(), 3);
            let all_run = Arc::new(Barrier::new(4));
            for slot in slots {
                let all_run = all_run.clone();
                slot.run(Box::new(move || {
                    all_run.wait();
                }));
            }
            all_run.wait();
            while threads() > 0 {
                std::thread::yield_now();
            }
        }
    }
}
