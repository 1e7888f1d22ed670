//! What the threads of a load share.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use raftgrid_proto::v1::{Task, TaskStatus};
use raftgrid_simulator::linearizability::{TaskEvent, TaskSnapshot, TaskState};

use crate::calls::{Caller, Endpoints};
use crate::limits::OP_PAUSE;
use crate::random::Rng;
use crate::record::Record;

pub struct Shared {
    pub record: Record,
    pub endpoints: Endpoints,
    /// The run's seed.
    pub seed: u64,
    pub(crate) stop: AtomicBool,
    /// Factor for the pauses between operations. Longer runs use a higher one, so that the history
    /// doesn't grow too large.
    pub slowdown: u32,
    ops: AtomicU64,
    kv_ops: AtomicU64,
    tags: AtomicU64,
}

impl Shared {
    pub fn new(endpoints: Vec<String>, seed: u64, slowdown: u32) -> Self {
        Self {
            record: Record::default(),
            endpoints: Endpoints::new(endpoints),
            seed,
            slowdown,
            stop: AtomicBool::new(false),
            ops: AtomicU64::new(0),
            kv_ops: AtomicU64::new(0),
            tags: AtomicU64::new(1),
        }
    }

    /// Returns whether the clients must stop.
    pub fn stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Returns a new client for one thread. Its random choices depend on `stream`.
    pub fn caller(&self, stream: u64) -> Result<Caller> {
        Caller::new(self.endpoints.clone(), Rng::new(self.seed, stream))
    }

    /// Counts an operation on registers and returns its number. It determines which keys are in
    /// use.
    pub fn next_op(&self) -> u64 {
        self.ops.fetch_add(1, Ordering::Relaxed)
    }

    /// Like `next_op`, for the clients of keys.
    pub fn next_kv_op(&self) -> u64 {
        self.kv_ops.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns a value that no other write uses.
    pub fn tag(&self) -> u64 {
        self.tags.fetch_add(1, Ordering::Relaxed)
    }

    /// Pauses between two operations of a client.
    pub fn pause(&self) {
        std::thread::sleep(OP_PAUSE * self.slowdown);
    }
}

/// Reads a task linearizably and records the result.
pub fn read_task(shared: &Shared, caller: &mut Caller, task: &str) {
    let invoked = shared.record.now();
    let Some(response) = caller.read(task) else { return };
    let at = shared.record.now();
    let snapshot = response.found.then(|| snapshot(response.get_task()));
    shared.record.task_event(TaskEvent::Read { task: task.to_owned(), invoked, at, snapshot });
}

fn snapshot(task: &Task) -> TaskSnapshot {
    let state = match task.status {
        TaskStatus::PENDING => TaskState::Pending,
        TaskStatus::ASSIGNED => TaskState::Assigned,
        TaskStatus::RUNNING => TaskState::Running,
        TaskStatus::COMPLETED => TaskState::Completed,
        TaskStatus::FAILED => TaskState::Failed,
    };
    TaskSnapshot {
        revision: task.revision,
        state,
        epoch: task.lease_epoch,
        attempt: task.attempt,
        result: task.result_data.clone(),
    }
}

/// Sleeps for `ms` milliseconds, or until the load stops.
pub fn sleep_until_stop(shared: &Shared, ms: u64) {
    let mut left = ms;
    while left > 0 && !shared.stopping() {
        let step = left.min(50);
        std::thread::sleep(Duration::from_millis(step));
        left -= step;
    }
}
