//! Files that enter a snapshot together, or not at all.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Entry, Kind, Stored, paths};

use super::merge::plain_folder;
use super::messages::{Uploaded, Wanted};
use super::names;
use super::partition::{File, Place, Save};
use super::version::{Source, Version};

/// The path, the writer and the entry of each file with data.
pub(super) type Fingerprint = Vec<(String, u32, Entry)>;

/// Finds what a member has uploaded from a path.
pub(super) type Uploads<'a> = &'a dyn Fn(u32, &str) -> Option<&'a Uploaded>;

#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) files: Vec<(String, Version)>,
    /// The save that must stay as it is until its files are copied.
    pub(super) save: Option<(Place, Fingerprint)>,
    /// The paths of that save in the snapshot before.
    replaces: Vec<String>,
    /// Without it, there is no snapshot.
    pub(super) is_required: bool,
}

pub(super) fn fingerprint(save: &Save<'_>) -> Fingerprint {
    let describe = |(path, it): &File<'_>| ((*path).to_owned(), it.writer(), it.entry().clone());
    save.data.iter().map(describe).collect()
}

impl Part {
    /// Has all of a save that doesn't grow. Of the remaining loose files, it has only the data.
    pub(super) fn of_save(save: &Save<'_>, mut replaces: Vec<String>, is_required: bool) -> Self {
        let all = if save.place == Place::Rest { &save.data } else { &save.versions };
        let settled = all.iter().filter(|(_, version)| !version.signs.is_growing);
        let files = settled.map(|(path, it)| ((*path).to_owned(), (*it).clone())).collect();
        let logs =
            BTreeSet::from_iter(all.iter().filter(|(_, it)| it.signs.is_growing).map(|it| it.0));
        replaces.retain(|path| !logs.contains(path.as_str()));
        Self { files, save: Some((save.place.clone(), fingerprint(save))), replaces, is_required }
    }

    pub(super) fn of_file((path, version): File<'_>, is_required: bool) -> Self {
        Self {
            files: vec![(path.to_owned(), version.clone())],
            save: None,
            replaces: vec![],
            is_required,
        }
    }

    /// Returns the files that members must upload, with their ranks.
    pub(super) fn wanted(&self) -> impl Iterator<Item = (u32, Wanted)> {
        self.files.iter().filter_map(|(_, version)| {
            let (path, bytes) = missing(version)?;
            let is_required = self.is_required;
            let is_growing = version.signs.is_growing;
            let is_lasting = is_lasting(path, version);
            Some((
                version.writer(),
                Wanted { path: path.to_owned(), bytes, is_required, is_growing, is_lasting },
            ))
        })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.wanted().map(|(_, wanted)| wanted.bytes).fold(0, u64::saturating_add)
    }

    /// Returns its files as they are stored, or `None` if one isn't. A save needs the listed
    /// versions. Any version of a single file is right.
    pub(super) fn uploaded(&self, uploads: Uploads<'_>) -> Option<Vec<(&str, Stored)>> {
        let as_stored = |version: &Version| {
            let Some((path, _)) = missing(version) else { return Some(version.stored.clone()) };
            let Uploaded { entry, pieces } = uploads(version.writer(), path)?.clone();
            let is_right = entry == *version.entry() || (self.save.is_none() && !self.is_required);
            is_right.then_some(Stored { entry, pieces, ..version.stored.clone() })
        };
        self.files.iter().map(|(path, it)| Some((path.as_str(), as_stored(it)?))).collect()
    }

    /// Returns its files as they would be stored, without their pieces.
    pub(super) fn planned(&self) -> Vec<(&str, Stored)> {
        self.files.iter().map(|(path, it)| (path.as_str(), it.stored.clone())).collect()
    }

    /// Puts its `files` into the entries of a snapshot.
    pub(super) fn apply(&self, files: Vec<(&str, Stored)>, entries: &mut BTreeMap<String, Stored>) {
        self.replaces.iter().for_each(|path| drop(entries.remove(path)));
        files.into_iter().for_each(|(path, stored)| insert(entries, path, stored));
    }
}

/// Returns the path on its writer's disk and the size of a file that no snapshot has.
fn missing(version: &Version) -> Option<(&str, u64)> {
    match &version.source {
        Source::Disk(path) if version.is_unstored => Some((path, version.entry().file_bytes()?)),
        Source::Disk(_) | Source::Snapshot | Source::Lost => None,
    }
}

/// Whether the path belongs to one step, and the program has put only one file there.
fn is_lasting(path: &str, version: &Version) -> bool {
    // The count of a renamed file is that of its origin.
    let is_first = version.origin.is_some() || version.writes <= Some(1);
    names::is_in_step(path) && is_first && !version.is_known
}

/// Adds one writer's version of a path.
pub(super) fn insert(entries: &mut BTreeMap<String, Stored>, path: &str, stored: Stored) {
    let is_file = |stored: &Stored| stored.entry.file_bytes().is_some();
    let known = entries.remove(path).filter(|known| is_file(known) && is_file(&stored));
    let others = known.iter().flat_map(Stored::all).filter(|other| other.writer != stored.writer);
    let mut all = Vec::from_iter(others.map(Stored::without_variants));
    all.push(stored);
    all.sort_by_key(|it| it.writer);
    let variants = all.split_off(1);
    entries.extend(all.pop().map(|first| (path.to_owned(), Stored { variants, ..first })));
}

/// Adds the folders that lead to the files, if a deletion or an incomplete save has left any out.
pub(super) fn add_folders(entries: &mut BTreeMap<String, Stored>) {
    let is_folder =
        |path: &&str| entries.get(*path).is_some_and(|it| it.entry.kind == Kind::Folder);
    let above = entries.keys().flat_map(|path| paths::ancestors(path));
    let missing = Vec::from_iter(above.filter(|path| !is_folder(path)).map(str::to_owned));
    entries.extend(missing.into_iter().map(|path| (path, plain_folder())));
}
