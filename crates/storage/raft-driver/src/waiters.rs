//! Callers that wait for log entries, by (index, term).
//!
//! A proposal does not fail when its leader loses leadership, because the next leader may still
//! commit its entry. Its outcome is decided in one of these ways:
//!
//! * An entry is applied at its index. With the same term the proposal is done, with another term
//!   it was superseded.
//! * A snapshot covers its index: the outcome is unknown.
//! * Its deadline passes: the outcome is unknown.

use std::collections::BTreeMap;

use crate::types::{Index, Term};
use raftgrid_base::mutant;

/// Waiters of type `T`. An entry has one for each of its payloads.
#[derive(Debug)]
pub struct Waiters<T> {
    by_entry: BTreeMap<(Index, Term), Waiting<T>>,
}

#[derive(Debug)]
struct Waiting<T> {
    since_tick: u64,
    waiters: Vec<T>,
}

/// Waiters whose entries were decided by an applied entry.
#[derive(Debug)]
pub struct Settled<T> {
    /// Waiters of the applied entry, in the order of its payloads.
    pub done: Vec<T>,
    /// Waiters of entries that were replaced in the log.
    pub superseded: Vec<T>,
}

impl<T> Default for Waiters<T> {
    fn default() -> Self {
        Self { by_entry: BTreeMap::new() }
    }
}

impl<T> Waiters<T> {
    /// Adds `waiters` for the entry (index, term). `tick` is the current time, for
    /// [`Waiters::expired`].
    pub fn insert(&mut self, index: Index, term: Term, waiters: Vec<T>, tick: u64) {
        let old = self.by_entry.insert((index, term), Waiting { since_tick: tick, waiters });
        assert!(old.is_none(), "a leader proposes one entry for each (index, term)");
    }

    /// Removes all waiters up to `index`, where an entry of `term` was applied. Call it for every
    /// index, in order.
    pub fn settle(&mut self, index: Index, term: Term) -> Settled<T> {
        let mut settled = Settled { done: Vec::new(), superseded: Vec::new() };
        while let Some(entry) = self.by_entry.first_entry() {
            let key = *entry.key();
            if key.0 > index {
                break;
            }
            let waiters = entry.remove().waiters;
            if key == (index, term) || (key.0 == index && mutant::on("superseded_counts_as_done")) {
                settled.done = waiters;
            } else {
                settled.superseded.extend(waiters);
            }
        }
        settled
    }

    /// Removes all waiters up to `index`, because a snapshot covers them.
    pub fn overtaken(&mut self, index: Index) -> Vec<T> {
        let mut taken = Vec::new();
        while let Some(entry) = self.by_entry.first_entry() {
            if entry.key().0 > index {
                break;
            }
            taken.extend(entry.remove().waiters);
        }
        taken
    }

    /// Removes all waiters added before `tick`.
    pub fn expired(&mut self, tick: u64) -> Vec<T> {
        let keys: Vec<_> =
            self.by_entry.iter().filter(|(_, w)| w.since_tick < tick).map(|(k, _)| *k).collect();
        keys.into_iter()
            .filter_map(|key| self.by_entry.remove(&key))
            .flat_map(|w| w.waiters)
            .collect()
    }

    /// Removes all waiters.
    pub fn take_all(&mut self) -> Vec<T> {
        std::mem::take(&mut self.by_entry).into_values().flat_map(|w| w.waiters).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.by_entry.is_empty()
    }
}
