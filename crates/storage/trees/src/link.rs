//! Runs the queue for the threads of all transfers in a process.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_os::clock::boottime_ms;

use crate::core::queue::{Direction, Priority, Queue, Ticket};
use crate::core::syncs::Syncs;
use crate::error::TransferError;
use crate::store::Store;

/// How soon a waiting transfer notices that it was cancelled.
const POLL: Duration = Duration::from_millis(100);

/// A process has one.
#[derive(Default)]
pub struct Transfers {
    queue: Mutex<Queue>,
    changed: Condvar,
    syncs: Mutex<Syncs>,
    sync_ended: Condvar,
}

/// The sync of a trainer on this machine. Outputs and checkpoints yield to it until it is dropped.
pub struct RunningSync(Arc<Transfers>);

impl Drop for RunningSync {
    fn drop(&mut self) {
        self.0.syncs.lock().end(boottime_ms());
        self.0.sync_ended.notify_all();
    }
}

impl Transfers {
    /// Downloads go around these replicas if they can. The next call replaces them.
    pub fn set_silent_replicas(&self, addresses: &[String]) {
        addresses.clone_into(&mut self.queue.lock().silent);
    }

    pub fn begin_sync(self: &Arc<Self>) -> RunningSync {
        self.syncs.lock().begin(boottime_ms());
        RunningSync(self.clone())
    }

    pub(crate) fn with_queue<T>(&self, work: impl FnOnce(&mut Queue, u64) -> T) -> T {
        work(&mut self.queue.lock(), boottime_ms())
    }
}

/// Lets the owner of a transfer follow, slow and end it.
pub trait Pace: Sync {
    /// Several threads call it between their messages, and it may block. `bytes` of the files have
    /// been finished since the last call. An error ends the transfer.
    fn proceed(&self, bytes: u64) -> Result<(), TransferError>;

    /// The writer calls it for each chunk that it has stored, or has found in the cluster.
    fn note_chunk(&self, _chunk: u64) {}
}

impl<F: Fn(u64) -> Result<(), TransferError> + Sync> Pace for F {
    fn proceed(&self, bytes: u64) -> Result<(), TransferError> {
        self(bytes)
    }
}

/// Lets a transfer run to its end.
pub struct Unpaced;

impl Pace for Unpaced {
    fn proceed(&self, _bytes: u64) -> Result<(), TransferError> {
        Ok(())
    }
}

/// One transfer's way to the cluster.
#[derive(Clone, Copy)]
pub struct Link<'a> {
    pub transfers: &'a Transfers,
    pub store: &'a dyn Store,
    pub priority: Priority,
    pub pace: &'a dyn Pace,
}

/// Lets one chunk travel until it is dropped.
pub(crate) struct Permit<'a> {
    transfers: &'a Transfers,
    ticket: Ticket,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.transfers.with_queue(|queue, now_ms| queue.finish(self.ticket, now_ms));
        self.transfers.changed.notify_all();
    }
}

impl<'a> Link<'a> {
    pub(crate) fn wait_for_turn(&self, direction: Direction) -> Result<Permit<'a>, TransferError> {
        let transfers = self.transfers;
        loop {
            // The pace may block, so it is asked outside of the line.
            self.pace.proceed(0)?;
            let mut queue = transfers.queue.lock();
            let ticket = queue.add(direction, self.priority);
            let is_waiting = |queue: &mut Queue| !queue.start(ticket, boottime_ms());
            transfers.changed.wait_while_for(&mut queue, is_waiting, POLL);
            let has_started = queue.start(ticket, boottime_ms());
            drop(queue);
            let permit = Permit { transfers, ticket };
            if has_started {
                transfers.changed.notify_all();
                return Ok(permit);
            }
        }
    }

    /// Call it before each message of an upload. A state follows the syncs of its own trainer,
    /// through its pace.
    pub(crate) fn yield_to_syncs(&self) {
        if matches!(self.priority, Priority::Outputs | Priority::Checkpoints) {
            let mut syncs = self.transfers.syncs.lock();
            while syncs.must_yield(boottime_ms()) {
                self.transfers.sync_ended.wait_for(&mut syncs, POLL);
            }
        }
    }

    pub(crate) fn pause(&self, ms: u64) -> Result<(), TransferError> {
        std::thread::sleep(Duration::from_millis(ms));
        self.pace.proceed(0)
    }
}

/// The buffers of one transfer. New memory costs more than hashing it, so they are used again.
#[derive(Default)]
pub(crate) struct Buffers(Mutex<Vec<Vec<u8>>>);

impl Buffers {
    /// The buffer still has the bytes of its last use.
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let mut buffer = self.0.lock().pop().unwrap_or_default();
        let result = work(&mut buffer);
        self.0.lock().push(buffer);
        result
    }
}

/// Returns the first bytes of a buffer, which grows if it must.
pub(crate) fn first_bytes(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    if buffer.len() < bytes {
        *buffer = vec![0; bytes];
    }
    &mut buffer[..bytes]
}
