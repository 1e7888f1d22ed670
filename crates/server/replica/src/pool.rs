//! Thread pools for work that blocks on disks or peers, or that computes for long.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::Arc;

use crossbeam::channel::{unbounded, Receiver, Sender};

type Job = Box<dyn FnOnce() + Send>;

/// A pool with a bounded queue. Clones share it. The threads end when the last clone and slot are
/// dropped.
#[derive(Clone)]
pub struct Pool {
    jobs: Sender<Job>,
    waiting: Arc<AtomicUsize>,
    waiting_max: usize,
}

/// The queue of a pool without threads.
pub(crate) struct PoolQueue {
    jobs: Receiver<Job>,
    blocks: bool,
}

/// A job of a stepped replica. The caller must run it.
pub struct PoolJob {
    pub work: Job,
    /// Whether the job may wait (see `Clock::yield_until`).
    pub blocks: bool,
}

impl PoolQueue {
    pub(crate) fn len(&self) -> usize {
        self.jobs.len()
    }

    /// Takes the oldest job.
    pub(crate) fn take(&self) -> Option<PoolJob> {
        self.jobs.try_recv().ok().map(|work| PoolJob { work, blocks: self.blocks })
    }
}

/// Runs the jobs of a replica's pools.
pub(crate) enum Executor {
    /// Each pool has its own threads.
    Threads,
    /// The pools have no threads. The owner of these queues runs the jobs (see `SteppedReplica`).
    Stepped(Vec<PoolQueue>),
}

impl Executor {
    /// Creates a pool whose jobs never wait for commands or peers.
    pub(crate) fn pool(&mut self, name: &str, threads: usize, waiting_max: usize) -> Pool {
        self.make(name, threads, waiting_max, false)
    }

    /// Creates a pool whose jobs may wait for commands and peers.
    pub(crate) fn blocking_pool(&mut self, name: &str, threads: usize, waiting_max: usize) -> Pool {
        self.make(name, threads, waiting_max, true)
    }

    fn make(&mut self, name: &str, threads: usize, waiting_max: usize, blocks: bool) -> Pool {
        match self {
            Self::Threads => Pool::start(name, threads, waiting_max),
            Self::Stepped(queues) => {
                let (jobs, queue) = unbounded();
                queues.push(PoolQueue { jobs: queue, blocks });
                Pool { jobs, waiting: Arc::default(), waiting_max }
            }
        }
    }
}

/// A reserved place in the queue. It is free again when the job starts or the slot is dropped.
pub struct Slot {
    pool: Pool,
}

impl Pool {
    /// Starts `threads` threads. At most `waiting_max` jobs may wait.
    pub fn start(name: &str, threads: usize, waiting_max: usize) -> Self {
        let (jobs, queue) = unbounded::<Job>();
        for number in 0..threads {
            let queue = queue.clone();
            std::thread::Builder::new()
                .name(format!("{name}-{number}"))
                .spawn(move || {
                    for job in queue {
                        job();
                    }
                })
                .expect("the system can start a thread");
        }
        Self { jobs, waiting: Arc::default(), waiting_max }
    }

    /// Returns the number of jobs that wait.
    pub fn queued(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Reserves a place in the queue, or returns `None` if the queue is full.
    pub fn slot(&self) -> Option<Slot> {
        let taken = self.waiting.fetch_add(1, Ordering::AcqRel);
        let slot = Slot { pool: self.clone() };
        (taken < self.waiting_max).then_some(slot)
    }
}

impl Slot {
    /// Adds the job to the queue.
    pub fn run(self, job: Job) {
        let jobs = self.pool.jobs.clone();
        // The threads live as long as the slot. Only a stepped replica may be gone already; its
        // jobs are dropped.
        let _ = jobs.send(Box::new(move || {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam::channel::bounded;

    #[test]
    fn a_full_queue_refuses_and_a_started_job_frees_its_place() {
        let pool = Pool::start("test", 1, 1);
        let (go, gate) = bounded::<()>(0);
        let (started, running) = bounded::<()>(0);
        pool.slot().unwrap().run(Box::new(move || {
            started.send(()).unwrap();
            gate.recv().unwrap();
        }));
        running.recv().unwrap();
        let slot = pool.slot().unwrap();
        assert!(pool.slot().is_none(), "at most one job may wait");
        let (sender, done) = bounded(1);
        slot.run(Box::new(move || sender.send(7).unwrap()));
        go.send(()).unwrap();
        assert_eq!(done.recv().unwrap(), 7);
        assert!(pool.slot().is_some());
    }
}
