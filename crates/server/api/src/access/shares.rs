//! Counts the open streams of each caller, so that one caller can't take all permits.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::refusal::Refusal;
use crate::limits::SHARE_RETRY_AFTER;
use crate::resources::budget::{Budget, Charge};

/// (kind of stream, caller).
type Key = (&'static str, String);

#[derive(Clone, Default)]
pub(super) struct Shares {
    /// The streams of groups, by kind.
    groups: Arc<Mutex<HashMap<&'static str, Budget>>>,
    open: Arc<Mutex<HashMap<Key, usize>>>,
}

/// One open stream. Dropping it returns its permit.
pub(crate) struct Share {
    shares: Shares,
    key: Key,
}

impl Shares {
    /// Counts a stream for its group, so that many users can't do what one can't.
    pub(super) fn take_for_group(
        &self,
        kind: &'static str,
        group: &str,
        total: usize,
    ) -> Result<Charge, Refusal> {
        let budget = self
            .groups
            .lock()
            .entry(kind)
            .or_insert_with(|| Budget::new(kind, total))
            .of(Some(group));
        budget.try_charge(1, false).map_err(|why| Refusal::Rate(why.to_string(), SHARE_RETRY_AFTER))
    }

    pub(super) fn take(
        &self,
        kind: &'static str,
        caller: String,
        max: usize,
    ) -> Result<Share, Refusal> {
        let key = (kind, caller);
        let mut open = self.open.lock();
        let count = open.entry(key.clone()).or_default();
        if *count >= max {
            return Err(Refusal::Rate(
                format!("too many open {kind} of {} (at most {max})", key.1),
                SHARE_RETRY_AFTER,
            ));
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
            _ => {
                open.remove(&self.key);
            }
        }
    }
}
