//! Chooses the files of a snapshot that one member gets.
//!
//! Any rank may read any file of the newest checkpoint. Of an older one, a member has only its own
//! files in a run without a restart. So it needs no others after a restart, either.

use std::collections::BTreeSet;

use raftgrid_trees::{Kind, Stored, Tree, paths};

use super::choice::Candidate;
use super::listing::{Listings, Stamp};
use super::merge::{is_of_others, merge};
use super::names;
use super::partition::{Save, partition};
use super::rules::Rules;

/// A snapshot as one member gets it.
#[derive(Clone, Debug, Default)]
pub struct Share {
    /// It has no variants.
    pub tree: Tree,
    /// The folders in which it lacks files of other members.
    pub(super) partial: BTreeSet<String>,
    /// Of the whole snapshot.
    pub(super) newest_stamp: Stamp,
}

impl Share {
    /// Returns a share with all paths.
    pub fn whole(given: &Tree, rank: u32) -> Self {
        let newest_stamp = given.newest_stamp();
        let mut tree = given.of_member(rank);
        for (stored, own) in given.entries.values().zip(tree.entries.values_mut()) {
            // Ranks that write at the same moment get equal entries, so only a hash can tell.
            if stored.all().filter(|it| it.entry == own.entry).count() > 1 {
                own.entry.changed_ns = 0;
            }
        }
        Self { tree, partial: BTreeSet::new(), newest_stamp }
    }
}

/// How a gang divides a snapshot.
pub struct Shares<'a> {
    given: &'a Tree,
    /// The files that only their writers get.
    private: BTreeSet<String>,
}

impl<'a> Shares<'a> {
    /// `has_failed` says that the program has failed without progress. It may have missed a file,
    /// so all members get everything.
    pub fn new(given: &'a Tree, rules: &Rules, has_failed: bool) -> Self {
        let can_divide = rules.is_private && rules.members > 1 && has_same_writers(given, rules);
        let private = if can_divide && !has_failed { older_files(given, rules) } else { [].into() };
        Self { given, private }
    }

    pub fn of_member(&self, rank: u32) -> Share {
        let mut share = Share::whole(self.given, rank);
        for path in self.private.iter().filter(|it| is_of_others(&self.given.entries[*it], rank)) {
            share.tree.entries.remove(path);
            share.partial.extend(paths::ancestors(path).map(str::to_owned));
        }
        share
    }

    /// Returns the part that all members want.
    pub fn common(&self) -> Tree {
        let mut common = self.given.clone();
        common.entries.retain(|path, it| !self.private.contains(path) && it.variants.is_empty());
        common
    }
}

/// Whether the snapshot knows its writers, and each member has the ranks that it had then.
fn has_same_writers(given: &Tree, rules: &Rules) -> bool {
    let versions = given.entries.values().flat_map(Stored::all);
    let last = versions.map(|stored| stored.writer).max().unwrap_or_default();
    given.ranks == rules.writers()
        && !given.storage.is_empty()
        && [0, rules.members - 1].contains(&last)
}

/// Returns the files of the earlier steps in the newest checkpoint's series. Those that the program
/// names as the best one, or in a link, don't count.
fn older_files(given: &Tree, rules: &Rules) -> BTreeSet<String> {
    let Some(newest) = given.newest.as_deref() else { return BTreeSet::new() };
    let series = names::series(newest);
    let targets = given.entries.values().filter_map(|stored| match &stored.entry.kind {
        Kind::Link { target } => Some(target.split('/')),
        Kind::File { .. } | Kind::Folder => None,
    });
    let named =
        BTreeSet::from_iter(targets.flatten().chain(given.best.as_deref().map(paths::name)));
    let is_older = |save: &Save<'_>, Candidate { path, series: own, .. }: &Candidate| {
        let is_step = save.top().is_some_and(names::names_step) || !names::steps(path).is_empty();
        let is_named = match save.top() {
            Some(top) => named.contains(paths::name(top)),
            None => save.data.iter().any(|(path, _)| named.contains(paths::name(path))),
        };
        *own == series && path != newest && is_step && !is_named
    };
    let versions = merge(given, given, &Listings::new()).versions;
    let saves = partition(&versions, rules);
    let all = saves.iter().zip(Candidate::of_all(&saves, rules));
    let older = all.filter(|(save, it)| it.as_ref().is_some_and(|it| is_older(save, it)));
    // A file without a stamp came with the code, so every member had it.
    let files = older.flat_map(|(save, _)| &save.versions).filter(|(_, it)| it.stored.born > 0);
    let files = files.filter(|(_, version)| version.entry().file_bytes().is_some());
    files.map(|(path, _)| (*path).to_owned()).collect()
}
