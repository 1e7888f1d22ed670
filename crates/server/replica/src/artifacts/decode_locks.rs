//! Lets only one thread decode or derive an artifact. The others wait, and then find it in the cache.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use crossbeam::channel::{Sender, bounded};
use parking_lot::Mutex;
use raftgrid_os::clock::{Clock, receive};

/// Any length works: a waiting thread then looks at the lock again.
const WAIT: Duration = Duration::from_secs(60);

/// A thread waits through its clock, so that the simulator can run others in the meantime.
#[derive(Debug, Default)]
pub(crate) struct DecodeLocks {
    /// The threads that wait, for each artifact that is locked.
    waiting: Mutex<BTreeMap<u64, Vec<Sender<()>>>>,
}

/// Dropping it releases the lock.
pub(crate) struct Held<'a> {
    locks: &'a DecodeLocks,
    artifact_id: u64,
}

impl DecodeLocks {
    /// Blocks.
    pub(crate) fn lock(&self, clock: &dyn Clock, artifact_id: u64) -> Held<'_> {
        loop {
            let (wake, woken) = bounded(1);
            match self.waiting.lock().entry(artifact_id) {
                Entry::Occupied(mut locked) => locked.get_mut().push(wake),
                Entry::Vacant(free) => {
                    free.insert(Vec::new());
                    return Held { locks: self, artifact_id };
                }
            }
            receive(clock, &woken, WAIT);
        }
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        for wake in self.locks.waiting.lock().remove(&self.artifact_id).unwrap_or_default() {
            // This fails only if the thread has stopped waiting on this channel.
            let _ = wake.try_send(());
        }
    }
}
