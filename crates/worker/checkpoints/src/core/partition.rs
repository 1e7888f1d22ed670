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
    /// Returns its files, without logs and the like. What the job names counts in any case.
    pub(super) fn data(&self, rules: &Rules) -> Vec<(&'a str, &'a Version)> {
        let is_data = |(path, version): &(&str, &Version)| {
            let is_file = version.entry.file_bytes().is_some();
            let is_named = rules.is_marker(path) || rules.matches_pattern(path);
            is_file && (is_named || !paths::is_side_file(path))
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
                let stands_alone = is_chosen || path.is_empty() || is_of_lightning(path);
                stands_alone.then_some(Format::File)
            }
            Kind::Link { .. } => None,
        };
        tops.extend(format.map(|format| (path.as_str(), format)));
    }
    let is_numbered_folder = |(path, version): &(&String, &Version)| {
        version.entry.kind == Kind::Folder && paths::is_numbered(path)
    };
    let numbered: Vec<&str> =
        versions.iter().filter(is_numbered_folder).map(|(path, _)| path.as_str()).collect();
    let containers = containers(&tops, &numbered, rules);
    for folder in numbered.into_iter().filter(|folder| !containers.contains(folder)) {
        tops.entry(folder).or_insert(Format::Unknown);
    }
    tops
}

/// Returns the folders that have checkpoints in them, but aren't one: `run-7` with `step-5` or with
/// `last`, but not `step-5` with `model` and `optimizer`.
fn containers<'a>(
    tops: &BTreeMap<&'a str, Format>,
    numbered: &[&'a str],
    rules: &Rules,
) -> BTreeSet<&'a str> {
    let mut containers = BTreeSet::new();
    for top in tops.keys().copied() {
        let is_whole =
            paths::names_step(top) || top.ends_with(".ckpt") || rules.matches_pattern(top);
        containers
            .extend(paths::ancestors(top).filter(|above| is_whole || !paths::names_step(above)));
    }
    for step in numbered.iter().filter(|folder| paths::names_step(folder)) {
        containers.extend(paths::ancestors(step).filter(|above| !paths::names_step(above)));
    }
    containers
}

/// Other programs have files such as `model.ckpt` and `optimizer.ckpt`, which need each other.
fn is_of_lightning(path: &str) -> bool {
    let name = paths::name(path);
    let is_special = name.starts_with("last") || name.starts_with("best");
    name.ends_with(".ckpt") && (is_special || paths::is_numbered(path))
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
