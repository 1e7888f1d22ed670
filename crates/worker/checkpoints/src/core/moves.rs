//! What the rename or the copy of a folder on one disk means for the files on the others.
//!
//! All ranks fill `tmp`, and rank 0 renames it to `step-5`. The other members still have their
//! files in `tmp`, and overwrite them with the next save. The counts of writes tell these apart.

use std::collections::BTreeMap;

use raftgrid_trees::{Kind, Stored, Tree, paths};

use super::listing::{Listing, Listings, Origin, Written};
use super::names;

/// What has become of another member's file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is a part of the moved folder.
    Along,
    /// The part of the moved folder was at its path, and is overwritten.
    Overwritten,
}

pub(super) struct Move<'a> {
    /// The disk on which it has happened.
    pub(super) rank: u32,
    pub(super) origin: &'a Origin,
    pub(super) to: &'a str,
    /// The files with data that have moved on that disk, by their paths in the folder.
    files: Vec<(&'a str, &'a Written)>,
    /// How often the first of those files with some steps was written, by their families.
    writes: BTreeMap<String, BTreeMap<Vec<u64>, Option<u32>>>,
    /// Which save of its origin it is, for a file without siblings.
    departure: Option<Option<u32>>,
    /// Its origin is from the snapshot, and that disk lacks the other members' files in it.
    pub(super) is_partial: bool,
}

/// Returns all moves by their origins.
pub(super) fn find(listings: &Listings) -> BTreeMap<&str, Vec<Move<'_>>> {
    let mut moves = BTreeMap::<&str, Vec<Move<'_>>>::new();
    for (rank, listing) in listings {
        let folders = listing.written.iter().filter(|(_, it)| it.entry.kind == Kind::Folder);
        for (to, folder) in folders {
            let Some(origin) = &folder.origin else { continue };
            let found = Move::new(*rank, origin, to, folder, moved_files(listing, to));
            moves.entry(&origin.path).or_default().push(found);
        }
    }
    moves
}

fn moved_files<'a>(listing: &'a Listing, to: &str) -> Vec<(&'a str, &'a Written)> {
    let is_moved_data = |(path, written): &(&String, &Written)| {
        let is_file = written.entry.file_bytes().is_some();
        is_file && written.origin.is_some() && !names::is_side_file(path)
    };
    let files = paths::below(&listing.written, to).filter(is_moved_data);
    files.filter_map(|(path, written)| Some((paths::inside(path, to)?, written))).collect()
}

impl<'a> Move<'a> {
    fn new(
        rank: u32,
        origin: &'a Origin,
        to: &'a str,
        folder: &Written,
        files: Vec<(&'a str, &'a Written)>,
    ) -> Self {
        let written = || files.iter().filter(|(_, it)| it.writes != Some(0));
        let mut writes = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (name, file) in written() {
            let family = writes.entry(names::family(name)).or_default();
            family.entry(names::steps(name)).or_insert(file.writes);
        }
        let least = written().map(|(_, it)| it.writes).min();
        let departure = least.or(files.is_empty().then_some(folder.writes));
        // The program may have deleted the restored folder, and filled another one at its path.
        let is_restored = |it: &Written| it.origin.as_ref().is_some_and(|it| it.is_restored);
        let is_old = files.is_empty() || files.iter().any(|(_, it)| is_restored(it));
        let is_partial = folder.signs.is_partial && is_old;
        Self { rank, origin, to, files, writes, departure, is_partial }
    }

    /// `name` is the file's path in the origin. Returns `None` if the move doesn't concern it.
    pub(super) fn fate(&self, name: &str, written: &Written) -> Option<Fate> {
        let Some((writes, moved)) = written.writes.zip(self.writes_when_moved(name)?) else {
            let is_unique = names::names_step(&self.origin.path);
            return Some(if is_unique { Fate::Along } else { Fate::Overwritten });
        };
        (writes >= moved).then_some(if writes == moved { Fate::Along } else { Fate::Overwritten })
    }

    /// Returns how often the file had been written then, as its siblings show. The outer `None`
    /// means that the folder had no such file from this attempt.
    fn writes_when_moved(&self, name: &str) -> Option<Option<u32>> {
        match self.writes.get(&names::family(name)) {
            Some(siblings) => siblings.get(&names::steps(name)).copied(),
            None => self.departure,
        }
    }

    /// Returns what a snapshot has of the other members' files, by their paths in the folder. It
    /// may have stored the folder under an earlier name.
    pub(super) fn stored_files<'b>(
        &self,
        by_birth: &BTreeMap<(u32, u64), Vec<&'b str>>,
        stored: &'b Tree,
    ) -> Vec<(&'b str, &'b Stored)> {
        let is_written = |(_, it): &&(&str, &Written)| it.writes != Some(0);
        let Some((name, written)) = self.files.iter().find(is_written) else { return Vec::new() };
        let places = by_birth.get(&(self.rank, written.born)).into_iter().flatten();
        let mut folders = places.filter_map(|path| path.strip_suffix(name)?.strip_suffix('/'));
        let Some(folder) = folders.next() else { return Vec::new() };
        let all = paths::below(&stored.entries, folder).flat_map(|(path, stored)| {
            stored.all().filter_map(move |it| Some((paths::inside(path, folder)?, it)))
        });
        all.filter(|(_, it)| it.writer != self.rank && it.entry.file_bytes().is_some()).collect()
    }
}
