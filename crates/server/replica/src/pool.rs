//! Creates the thread pools of a replica. A stepped replica runs their jobs itself.

use std::time::Duration;

use crossbeam::channel::Receiver;
use raftgrid_os::pool::{Job, Pool};

use crate::limits::POOL_IDLE_MS;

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

    /// Creates a pool whose jobs may wait for commands and peers. They work for one call or one
    /// train job, and change the state only through commands. So a panic ends only its job.
    pub(crate) fn blocking_pool(&mut self, name: &str, threads: usize, waiting_max: usize) -> Pool {
        self.make(name, threads, waiting_max, true)
    }

    fn make(&mut self, name: &str, threads: usize, waiting_max: usize, blocks: bool) -> Pool {
        match self {
            Self::Threads if blocks => {
                Pool::on_demand(name, threads, waiting_max, Duration::from_millis(POOL_IDLE_MS))
            }
            Self::Threads => Pool::start(name, threads, waiting_max),
            Self::Stepped(queues) => {
                let (pool, queue) = Pool::stepped(waiting_max);
                queues.push(PoolQueue { jobs: queue, blocks });
                pool
            }
        }
    }
}
