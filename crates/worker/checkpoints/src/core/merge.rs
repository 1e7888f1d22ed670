//! Merges the listings of all members into the folder that they would have on shared storage.
//!
//! A deletion is a kind of write. If several members write one path, the lowest rank wins.

use std::collections::BTreeMap;

use super::listing::{Entry, Kind, Listing, Signs, Written};
use super::manifest::Manifest;
use super::paths;

/// The winning version of a path.
#[derive(Clone, Debug)]
pub(super) struct Version {
    pub(super) entry: Entry,
    pub(super) signs: Signs,
    /// The member that has it. `None` if it is from the snapshot that all were given.
    pub(super) holder: Option<u32>,
    /// A program has written it, and the newest snapshot doesn't have it.
    pub(super) is_new: bool,
    /// The newest snapshot has some version of this path.
    pub(super) is_known: bool,
}

#[derive(Debug, Default)]
pub(super) struct Merged {
    pub(super) versions: BTreeMap<String, Version>,
    /// Paths that one member has deleted and none has written again, with the time of the deletion.
    pub(super) deleted: BTreeMap<String, i64>,
    /// A file that several members have written.
    pub(super) conflict: Option<String>,
}

/// `given` is the snapshot at the start of the attempt, and `stored` the newest one. `listings` are
/// in the order of the ranks.
pub(super) fn merge(given: &Manifest, stored: &Manifest, listings: &[Listing]) -> Merged {
    let mut merged = Merged::default();
    for (rank, listing) in (0..).zip(listings) {
        for (path, written) in &listing.written {
            if !is_remnant(path, written, rank, listings) {
                merged.add(path, written, rank, stored);
            }
        }
    }
    for (path, untouched) in &given.entries {
        if deletions(path, listings).next().is_none() {
            merged.versions.entry(path.clone()).or_insert_with(|| Version {
                entry: untouched.entry.clone(),
                signs: Signs::default(),
                holder: None,
                is_new: false,
                is_known: true,
            });
        }
    }
    for (path, at_ns) in listings.iter().flat_map(|listing| &listing.deleted) {
        if paths::tree(&merged.versions, path).next().is_none() {
            merged.deleted.entry(path.clone()).or_insert(*at_ns);
        }
    }
    merged
}

impl Merged {
    fn add(&mut self, path: &str, written: &Written, rank: u32, stored: &Manifest) {
        if let Some(first) = self.versions.get(path) {
            let replaces_inherited = first.signs.is_inherited && !written.signs.is_inherited;
            if !replaces_inherited {
                let is_data = written.entry.kind != Kind::Folder && !paths::is_side_file(path);
                if is_data && !written.signs.is_inherited {
                    self.conflict.get_or_insert_with(|| path.to_owned());
                }
                return;
            }
        }
        let is_stored = stored.entries.get(path).is_some_and(|old| old.entry == written.entry);
        let version = Version {
            entry: written.entry.clone(),
            signs: written.signs.clone(),
            holder: Some(rank),
            is_new: !is_stored && !written.signs.is_inherited,
            is_known: stored.entries.contains_key(path),
        };
        self.versions.insert(path.to_owned(), version);
    }
}

/// Returns the rank and time of each deletion of the path or of a folder above it.
fn deletions<'a>(path: &'a str, listings: &'a [Listing]) -> impl Iterator<Item = (u32, i64)> + 'a {
    (0..).zip(listings).filter_map(move |(rank, listing)| {
        let mut upwards = std::iter::once(path).chain(paths::ancestors(path));
        upwards.find_map(|it| listing.deleted.get(it)).map(|at_ns| (rank, *at_ns))
    })
}

/// Whether this is what a member still has of a checkpoint that another one has deleted.
fn is_remnant(path: &str, written: &Written, holder: u32, listings: &[Listing]) -> bool {
    deletions(path, listings).any(|(rank, at_ns)| {
        written.signs.is_inherited || (rank < holder && written.entry.modified_ns <= at_ns)
    })
}
