//! Lets only one thread decode or derive an artifact. The others wait, and then find it in the
//! cache.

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
            if let Entry::Vacant(free) = self.waiting.lock().entry(artifact_id) {
                free.insert(Vec::new());
                return Held { locks: self, artifact_id };
            }
            self.wait_for_release(clock, artifact_id, WAIT);
        }
    }

    /// Returns false if the artifact is locked for all of `wait`. Blocks.
    pub(crate) fn wait_for_release(
        &self,
        clock: &dyn Clock,
        artifact_id: u64,
        wait: Duration,
    ) -> bool {
        let (wake, woken) = bounded(1);
        let is_locked =
            self.waiting.lock().get_mut(&artifact_id).map(|waiting| waiting.push(wake)).is_some();
        !is_locked || receive(clock, &woken, wait).is_some()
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
