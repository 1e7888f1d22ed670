//! Follows what a program does to its checkpoint folder, and turns that into listings.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raftgrid_trees::{Entry, Kind, paths};

use super::disk::{Disk, Event};
use super::history::{History, Past};
use super::listing::{Content, Entries, Listing, Seen, Signs, Stamp, Written};
use super::names;
use super::rules::Rules;
use super::share::Share;
use crate::limits::{BACKLOG_BYTES, DELETED_MAX, RESUME_MS};

mod copies;

/// The moment of a look at the folder.
#[derive(Clone, Copy)]
pub struct Moment {
    /// Monotonic milliseconds.
    pub now_ms: u64,
    /// After a kill or a failure, quiet proves nothing.
    pub can_be_quiet: bool,
}

/// A path that differs from the snapshot.
struct Tracked {
    entry: Entry,
    /// When it got its entry, in monotonic milliseconds.
    since_ms: u64,
}

#[derive(Default)]
pub(super) struct Tracker {
    quiet_ms: u64,
    /// What the folder had when the program started.
    at_start: Entries,
    /// Those of these paths that aren't from the snapshot.
    inherited: BTreeSet<String>,
    /// The result of the last look.
    present: Entries,
    tracked: BTreeMap<String, Tracked>,
    history: History,
    listing: Listing,
    /// For each shape, the ctime of the first file that was whole.
    first_whole_ns: BTreeMap<String, i64>,
    /// What this member has heard so far, and what it had heard before its last look.
    seen: Seen,
    seen_before: Seen,
    /// The gang has saved, so the program has resumed.
    has_saved: bool,
    /// When the program first read a restored file.
    first_read_ms: Option<u64>,
    /// The folders in which it lacks restored files of other members.
    partial: BTreeSet<String>,
    /// Until this time, a look lists nothing new unless the folder changes.
    settled_until_ms: u64,
}

impl Tracker {
    /// Call it before the program starts. `share` is what this member has restored, and
    /// `resumed` is the checkpoint that the program gets.
    pub(super) fn start(
        disk: &dyn Disk,
        share: &Share,
        resumed: Option<&str>,
        rules: &Rules,
    ) -> io::Result<Self> {
        let given = &share.tree;
        let quiet_ms = rules.quiet_ms;
        let at_start = disk.scan()?;
        let mut tracker = Self { quiet_ms, present: at_start.clone(), ..Self::default() };
        tracker.history.witness(share.newest_stamp);
        tracker.partial.clone_from(&share.partial);
        let stored_as = |path: &str, entry: &Entry| {
            given.entries.get(path).filter(|stored| is_restored(entry, &stored.entry))
        };
        let newest = paths::tree(&at_start, given.newest.as_deref().unwrap_or_default());
        let newest =
            newest.filter(|(path, it)| it.kind != Kind::Folder && stored_as(path, it).is_some());
        let newest_ns = newest.map(|(_, entry)| entry.changed_ns).min();
        // A restore may just have put the newest stored files back, so their times prove nothing.
        let later = resumed.filter(|_| resumed != given.newest.as_deref());
        let is_earlier = |path: &str, entry: &Entry| {
            Some(entry.changed_ns) < newest_ns && !paths::upwards(path).any(|it| Some(it) == later)
        };
        for (path, entry) in oldest_first(&at_start) {
            let stored = stored_as(path, entry);
            let born = match stored {
                Some(stored) => stored.born,
                // Only storage that has outlived an attempt can have a save after the snapshot.
                None if rules.is_private || is_earlier(path, entry) => 0,
                None => tracker.history.tick(),
            };
            if entry.kind != Kind::Folder {
                let past = Past { born, is_restored: stored.is_some(), ..Past::default() };
                tracker.history.present.insert(path.clone(), past);
            }
            tracker.inherited.extend(stored.is_none().then(|| path.clone()));
        }
        let missing = given.entries.keys().filter(|path| !at_start.contains_key(*path));
        tracker.listing.deleted = missing.map(|path| (path.clone(), Seen::default())).collect();
        tracker.at_start = at_start;
        Ok(tracker)
    }

    /// Lists what the folder has inherited. To inspect those files isn't the program's read.
    pub(super) fn first_look(&mut self, disk: &mut dyn Disk) -> io::Result<&Listing> {
        self.look(disk, Moment { now_ms: 0, can_be_quiet: false }, &BTreeSet::new())?;
        self.history.has_gap |= disk.events().contains(&Event::Gap);
        self.expect_changes();
        Ok(&self.listing)
    }

    /// Forgets all reads so far, because they weren't the program's.
    pub(super) fn forget_reads(&mut self, disk: &mut dyn Disk) {
        let mut events = disk.events();
        events.retain(|event| !matches!(event, Event::Read(_)));
        self.follow(events, 0);
        self.first_read_ms = None;
    }

    /// Makes the next look scan the folder.
    pub(super) fn expect_changes(&mut self) {
        self.settled_until_ms = 0;
    }

    /// Whether a look would list nothing new. If so, this call stands for that look.
    pub(super) fn is_idle(&mut self, disk: &mut dyn Disk, now_ms: u64) -> bool {
        self.follow(disk.events(), now_ms);
        if disk.may_have_changed() {
            self.expect_changes();
        }
        let is_idle = now_ms < self.settled_until_ms;
        if is_idle {
            self.seen_before.clone_from(&self.seen);
        }
        is_idle
    }

    /// Returns when the next file will be quiet, or 0 if one is open.
    fn next_due_ms(&self) -> u64 {
        let due_ms = |(path, written): (&String, &Written)| {
            let signs = &written.signs;
            let is_file = written.entry.file_bytes().is_some();
            let is_waiting = is_file && signs.quiet_at.is_none() && !signs.is_inherited;
            let tracked = self.tracked.get(path).filter(|_| is_waiting);
            let quiet_ms = tracked.map(|it| it.since_ms.saturating_add(self.quiet_ms));
            if signs.is_open { Some(0) } else { quiet_ms }
        };
        self.listing.written.iter().filter_map(due_ms).min().unwrap_or(u64::MAX)
    }

    pub(super) fn present(&self) -> &Entries {
        &self.present
    }

    /// Whether the program has read a file that was there at its start, as far as it is known.
    pub(super) fn has_resumed(&self) -> bool {
        self.first_read_ms.is_some() || self.history.has_gap
    }

    pub(super) fn hear(&mut self, seen: &Seen, has_saved: bool) {
        self.history.witness(seen.0.iter().copied().max().unwrap_or_default());
        self.seen.clone_from(seen);
        self.has_saved = has_saved;
    }

    /// Begins the quiet times again, because the program was frozen.
    pub(super) fn restart_quiet_times(&mut self, now_ms: u64) {
        self.tracked.values_mut().for_each(|tracked| tracked.since_ms = now_ms);
    }

    /// Whether a file of a checkpoint has changed since the last look, or was open then.
    pub(super) fn is_being_written(&self, disk: &dyn Disk) -> io::Result<bool> {
        let is_busy = |(path, entry): (&String, &Entry)| {
            let was_open = self.listing.written.get(path).is_some_and(|it| it.signs.is_open);
            (was_open || self.present.get(path) != Some(entry)) && !names::is_side_file(path)
        };
        Ok(disk.scan()?.iter().any(is_busy))
    }

    /// Lists the changes. `open` has the files that were open for writing since the call of
    /// `is_being_written`.
    pub(super) fn look(
        &mut self,
        disk: &mut dyn Disk,
        moment: Moment,
        open: &BTreeSet<String>,
    ) -> io::Result<&Listing> {
        let seen = self.seen.clone();
        let present = disk.scan()?;
        let unsettled = self.follow(disk.events(), moment.now_ms);
        let is_unsettled = |path: &str| paths::upwards(path).any(|it| unsettled.contains(it));
        let before = std::mem::take(&mut self.present);
        for (path, entry) in before.iter().filter(|(path, _)| !present.contains_key(*path)) {
            self.note_deletion(path, entry.kind == Kind::Folder);
        }
        self.history.present.retain(|path, _| present.contains_key(path) || is_unsettled(path));
        self.tracked.retain(|path, _| present.contains_key(path));
        self.listing.written.retain(|path, _| present.contains_key(path));
        let changed = self.note_changes(&before, &present);
        let is_open = |path: &str| open.contains(path) || is_unsettled(path);
        copies::find(&mut self.history, disk, &present, &changed);
        for (path, entry) in &present {
            let is_moved = self.history.present.get(path).is_some_and(|it| it.origin.is_some());
            if is_moved || self.at_start.get(path) != Some(entry) || self.inherited.contains(path) {
                let is_open = entry.kind != Kind::Folder && is_open(path);
                self.track(disk, path, entry, moment, is_open);
            }
        }
        self.present = present;
        self.seen_before = seen;
        self.forget_old_deletions();
        self.forget_reads_of_copies();
        self.listing.shapes.clone_from(&self.history.shapes);
        self.settled_until_ms = if unsettled.is_empty() { self.next_due_ms() } else { 0 };
        Ok(&self.listing)
    }

    /// Returns the paths that the events have changed.
    fn follow(&mut self, events: Vec<Event>, now_ms: u64) -> BTreeSet<String> {
        let mut changed = BTreeSet::new();
        for event in events {
            match event {
                Event::Written(path) => {
                    self.history.note_write(&path);
                    changed.insert(path);
                }
                Event::Read(path) => self.note_read(path, now_ms),
                Event::Removed { path, is_folder } => {
                    self.note_deletion(&path, is_folder);
                    paths::take_tree(&mut self.history.present, &path);
                    changed.insert(path);
                }
                Event::Moved { from, to, is_folder } => {
                    self.note_deletion(&from, is_folder);
                    match is_folder {
                        true => self.history.note_moved_folder(&from, &to),
                        false => self.history.note_moved_file(&from, &to),
                    }
                    changed.extend([from, to]);
                }
                Event::Gap => {
                    self.history.has_gap = true;
                    self.expect_changes();
                }
            }
        }
        if !changed.is_empty() {
            self.expect_changes();
        }
        changed
    }

    fn note_read(&mut self, path: String, now_ms: u64) {
        let is_old = self.history.present.get(&path).is_some_and(|past| past.writes == 0);
        // The worker itself reads the files that it lists.
        let is_listed = self.listing.written.get(&path).is_some_and(|it| !it.signs.is_inherited);
        if !is_old || is_listed || !self.at_start.contains_key(&path) || names::is_side_file(&path)
        {
            return;
        }
        let first_ms = *self.first_read_ms.get_or_insert(now_ms);
        if self.has_saved || now_ms - first_ms >= RESUME_MS {
            let stamp = self.stamp();
            self.listing.late_reads.insert(path, stamp);
            self.expect_changes();
        }
    }

    /// A copy of a folder reads all its files. The merge corrects the copies of outdated ones.
    fn forget_reads_of_copies(&mut self) {
        if !self.listing.late_reads.is_empty() {
            let written = self.listing.written.keys().filter(|it| !self.inherited.contains(*it));
            let names = BTreeSet::from_iter(written.map(|path| paths::name(path)));
            self.listing.late_reads.retain(|path, _| !names.contains(paths::name(path)));
        }
    }

    /// Other members may have their own files in a deleted folder, and copies of a restored file.
    fn note_deletion(&mut self, path: &str, is_folder: bool) {
        if is_folder || self.at_start.contains_key(path) {
            self.listing.deleted.insert(path.to_owned(), self.seen_before.clone());
        }
    }

    fn forget_old_deletions(&mut self) {
        let deleted = &mut self.listing.deleted;
        if deleted.len() > DELETED_MAX {
            let own = deleted.iter().filter(|(path, _)| !self.at_start.contains_key(*path));
            let age = |(path, seen): (&String, &Seen)| (seen.0.iter().sum::<u64>(), path.clone());
            for (_, path) in BTreeSet::from_iter(own.map(age)).iter().rev().skip(DELETED_MAX) {
                deleted.remove(path);
            }
        }
    }

    /// Returns the files that have other entries than at the last look.
    fn note_changes<'a>(&mut self, before: &Entries, present: &'a Entries) -> Vec<&'a str> {
        let mut changed = Vec::new();
        let differing = present.iter().filter(|(path, entry)| before.get(*path) != Some(entry));
        for (path, entry) in oldest_first(differing) {
            if entry.kind == Kind::Folder {
                continue;
            }
            let past = self.history.present.get(path);
            // A new save may have the size and the mtime of the leftover that it replaces.
            let was_leftover =
                self.listing.written.get(path).is_some_and(|it| it.signs.is_inherited);
            let has_other_content =
                was_leftover || before.get(path).is_none_or(|old| !is_restored(entry, old));
            let listed = self.listing.written.get(path).filter(|it| !it.signs.is_open);
            let had_event = past.is_some_and(|past| match listed {
                Some(listed) => is_other_past(listed, past),
                None => past.writes > 0 || past.origin.is_some(),
            });
            if has_other_content && !had_event {
                self.history.note_unseen_write(path);
            }
            if has_other_content && self.at_start.contains_key(path) {
                self.listing.replaced.entry(path.clone()).or_insert(self.seen_before.clone());
            }
            changed.push(path.as_str());
        }
        changed
    }

    fn track(&mut self, disk: &dyn Disk, path: &str, entry: &Entry, moment: Moment, is_open: bool) {
        let listed = self.listing.written.get(path);
        let was_open = listed.is_some_and(|it| it.signs.is_open);
        let has_changed = self.tracked.get(path).is_none_or(|tracked| tracked.entry != *entry);
        let past = self.history.present.get(path).cloned().unwrap_or_default();
        let has_other_past =
            listed.is_some_and(|it| !it.signs.is_growing && is_other_past(it, &past));
        if has_changed || has_other_past || is_open || was_open {
            // Its quiet time begins with the first look that finds it closed.
            let tracked = Tracked { entry: entry.clone(), since_ms: moment.now_ms };
            self.tracked.insert(path.to_owned(), tracked);
            let written = self.describe(disk, path, entry, past, is_open);
            self.list(path, written);
        }
        let has_rested = moment.now_ms - self.tracked[path].since_ms >= self.quiet_ms;
        let listed = &self.listing.written[path];
        let is_waiting = listed.signs.quiet_at.is_none() && !listed.signs.is_inherited;
        if has_rested && is_waiting && moment.can_be_quiet && entry.file_bytes().is_some() {
            let mut written = Written { entry: entry.clone(), ..listed.clone() };
            written.signs.quiet_at = Some(self.stamp());
            self.listing.written.insert(path.to_owned(), written);
        }
    }

    /// Leaves out what changes all the time. So the listing isn't sent again and again.
    fn describe(
        &mut self,
        disk: &dyn Disk,
        path: &str,
        entry: &Entry,
        past: Past,
        is_open: bool,
    ) -> Written {
        let is_inherited = self.inherited.contains(path) && self.at_start.get(path) == Some(entry);
        let writes = (!self.history.has_gap).then_some(past.writes);
        let Past { born, origin, is_restored, .. } = past;
        let mut signs = Signs::default();
        let is_side_file = names::is_side_file(path);
        let was_there = self.listing.written.contains_key(path) || self.at_start.contains_key(path);
        let has_changed = was_there && !is_inherited && origin.is_none();
        let is_large = |bytes: u64| bytes > BACKLOG_BYTES && !names::has_settings(path);
        match entry.file_bytes() {
            Some(bytes) if is_side_file && (is_open || has_changed || is_large(bytes)) => {
                signs.is_growing = true;
                let entry = only_size(bytes.checked_next_power_of_two().unwrap_or(bytes));
                return Written { entry, signs, at: 0, born: 0, writes: None, origin: None };
            }
            Some(_) if is_open => {
                signs.is_open = true;
                return Written { entry: only_size(0), signs, at: 0, born, writes, origin };
            }
            Some(_) if !is_side_file && !is_restored => signs = disk.inspect(path),
            _ => {}
        }
        if signs.content == Content::Whole && !is_inherited {
            let first_ns =
                self.first_whole_ns.entry(names::shape(path)).or_insert(entry.changed_ns);
            signs.is_repeated = *first_ns != entry.changed_ns;
        }
        signs.is_inherited = is_inherited;
        signs.is_partial = origin.as_ref().is_some_and(|it| self.partial.contains(&it.path));
        Written { entry: entry.clone(), signs, at: 0, born, writes, origin }
    }

    fn list(&mut self, path: &str, mut written: Written) {
        let listed = self.listing.written.get(path);
        written.at = listed.map_or(0, |listed| listed.at);
        if listed != Some(&written) {
            written.at = self.stamp();
            self.listing.written.insert(path.to_owned(), written);
        }
    }

    fn stamp(&mut self) -> Stamp {
        self.listing.clock = self.history.tick();
        self.listing.clock
    }

    /// Deletes what is left here of a checkpoint that another member has deleted. What this member
    /// has found after `reported` stays.
    pub(super) fn delete_remnant(
        &mut self,
        disk: &mut dyn Disk,
        top: &str,
        reported: Stamp,
        now_ms: u64,
    ) {
        let is_known = |path: &String| {
            self.listing.written.get(path).is_none_or(|it| it.at <= reported && !it.signs.is_open)
        };
        let all = Vec::from_iter(paths::tree(&self.present, top));
        if all.is_empty() || !all.iter().all(|(path, _)| is_known(path)) {
            return;
        }
        // The content of a folder comes first.
        let removed = all.into_iter().rev().filter(|(path, entry)| disk.remove(path, entry));
        let removed = BTreeSet::from_iter(removed.map(|(path, _)| path.clone()));
        removed.iter().for_each(|path| drop(self.present.remove(path)));
        self.expect_changes();
        // These deletions aren't the program's, so they must not reach other members.
        let mut events = disk.events();
        events.retain(|it| !matches!(it, Event::Removed { path, .. } if removed.contains(path)));
        self.follow(events, now_ms);
    }
}

fn is_other_past(listed: &Written, past: &Past) -> bool {
    let has_other_count = listed.writes.is_some_and(|writes| writes != past.writes);
    has_other_count || listed.born != past.born || listed.origin != past.origin
}

/// Sorts the entries of one disk.
fn oldest_first<'a>(
    entries: impl IntoIterator<Item = (&'a String, &'a Entry)>,
) -> Vec<(&'a String, &'a Entry)> {
    let mut sorted = Vec::from_iter(entries);
    sorted.sort_by_key(|(_, entry)| entry.changed_ns);
    sorted
}

fn only_size(bytes: u64) -> Entry {
    Entry { kind: Kind::File { bytes }, mode: 0, modified_ns: 0, changed_ns: 0 }
}

/// Some file systems keep only whole seconds.
fn is_restored(entry: &Entry, stored: &Entry) -> bool {
    let whole_seconds_ns = stored.modified_ns - stored.modified_ns.rem_euclid(1_000_000_000);
    let has_time = [stored.modified_ns, whole_seconds_ns].contains(&entry.modified_ns);
    entry.kind == stored.kind && has_time
}
