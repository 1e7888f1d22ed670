//! The watches of one client: which changes of keys each has got, and which it gets next.
//!
//! The `api` crate and the simulator run the same loop: a [`Pass`] over a view, a wait for
//! [`WatchSet::watched`], then [`WatchSet::skip_unchanged`].

use std::collections::{BTreeMap, btree_map};
use std::sync::Arc;

use raftgrid_proto::v1::KvStateRow;
use raftgrid_state_machine::views::{self, KvEvent};
use raftgrid_state_machine::watched::{Watched, kv_changes};
use raftgrid_state_machine::{Rows, RowsError};

use crate::limits::WATCHED_APART_MAX;
use crate::log::recent_events::{RecentEvents, SharedEvent};
use crate::ports::Woken;

/// A watch of a range of keys.
pub struct Watch<T> {
    /// The first key of the range.
    pub from: Vec<u8>,
    /// The first key after the range. Empty: the end.
    pub to: Vec<u8>,
    /// All changes below this revision were delivered.
    pub next: u64,
    /// Whether it wants new values.
    pub puts: bool,
    /// Whether it wants deletions.
    pub deletions: bool,
    /// What the caller keeps for this watch.
    pub data: T,
}

impl<T> Watch<T> {
    /// Returns whether a new watch begins too early. A running watch can read compacted changes
    /// until they are deleted.
    pub fn begins_before_history(&self, state: &KvStateRow) -> bool {
        self.next < state.compacted
    }

    fn wants(&self, event: &KvEvent) -> bool {
        let within = self.from <= event.key && (self.to.is_empty() || event.key < self.to);
        within && if event.row.is_some() { self.puts } else { self.deletions }
    }
}

/// What a watch gets.
pub enum Delivery {
    /// Its next changes, in order. Never empty.
    Events(Vec<Arc<SharedEvent>>),
    /// The changes that it needs were deleted. The watch has left the set.
    Compacted,
}

pub struct WatchSet<T> {
    /// By id.
    pub watches: BTreeMap<i64, Watch<T>>,
}

impl<T> Default for WatchSet<T> {
    fn default() -> Self {
        Self { watches: BTreeMap::new() }
    }
}

impl<T> WatchSet<T> {
    /// Returns the rows to wait for after a complete pass.
    pub fn watched(&self) -> Watched {
        match self.watches.len() {
            0..=WATCHED_APART_MAX => {
                self.watches.values().flat_map(|watch| kv_changes(&watch.from, &watch.to)).collect()
            }
            _ => kv_changes(&[], &[]),
        }
    }

    /// Skips the revisions that changed none of the watched rows. The wait must have begun at the
    /// position of a complete pass.
    pub fn skip_unchanged(&mut self, woken: Woken) {
        for watch in self.watches.values_mut() {
            watch.next = watch.next.max(woken.unchanged_revision + 1);
        }
    }
}

/// Reads the next changes for each watch of a set, from one view. Watches that need the same
/// changes read them together, and only one such read is in memory at a time.
pub struct Pass {
    /// The revisions of the view.
    pub state: KvStateRow,
    /// The ids of the watches that are left, by the revision that they need.
    groups: btree_map::IntoIter<u64, Vec<i64>>,
    /// The rest of the current group, its changes, and the revision after them.
    ids: std::vec::IntoIter<i64>,
    events: Vec<Arc<SharedEvent>>,
    next: u64,
    is_complete: bool,
}

impl Pass {
    pub fn new<T>(set: &WatchSet<T>, rows: &dyn Rows) -> Result<Self, RowsError> {
        let state = views::kv_state(rows)?;
        let mut groups: BTreeMap<u64, Vec<i64>> = BTreeMap::new();
        for (id, watch) in set.watches.iter().filter(|(_, watch)| watch.next <= state.revision) {
            groups.entry(watch.next).or_default().push(*id);
        }
        let groups = groups.into_iter();
        let ids = Vec::new().into_iter();
        Ok(Self { state, groups, ids, events: Vec::new(), next: 0, is_complete: true })
    }

    /// Advances the next watch that has something to get. Returns its id, or `None` at the end.
    /// `set` and `rows` must be those of `new`.
    pub fn advance<T>(
        &mut self,
        set: &mut WatchSet<T>,
        rows: &dyn Rows,
        recent: &RecentEvents,
    ) -> Result<Option<(i64, Delivery)>, RowsError> {
        loop {
            for id in self.ids.by_ref() {
                let Some(watch) = set.watches.get_mut(&id) else { continue };
                if watch.next < self.state.swept {
                    set.watches.remove(&id);
                    return Ok(Some((id, Delivery::Compacted)));
                }
                watch.next = self.next;
                let events: Vec<_> = self
                    .events
                    .iter()
                    .filter(|event| watch.wants(&event.change))
                    .cloned()
                    .collect();
                if !events.is_empty() {
                    return Ok(Some((id, Delivery::Events(events))));
                }
            }
            let Some((from, ids)) = self.groups.next() else { return Ok(None) };
            self.ids = ids.into_iter();
            if from >= self.state.swept {
                (self.events, self.next) = recent.read(rows, self.state.revision, from)?;
                self.is_complete &= self.next > self.state.revision;
            }
        }
    }

    /// At the end: whether each watch has got all changes of the view.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }
}
