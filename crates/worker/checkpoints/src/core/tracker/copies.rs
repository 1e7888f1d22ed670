//! Recognizes a folder that the program has copied with its times, as `shutil.copytree` does.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Entry, paths};

use crate::core::disk::Disk;
use crate::core::history::History;
use crate::core::listing::Entries;
use crate::core::names;

/// What a copy keeps of a file.
type Likeness<'a> = (&'a str, Option<u64>, i64);

/// Notes the copies among the folders with `changed` files.
pub(super) fn find(history: &mut History, disk: &dyn Disk, present: &Entries, changed: &[&str]) {
    let changed = changed.iter().filter_map(|path| present.get_key_value(*path)).filter(is_data);
    let mut by_likeness = BTreeMap::<Likeness<'_>, Vec<&str>>::new();
    changed
        .for_each(|(path, entry)| by_likeness.entry(likeness(path, entry)).or_default().push(path));
    if by_likeness.is_empty() {
        return;
    }
    let mut candidates = BTreeSet::new();
    for (source, entry) in present {
        let copies = by_likeness.get(&likeness(source, entry)).into_iter().flatten();
        let born = |path: &str| history.present.get(path).map(|past| past.born);
        let later = copies.filter(|copy| born(source) < born(copy));
        candidates.extend(later.filter_map(|copy| differing_folders(source, copy)));
    }
    for (from, to) in candidates {
        let twins = twins(disk, present, from, to).unwrap_or_default();
        if !twins.is_empty() {
            history.note_copy(from, to);
        }
        twins.iter().for_each(|(source, copy)| history.note_copy(source, copy));
    }
}

fn is_data((path, entry): &(&String, &Entry)) -> bool {
    entry.file_bytes().is_some() && !names::is_side_file(path)
}

fn likeness<'a>(path: &'a str, entry: &Entry) -> Likeness<'a> {
    (paths::name(path), entry.file_bytes(), entry.modified_ns)
}

/// Returns `last` and `best` for `last/model/a` and `best/model/a`. Two steps of a series are never
/// copies.
fn differing_folders<'a>(source: &'a str, copy: &'a str) -> Option<(&'a str, &'a str)> {
    let mut pairs = paths::upwards(source).zip(paths::upwards(copy));
    let (from, to) = pairs.find(|(from, to)| paths::name(from) != paths::name(to))?;
    let is_nested = paths::inside(from, to).is_some() || paths::inside(to, from).is_some();
    (!is_nested && names::series(from) != names::series(to)).then_some((from, to))
}

/// Returns each file of `from` with its copy, or `None` if one has no copy.
fn twins<'a>(
    disk: &dyn Disk,
    present: &'a Entries,
    from: &str,
    to: &str,
) -> Option<Vec<(&'a String, &'a String)>> {
    let with_copy = |(source, entry): (&'a String, &Entry)| {
        let (copy, found) =
            present.get_key_value(&paths::join(to, paths::inside(source, from)?))?;
        (likeness(source, entry) == likeness(copy, found)).then_some((source, copy))
    };
    let all: Vec<_> =
        paths::below(present, from).filter(is_data).map(with_copy).collect::<Option<_>>()?;
    all.iter().all(|(source, copy)| disk.look_alike(source, copy)).then_some(all)
}
