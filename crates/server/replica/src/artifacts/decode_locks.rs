//! Lets only one thread decode an artifact. The others wait, and then find it in the cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct DecodeLocks {
    locks: Mutex<BTreeMap<u64, Arc<Mutex<()>>>>,
}

impl DecodeLocks {
    pub(crate) fn with_lock<T>(&self, artifact_id: u64, work: impl FnOnce() -> T) -> T {
        let lock = self.locks.lock().entry(artifact_id).or_default().clone();
        let outcome = {
            let _held = lock.lock();
            work()
        };
        let mut locks = self.locks.lock();
        drop(lock);
        if locks.get(&artifact_id).is_some_and(|lock| Arc::strong_count(lock) == 1) {
            locks.remove(&artifact_id);
        }
        outcome
    }
}
