//! Remembers when, where and how often each file of one member was written.
//!
//! A look at a folder shows only its last state. The events between two looks show whether a file
//! belongs to the first save or to the second.

use std::collections::BTreeMap;

use raftgrid_trees::paths;

use super::listing::{Origin, Stamp};
use super::names;
use crate::limits::{COUNTED_PATHS_MAX, SHAPES_MAX};

/// Of one path. `Written` describes the fields.
#[derive(Clone, Debug, Default)]
pub(super) struct Past {
    pub(super) born: Stamp,
    pub(super) writes: u32,
    pub(super) origin: Option<Origin>,
    /// It has the content with which it was restored.
    pub(super) is_restored: bool,
}

#[derive(Default)]
pub(super) struct History {
    clock: Stamp,
    pub(super) present: BTreeMap<String, Past>,
    /// It keeps deleted paths, because the other members still have their files there.
    counts: BTreeMap<String, u32>,
    pub(super) shapes: BTreeMap<String, u32>,
    pub(super) has_gap: bool,
}

impl History {
    pub(super) fn tick(&mut self) -> Stamp {
        self.clock += 1;
        self.clock
    }

    /// Makes all later stamps higher than this one.
    pub(super) fn witness(&mut self, stamp: Stamp) {
        self.clock = self.clock.max(stamp);
    }

    pub(super) fn note_write(&mut self, path: &str) {
        // An evaluation may write to an old checkpoint again. Its step says that it stays old.
        // What an earlier attempt has left unstored is only in the way of a new save.
        let known = self.present.get(path).filter(|past| past.writes > 0 || past.is_restored);
        let old = known.filter(|_| names::has_steps(path)).map(|past| past.born);
        let born = old.filter(|born| *born > 0).unwrap_or_else(|| self.tick());
        self.put(path, born);
    }

    /// Notes new content for which no event came. Another machine may have written it.
    pub(super) fn note_unseen_write(&mut self, path: &str) {
        let born = self.tick();
        let writes = self.counts.get(path).copied().unwrap_or_default();
        self.present.insert(path.to_owned(), Past { born, writes, ..Past::default() });
        self.count_shape(path, 0);
    }

    pub(super) fn note_moved_file(&mut self, from: &str, to: &str) {
        let born = self.present.remove(from).map_or_else(|| self.tick(), |past| past.born);
        // The first name was only a temporary one.
        self.shapes.remove(&names::shape(from));
        self.put(to, born);
    }

    pub(super) fn note_moved_folder(&mut self, from: &str, to: &str) {
        let departures = self.count(from);
        let moved = paths::take_tree(&mut self.present, from);
        paths::take_tree(&mut self.present, to);
        let origin = Some(Origin { path: from.to_owned(), is_copy: false, is_restored: false });
        self.present.insert(to.to_owned(), Past { writes: departures, origin, ..Past::default() });
        for (path, mut past) in moved {
            let new_path = paths::inside(&path, from).map(|rest| paths::join(to, rest));
            let is_restored = past.is_restored;
            past.origin.get_or_insert(Origin { path, is_copy: false, is_restored });
            self.present.insert(new_path.unwrap_or_else(|| to.to_owned()), past);
        }
    }

    /// Gives a file or folder the past of the one that it is a copy of.
    pub(super) fn note_copy(&mut self, from: &str, to: &str) {
        let mut past = self.present.get(from).cloned().unwrap_or_default();
        let path = past.origin.map_or_else(|| from.to_owned(), |origin| origin.path);
        past.origin = Some(Origin { path, is_copy: true, is_restored: past.is_restored });
        self.present.insert(to.to_owned(), past);
    }

    fn put(&mut self, path: &str, born: Stamp) {
        let writes = self.count(path);
        self.present.insert(path.to_owned(), Past { born, writes, ..Past::default() });
        self.count_shape(path, 1);
    }

    fn count(&mut self, path: &str) -> u32 {
        if self.counts.len() >= COUNTED_PATHS_MAX {
            self.counts.clear();
            self.has_gap = true;
        }
        let count = self.counts.entry(path.to_owned()).or_default();
        *count = count.saturating_add(1);
        *count
    }

    fn count_shape(&mut self, path: &str, writes: u32) {
        let shape = names::shape(path);
        let has_room = self.shapes.len() < SHAPES_MAX || self.shapes.contains_key(&shape);
        if has_room && !names::is_side_file(path) {
            let count = self.shapes.entry(shape).or_default();
            // Only the first writes matter, and a higher number would change the listing.
            *count = (*count + writes).clamp(1, 2);
        }
    }
}
