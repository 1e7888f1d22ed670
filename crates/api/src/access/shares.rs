//! Counts the open streams of each caller, so that one caller can't take all places.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::refusal::Refusal;
use crate::limits::SHARE_RETRY_AFTER;

/// (kind of stream, caller).
type Key = (&'static str, String);

#[derive(Clone, Default)]
pub(super) struct Shares {
    open: Arc<Mutex<HashMap<Key, usize>>>,
}

/// One open stream. Dropping it frees its place.
pub(crate) struct Share {
    shares: Shares,
    key: Key,
}

impl Shares {
    pub(super) fn take(&self, kind: &'static str, caller: String, max: usize) -> Result<Share, Refusal> {
        let (key, mut open) = ((kind, caller), self.open.lock());
        let count = open.entry(key.clone()).or_default();
        if *count >= max {
            return Err(Refusal::Rate(format!("too many open {kind} of {} (at most {max})", key.1), SHARE_RETRY_AFTER));
        }
        *count += 1;
        Ok(Share { shares: self.clone(), key })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut open = self.shares.open.lock();
        match open.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(open.remove(&self.key)),
        }
    }
}
