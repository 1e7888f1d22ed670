//! Divides the merged folder into saves. Each save is judged alone.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{self, Format};
use super::listing::Kind;
use super::merge::Version;
use super::paths;
use super::rules::Rules;

/// Files that belong to one step of the training.
#[derive(Debug)]
pub(super) struct Save<'a> {
    /// Its folder or file. `None` for the loose files, which belong to no other save.
    pub(super) top: Option<&'a str>,
    pub(super) format: Format,
    pub(super) versions: BTreeMap<&'a str, &'a Version>,
}

impl<'a> Save<'a> {
    /// Returns its files, without logs and the like. A marker counts under any name.
    pub(super) fn data(&self, rules: &Rules) -> Vec<(&'a str, &'a Version)> {
        let is_data = |(path, version): &(&str, &Version)| {
            let is_file = version.entry.file_bytes().is_some();
            is_file && (!paths::is_side_file(path) || rules.is_marker(path))
        };
        self.versions.iter().map(|(path, version)| (*path, *version)).filter(is_data).collect()
    }

    /// Returns its file with this name.
    pub(super) fn file(&self, name: &str) -> Option<&'a Version> {
        self.versions.get(paths::join(self.top.unwrap_or_default(), name).as_str()).copied()
    }
}

/// Returns the saves. The last one has the loose files.
pub(super) fn partition<'a>(
    versions: &'a BTreeMap<String, Version>,
    rules: &Rules,
) -> Vec<Save<'a>> {
    let tops = find_tops(versions, rules);
    let empty = |top, format| Save { top, format, versions: BTreeMap::new() };
    let mut saves: BTreeMap<&str, Save<'a>> = BTreeMap::new();
    let mut loose = empty(None, Format::Unknown);
    for (path, version) in versions {
        let upwards = std::iter::once(path.as_str()).chain(paths::ancestors(path));
        let save = match upwards.filter_map(|it| tops.get_key_value(it)).last() {
            Some((top, format)) => saves.entry(top).or_insert_with(|| empty(Some(top), *format)),
            None => &mut loose,
        };
        save.versions.insert(path, version);
    }
    saves.into_values().chain([loose]).collect()
}

/// Returns the paths at which a save may begin. If one is inside another, the outer one counts.
fn find_tops<'a>(
    versions: &'a BTreeMap<String, Version>,
    rules: &Rules,
) -> BTreeMap<&'a str, Format> {
    let formats = formats_of_series(versions);
    let mut tops = BTreeMap::new();
    for (path, version) in versions {
        let is_chosen = rules.matches_pattern(path);
        let format = match version.entry.kind {
            Kind::Folder => {
                let known = formats.get(&paths::series(path)).copied();
                known.or(is_chosen.then_some(Format::Unknown))
            }
            Kind::File { .. } => {
                let stands_alone = is_chosen || path.is_empty() || path.ends_with(".ckpt");
                stands_alone.then_some(Format::File)
            }
            Kind::Link { .. } => None,
        };
        tops.extend(format.map(|format| (path.as_str(), format)));
    }
    // `run-7` with `step-5` in it is no checkpoint. `step-5` with `model` and `optimizer` is one.
    let is_whole_checkpoint = |top: &&&str| paths::is_numbered(top) || top.ends_with(".ckpt");
    let inner = tops.keys().filter(|top| is_whole_checkpoint(top) || rules.matches_pattern(top));
    let containers: BTreeSet<&str> = inner.flat_map(|top| paths::ancestors(top)).collect();
    for (path, version) in versions {
        let is_numbered_folder = version.entry.kind == Kind::Folder && paths::is_numbered(path);
        if is_numbered_folder && !containers.contains(path.as_str()) {
            tops.entry(path).or_insert(Format::Unknown);
        }
    }
    tops
}

/// A young checkpoint shows no sign of its format yet. So it takes that of its siblings.
fn formats_of_series(versions: &BTreeMap<String, Version>) -> BTreeMap<String, Format> {
    let mut formats = BTreeMap::new();
    for (folder, format) in versions.keys().filter_map(|path| format::sign(path)) {
        let known = formats.entry(paths::series(folder)).or_insert(format);
        *known = format.min(*known);
    }
    formats
}
