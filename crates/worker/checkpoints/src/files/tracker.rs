//! Follows what a program does to its checkpoint folder, and turns that into listings.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::content::inspect;
use super::scan::{NS_PER_S, locate, scan};
use crate::core::listing::{Content, Entry, Kind, Listing, Signs, Written};
use crate::core::manifest::Manifest;
use crate::core::paths;
use crate::limits::DELETED_MAX;

/// A path that differs from the snapshot.
struct Tracked {
    written: Written,
    /// When it got its entry, in monotonic milliseconds.
    since_ms: u64,
    /// Its content was looked at since then.
    is_inspected: bool,
    /// The mtime that it had when it was whole for the first time.
    first_whole_ns: Option<i64>,
}

/// The moment of a look at the folder.
#[derive(Clone, Copy)]
pub struct Moment {
    /// Monotonic milliseconds.
    pub now_ms: u64,
    /// Unix nanoseconds.
    pub wall_ns: i64,
    /// After a kill or a failure, quiet proves nothing.
    pub can_be_quiet: bool,
}

pub struct Tracker {
    root: PathBuf,
    quiet_ms: u64,
    /// What the folder had when the program started.
    at_start: BTreeMap<String, Entry>,
    /// Those of these paths that aren't from the snapshot.
    inherited: BTreeSet<String>,
    /// The result of the last look.
    present: BTreeMap<String, Entry>,
    tracked: BTreeMap<String, Tracked>,
    deleted: BTreeMap<String, i64>,
}

impl Tracker {
    /// Call it before the program starts. `given` is the snapshot that was restored, if any.
    pub fn start(root: PathBuf, given: &Manifest, quiet_ms: u64) -> io::Result<Self> {
        let at_start = scan(&root)?;
        let is_given = |path: &str, entry: &Entry| {
            given.entries.get(path).is_some_and(|stored| is_restored(entry, &stored.entry))
        };
        let others = at_start.iter().filter(|(path, entry)| !is_given(path, entry));
        let inherited = others.map(|(path, _)| path.clone()).collect();
        let missing = given.entries.keys().filter(|path| !at_start.contains_key(*path));
        Ok(Self {
            deleted: missing.map(|path| (path.clone(), 0)).collect(),
            present: at_start.clone(),
            tracked: BTreeMap::new(),
            root,
            quiet_ms,
            at_start,
            inherited,
        })
    }

    /// Whether a file of a checkpoint has changed since the last look, or was open then.
    pub fn is_being_written(&self) -> io::Result<bool> {
        let is_busy = |(path, entry): (&String, &Entry)| {
            let was_open = self.tracked.get(path).is_some_and(|it| it.written.signs.is_open);
            !paths::is_side_file(path) && (was_open || self.present.get(path) != Some(entry))
        };
        Ok(scan(&self.root)?.iter().any(is_busy))
    }

    /// Begins the quiet times again, because the program was frozen.
    pub fn restart_quiet_times(&mut self, now_ms: u64) {
        self.tracked.values_mut().for_each(|tracked| tracked.since_ms = now_ms);
    }

    /// Lists the changes. `open` has the files that were open for writing just before this call.
    pub fn look(&mut self, moment: Moment, open: &BTreeSet<String>) -> io::Result<Listing> {
        let present = scan(&self.root)?;
        self.note_deletions(&present, moment.wall_ns);
        self.tracked.retain(|path, _| present.contains_key(path));
        for (path, entry) in &present {
            let is_untouched = self.at_start.get(path) == Some(entry);
            if !is_untouched || self.inherited.contains(path) {
                self.track(path, entry, moment, open.contains(path));
            }
        }
        self.present = present;
        let written = self.tracked.iter().map(|(path, it)| (path.clone(), summary(path, it)));
        Ok(Listing { written: written.collect(), deleted: self.deleted.clone() })
    }

    fn track(&mut self, path: &str, entry: &Entry, moment: Moment, is_open: bool) {
        let is_inherited = self.at_start.get(path) == Some(entry);
        let unknown = |first_whole_ns| Tracked {
            written: Written {
                entry: entry.clone(),
                signs: Signs { is_inherited, ..Signs::default() },
            },
            since_ms: moment.now_ms,
            is_inspected: is_inherited,
            first_whole_ns,
        };
        let tracked = self.tracked.entry(path.to_owned()).or_insert_with(|| unknown(None));
        // Its quiet time begins with the first look that finds it closed.
        let was_open = tracked.written.signs.is_open;
        if tracked.written.entry != *entry || is_open || was_open {
            *tracked = unknown(tracked.first_whole_ns);
        }
        let is_closed_file = !is_open && entry.file_bytes().is_some();
        if is_closed_file && !tracked.is_inspected && !paths::is_side_file(path) {
            tracked.written.signs = inspect(&locate(&self.root, path));
            tracked.is_inspected = true;
        }
        let signs = &mut tracked.written.signs;
        if signs.content == Content::Whole {
            let first_ns = *tracked.first_whole_ns.get_or_insert(entry.modified_ns);
            signs.is_rewritten = first_ns != entry.modified_ns;
        }
        signs.is_open = is_open;
        signs.is_quiet |= moment.can_be_quiet && moment.now_ms - tracked.since_ms >= self.quiet_ms;
    }

    /// Other members may have their own files in a deleted folder, and copies of a given file.
    fn note_deletions(&mut self, present: &BTreeMap<String, Entry>, wall_ns: i64) {
        for (path, entry) in &self.present {
            let concerns_others = entry.kind == Kind::Folder || self.at_start.contains_key(path);
            if concerns_others && !present.contains_key(path) {
                self.deleted.insert(path.clone(), wall_ns);
            }
        }
        self.deleted.retain(|path, _| !present.contains_key(path));
        let is_own = |(path, _): &(&String, &i64)| !self.at_start.contains_key(*path);
        let own = self.deleted.iter().filter(is_own).map(|(path, at_ns)| (*at_ns, path.clone()));
        let oldest_first = BTreeSet::from_iter(own);
        for (_, path) in oldest_first.iter().rev().skip(DELETED_MAX) {
            self.deleted.remove(path);
        }
    }

    /// Deletes what is left here of paths that another member has deleted at these times. Files
    /// that the program has written since then stay. What can't be deleted is tried
    /// again with the next snapshot.
    pub fn delete_remnants(&self, deleted: &BTreeMap<String, i64>) {
        let present = scan(&self.root).unwrap_or_default();
        for (top, at_ns) in deleted {
            let is_old = |(path, entry): &(&String, &Entry)| {
                self.at_start.get(*path) == Some(entry) || entry.modified_ns <= *at_ns
            };
            let remnants: Vec<_> = paths::tree(&present, top).filter(is_old).collect();
            // The content of a folder comes first.
            for (path, entry) in remnants.into_iter().rev() {
                let remove =
                    if entry.kind == Kind::Folder { fs::remove_dir } else { fs::remove_file };
                let _ = remove(locate(&self.root, path));
            }
        }
    }
}

/// Some file systems keep only whole seconds.
fn is_restored(entry: &Entry, stored: &Entry) -> bool {
    entry.kind == stored.kind && entry.modified_ns.abs_diff(stored.modified_ns) < NS_PER_S as u64
}

/// Leaves out the size and times of a file that still grows. So the listing stays the same, and
/// isn't sent again and again.
fn summary(path: &str, tracked: &Tracked) -> Written {
    let mut written = tracked.written.clone();
    let is_growing_log = paths::is_side_file(path) && !written.signs.is_quiet;
    if written.entry.file_bytes().is_some() && (written.signs.is_open || is_growing_log) {
        written.entry =
            Entry { kind: Kind::File { bytes: 0 }, mode: 0, modified_ns: i64::MAX, changed_ns: 0 };
    }
    written
}

/// Lists a folder that no program writes to, as if one member had written all of it.
pub fn list_idle(root: &Path) -> io::Result<Listing> {
    let describe = |(path, entry): (String, Entry)| {
        let signs = inspect(&locate(root, &path));
        (path, Written { entry, signs })
    };
    let written = scan(root)?.into_iter().map(describe).collect();
    Ok(Listing { written, deleted: BTreeMap::new() })
}
