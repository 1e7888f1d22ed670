//! What a deletion on one disk means for the files on the others.
//!
//! On a shared disk, it takes the files that were written before it. A file is dead only if that
//! order is proven. Without a proof it stays, as the program may have cleared the folder for it.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Kind, Tree, paths};

use super::listing::{Listing, Listings, Seen, Stamp, Written};
use super::names;

pub(super) struct Deletions<'a> {
    given: &'a Tree,
    listings: &'a Listings,
    /// The checkpoint of each series to which a disk has written last, with that stamp.
    latest: BTreeMap<(u32, String), (Stamp, &'a str)>,
}

impl<'a> Deletions<'a> {
    pub(super) fn new(given: &'a Tree, listings: &'a Listings) -> Self {
        let mut latest = BTreeMap::new();
        for (rank, listing) in listings {
            for (path, written) in listing.written.iter().filter(|(_, it)| is_fresh_file(it)) {
                for top in paths::upwards(path).filter(|top| names::is_numbered(top)) {
                    let own = (written.born, top);
                    let known = latest.entry((*rank, names::series(top))).or_insert(own);
                    *known = own.max(*known);
                }
            }
        }
        Self { given, listings, latest }
    }

    /// Returns each deletion of the path or of a folder above it: the disk, the path, and what came
    /// before it.
    fn covering<'b>(&self, path: &'b str) -> impl Iterator<Item = (u32, &'b str, &'a Seen)> {
        let listings = self.listings;
        paths::upwards(path).flat_map(move |top| {
            listings.iter().filter_map(move |(rank, it)| Some((*rank, top, it.deleted.get(top)?)))
        })
    }

    /// Whether a path of the restored snapshot was deleted. It came before all deletions.
    pub(super) fn has_taken_given(&self, path: &str) -> bool {
        self.covering(path).next().is_some()
    }

    /// Whether another member has deleted what this one has written.
    pub(super) fn has_taken(&self, rank: u32, path: &str, written: &Written) -> bool {
        let mut of_others = self.covering(path).filter(|(deleter, _, _)| *deleter != rank);
        of_others.any(|(deleter, top, seen)| {
            let is_before = seen.includes(rank, written.at) && !written.signs.is_growing;
            // A folder returns with its first live file.
            is_before
                || written.entry.kind == Kind::Folder
                || written.signs.is_inherited
                || self.is_left_behind(rank, deleter, top, written)
                || mutant::on("folder_deletion_takes_later_files")
        })
    }

    /// Saves don't overlap. So a checkpoint that is gone from the deleter's disk is dead once its
    /// writer has begun another one. That needs no message, so it holds however fast they follow.
    fn is_left_behind(&self, rank: u32, deleter: u32, top: &str, written: &Written) -> bool {
        let is_reused = written.writes > Some(1) || self.given.entries.contains_key(top);
        let latest = self.latest.get(&(rank, names::series(top)));
        !is_reused
            && !self.listings[&deleter].written.contains_key(top)
            && latest.is_some_and(|(_, other)| *other != top)
    }

    /// Returns the checkpoints that a member may delete. All its files there are dead, and no rank
    /// writes there again, because the program has gone on to a higher number.
    pub(super) fn remnants(&self, rank: u32, is_needed: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let own: &Listing = &self.listings[&rank];
        let others = self.listings.iter().filter(|(other, _)| **other != rank);
        let gone = others.flat_map(|(_, listing)| {
            listing.deleted.keys().filter(|top| !listing.written.contains_key(*top))
        });
        let is_remnant = |top: &&String| {
            let is_here = own.written.contains_key(*top) || self.given.entries.contains_key(*top);
            let is_dead = |(path, written): (&String, &Written)| {
                self.has_taken(rank, path, written) && !is_needed(path)
            };
            is_here && self.is_passed(top) && paths::tree(&own.written, top).all(is_dead)
        };
        gone.filter(is_remnant).cloned().collect()
    }

    fn is_passed(&self, top: &str) -> bool {
        let series = names::series(top);
        let is_file = self.given.entries.get(top).is_some_and(|it| it.entry.kind != Kind::Folder);
        let mut latest =
            self.listings.keys().filter_map(|it| self.latest.get(&(*it, series.clone())));
        // The number in the name of a file may be a rank.
        (!is_file || !names::steps(top).is_empty())
            && latest.any(|(_, other)| names::counters(other) > names::counters(top))
    }
}

fn is_fresh_file(written: &Written) -> bool {
    written.entry.file_bytes().is_some() && !written.signs.is_inherited && !written.signs.is_growing
}
