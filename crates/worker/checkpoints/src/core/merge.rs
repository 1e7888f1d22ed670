//! Merges the listings of all members into the folder that they would have on one shared disk.
//!
//! If several members write one path, each keeps its own version.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Entry, Kind, Stored, Tree, paths};

use super::deletions::Deletions;
use super::listing::{Listings, Written};
use super::moves::{self, Fate, Move};
use super::names;
use super::version::{Source, Version, Versions};

/// The ranks of a gang save together, so they are less than this many saves apart.
const SAVES_APART: u32 = 2;

#[derive(Debug, Default)]
pub(super) struct Merged {
    pub(super) versions: Versions,
    /// As in `Plan`.
    pub(super) remnants: BTreeMap<u32, BTreeSet<String>>,
    /// The shapes of the folders that the program fills, and then renames.
    staging: BTreeSet<String>,
}

/// `given` is the snapshot at the start of the attempt, and `stored` the newest one.
pub(super) fn merge(given: &Tree, stored: &Tree, listings: &Listings) -> Merged {
    let deletions = Deletions::new(given, listings);
    let moves = moves::find(listings);
    let mut merged = Merged::default();
    for (rank, listing) in listings {
        let mut needed = BTreeSet::new();
        for (path, written) in listing.written.iter().filter(|(_, it)| !is_restored(it)) {
            let fate = merged.follow_moves(&moves, *rank, path, written);
            needed.extend(fate.is_some().then_some(path.as_str()));
            if fate != Some(Left::Nothing) && !deletions.has_taken(*rank, path, written) {
                merged.add(path, Version::on_disk(path, written, *rank));
            }
        }
        let remnants = deletions.remnants(*rank, |path| needed.contains(path));
        if !remnants.is_empty() && !mutant::on("folder_remnants_stay") {
            merged.remnants.insert(*rank, remnants);
        }
    }
    merged.add_stored_parts(&moves, stored);
    for (path, written) in listings.values().flat_map(|listing| &listing.written) {
        let origin = written.origin.as_ref().filter(|origin| origin.is_restored);
        if let Some(restored) = origin.and_then(|origin| given.entries.get(&origin.path)) {
            merged.add_given(path, restored, listings);
        }
    }
    moves.values().flatten().for_each(|moved| merged.add_withheld(moved, given, listings));
    for (path, untouched) in given.entries.iter().filter(|(it, _)| !deletions.has_taken_given(it)) {
        merged.add_given(path, untouched, listings);
    }
    let renamed = moves.iter().filter(|(from, _)| names::may_be_staging(from));
    merged.staging = renamed.map(|(from, _)| names::series(from)).collect();
    merged.settle(stored);
    merged
}

/// Whether it is a file of which this member has written no version.
pub(super) fn is_of_others(stored: &Stored, rank: u32) -> bool {
    stored.entry.file_bytes().is_some() && stored.all().all(|it| it.writer != rank)
}

fn is_restored(written: &Written) -> bool {
    written.origin.as_ref().is_some_and(|origin| origin.is_restored)
}

/// What a move leaves at the old path of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Left {
    Original,
    Nothing,
}

impl Merged {
    /// Leaves out the files that the program hasn't given their final names yet.
    pub(super) fn remove_staged(&mut self, stored: &Tree) {
        let settled = stored.entries.keys().filter(|path| !names::is_temporary(path));
        let known_names = OnceCell::new();
        let is_like_stored = |path: &str| {
            let all =
                || BTreeSet::from_iter(settled.clone().map(|it| names::family(paths::name(it))));
            known_names.get_or_init(all).contains(&names::family(paths::name(path)))
        };
        let is_staging = |path: &str| {
            path.ends_with(".tmp")
                || (names::may_be_staging(path) && self.staging.contains(&names::series(path)))
        };
        self.versions.retain(|path, _| {
            !(paths::upwards(path).any(is_staging)
                || (names::is_temporary(path) && is_like_stored(path)))
        });
    }

    /// Adds a file to the folders that other members have made from its own. Returns `None` if it
    /// is in none of them.
    fn follow_moves(
        &mut self,
        moves: &BTreeMap<&str, Vec<Move<'_>>>,
        rank: u32,
        path: &str,
        written: &Written,
    ) -> Option<Left> {
        let signs = &written.signs;
        if written.entry.kind == Kind::Folder || signs.is_inherited || signs.is_growing {
            return None;
        }
        let mut left = None;
        let above = paths::ancestors(path).filter_map(|folder| moves.get(folder)).flatten();
        for moved in above.filter(|moved| moved.rank != rank) {
            let name = paths::inside(path, &moved.origin.path)?;
            let mut version = Version::on_disk(path, written, rank);
            version.origin = Some(moved.origin.clone());
            match moved.fate(name, written) {
                Some(Fate::Along) if moved.origin.is_copy => left = left.max(Some(Left::Original)),
                Some(Fate::Along) => left = Some(Left::Nothing),
                Some(Fate::Overwritten) if !names::is_side_file(path) => {
                    version.source = Source::Lost;
                }
                Some(Fate::Overwritten) | None => continue,
            }
            self.add(&paths::join(moved.to, name), version);
        }
        left
    }

    /// A member may have overwritten or deleted its part of a moved folder that is stored already.
    fn add_stored_parts(&mut self, moves: &BTreeMap<&str, Vec<Move<'_>>>, stored: &Tree) {
        if moves.is_empty() {
            return;
        }
        let mut by_birth = BTreeMap::<_, Vec<&str>>::new();
        for (path, all) in &stored.entries {
            all.all().for_each(|it| by_birth.entry((it.writer, it.born)).or_default().push(path));
        }
        for moved in moves.values().flatten() {
            for (name, part) in moved.stored_files(&by_birth, stored) {
                let path = paths::join(moved.to, name);
                let mut version = Version::in_snapshot(part);
                version.origin = Some(moved.origin.clone());
                version.writes = None;
                self.add(&path, version);
            }
        }
    }

    /// A restored folder moves with all its files, also those that the mover didn't get.
    fn add_withheld(&mut self, moved: &Move<'_>, given: &Tree, listings: &Listings) {
        if !moved.is_partial {
            return;
        }
        for (path, stored) in paths::below(&given.entries, &moved.origin.path) {
            if let Some(name) = paths::inside(path, &moved.origin.path)
                && is_of_others(stored, moved.rank)
            {
                self.add_given(&paths::join(moved.to, name), stored, listings);
            }
        }
    }

    /// A member has one version of a path. One that is really there comes first.
    fn add(&mut self, path: &str, version: Version) {
        let order = |it: &Version| match &it.source {
            Source::Lost => 0,
            Source::Snapshot => 1,
            Source::Disk(own) => 2 + u8::from(own == path && !it.signs.is_inherited),
        };
        let all = self.versions.entry(path.to_owned()).or_default();
        match all.iter_mut().find(|known| known.writer() == version.writer()) {
            Some(known) if order(known) < order(&version) => *known = version,
            Some(_) => {}
            None => all.push(version),
        }
    }

    /// Adds a path of the restored snapshot, unless the program has replaced it. If each member had
    /// its own version, it replaces only that.
    fn add_given(&mut self, path: &str, given: &Stored, listings: &Listings) {
        if self.versions.contains_key(path) && given.variants.is_empty() {
            return;
        }
        let is_first = !self.versions.contains_key(path);
        for own in given.all().filter(|it| is_first || listings.contains_key(&it.writer)) {
            self.add(path, Version::in_snapshot(own));
        }
    }

    fn settle(&mut self, stored: &Tree) {
        let above = self.versions.keys().flat_map(|path| paths::ancestors(path));
        for folder in BTreeSet::from_iter(above.map(str::to_owned)) {
            let all = self.versions.entry(folder).or_default();
            all.retain(|version| version.entry().kind == Kind::Folder);
            if all.is_empty() {
                all.push(Version::in_snapshot(&plain_folder()));
            }
        }
        for (path, all) in &mut self.versions {
            keep_current(path, all);
            let known = stored.entries.get(path);
            for version in all {
                let is_same =
                    |old: &&Stored| old.writer == version.writer() && old.entry == *version.entry();
                let found = known.and_then(|known| known.all().find(is_same));
                if let Some(found) = found.filter(|_| version.source != Source::Snapshot) {
                    version.stored.pieces.clone_from(&found.pieces);
                }
                version.is_unstored = found.is_none();
                version.is_known = known.is_some();
            }
        }
    }
}

pub(super) fn plain_folder() -> Stored {
    Stored::new(Entry::plain_folder(), 0, 0)
}

/// Drops the versions of members that no longer write this path, as a shared disk would.
fn keep_current(path: &str, all: &mut Vec<Version>) {
    all.sort_by_key(Version::writer);
    if all.len() < 2 {
        return;
    }
    if all.iter().any(Version::is_written) {
        all.retain(|version| !version.signs.is_inherited);
    }
    let most = all.iter().filter_map(|version| version.writes).max().unwrap_or_default();
    if !names::is_side_file(path) {
        all.retain(|version| version.writes.is_none_or(|writes| most - writes < SAVES_APART));
    }
    let has_variants = all.iter().all(|version| version.entry().file_bytes().is_some());
    if !has_variants || mutant::on("folder_lowest_rank_wins") {
        // A link or a folder that the program has made comes before a restored one.
        let first = all.iter().position(Version::is_written).unwrap_or_default();
        *all = vec![all.swap_remove(first)];
    }
}
