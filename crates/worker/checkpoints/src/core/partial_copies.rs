//! Finds folders into which the program may still be copying another save.
//!
//! A copy takes the files in any order, so its marker proves nothing.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::paths;

use super::names;
use super::partition::{File, Place, Save};

/// What a copy keeps of a file, and the disk that has it.
type Likeness<'a> = (u32, &'a str, Option<u64>, i64);

/// The saves with several files, by the names of those.
type ByName<'a> = BTreeMap<&'a str, Vec<&'a Save<'a>>>;

/// Returns the places of the saves that have some files of a save from another series, but not all.
pub(super) fn find(saves: &[Save<'_>]) -> BTreeSet<Place> {
    let mut copies = BTreeMap::<Likeness<'_>, Vec<&Save<'_>>>::new();
    for save in saves {
        for file in save.data.iter().filter(|(_, version)| version.is_new()) {
            copies.entry(likeness(*file)).or_default().push(save);
        }
    }
    let mut found = BTreeSet::new();
    for source in saves {
        let twins = source.data.iter().filter_map(|file| copies.get(&likeness(*file))).flatten();
        let twins = BTreeMap::from_iter(twins.map(|save| (&save.place, *save)));
        let partial = twins.into_values().filter(|copy| lacks_a_file_of(source, copy));
        found.extend(partial.map(|copy| copy.place.clone()));
    }
    let mut by_name = ByName::new();
    for save in saves.iter().filter(|save| save.data.len() > 1) {
        save.data.iter().for_each(|(it, _)| by_name.entry(paths::name(it)).or_default().push(save));
    }
    let markers = saves.iter().filter(|it| has_only_marker(it, &by_name));
    found.extend(markers.map(|it| it.place.clone()));
    found
}

/// A marker that is copied first hasn't got its old time yet, so only its name shows the source.
fn has_only_marker(copy: &Save<'_>, by_name: &ByName<'_>) -> bool {
    let [(own, version)] = copy.data[..] else { return false };
    let mut sources = by_name.get(paths::name(own)).into_iter().flatten();
    version.is_new()
        && !names::has_weights(own)
        && sources.any(|source| lacks_a_file_of(source, copy))
}

fn likeness((path, version): File<'_>) -> Likeness<'_> {
    let entry = version.entry();
    (version.writer(), paths::name(path), entry.file_bytes(), entry.modified_ns)
}

fn lacks_a_file_of(source: &Save<'_>, copy: &Save<'_>) -> bool {
    let [from, to] = [source, copy].map(|save| save.top().map(names::series));
    if source.place == copy.place || (from.is_some() && from == to) {
        return false;
    }
    let own = BTreeSet::from_iter(copy.data.iter().map(|(path, _)| paths::name(path)));
    source.data.iter().any(|(path, _)| !own.contains(paths::name(path)))
}
