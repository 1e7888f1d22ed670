//! Divides the merged folder into saves. Each save is judged alone.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Kind, paths};

use super::format::{self, Format};
use super::names;
use super::rules::Rules;
use super::version::{Version, Versions};

/// A version with its path.
pub(super) type File<'a> = (&'a str, &'a Version);

/// Where the files of a save are. Those outside of any `Tree` are loose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    /// A folder, or a file that needs no others.
    Tree(String),
    /// The loose files in this folder that have these steps in their names.
    Step(String, Vec<u64>),
    /// The loose files with a best model.
    Best,
    /// All other loose files.
    Rest,
}

/// Files that belong to one step of the training.
#[derive(Debug)]
pub(super) struct Save<'a> {
    pub(super) place: Place,
    pub(super) format: Format,
    /// Its files, folders and links, ordered by their paths.
    pub(super) versions: Vec<File<'a>>,
    /// Its files, without logs and the like. What the job names counts in any case.
    pub(super) data: Vec<File<'a>>,
}

impl<'a> Save<'a> {
    pub(super) fn top(&self) -> Option<&str> {
        match &self.place {
            Place::Tree(top) => Some(top),
            Place::Step(..) | Place::Best | Place::Rest => None,
        }
    }

    /// Returns its file with this name.
    pub(super) fn file(&self, name: &str) -> Option<&'a Version> {
        let path = paths::join(self.top().unwrap_or_default(), name);
        self.data.iter().find(|(own, _)| *own == path).map(|(_, version)| *version)
    }

    pub(super) fn weights(&self) -> impl Iterator<Item = File<'a>> {
        self.data.iter().copied().filter(|(path, _)| names::has_weights(path))
    }
}

pub(super) fn is_data((path, version): File<'_>, rules: &Rules) -> bool {
    let is_named = rules.is_marker(path) || rules.matches_pattern(path);
    version.entry().file_bytes().is_some() && (is_named || !names::is_side_file(path))
}

/// Returns the saves, ordered by their places.
pub(super) fn partition<'a>(versions: &'a Versions, rules: &Rules) -> Vec<Save<'a>> {
    let tops = find_tops(versions, rules);
    let mut saves = BTreeMap::new();
    for (path, all) in versions {
        let top = paths::upwards(path).filter_map(|it| tops.get_key_value(it)).last();
        let is_data = is_data((path, &all[0]), rules);
        let (place, format) = match top {
            Some((top, format)) => (Place::Tree((*top).to_owned()), *format),
            None if is_data => (place_of_loose_file(path), Format::Unknown),
            None => (Place::Rest, Format::Unknown),
        };
        let empty = || Save { place: place.clone(), format, versions: vec![], data: vec![] };
        let save = saves.entry(place.clone()).or_insert_with(empty);
        let files = all.iter().map(|version| (path.as_str(), version));
        save.data.extend(files.clone().filter(|_| is_data));
        save.versions.extend(files);
    }
    saves.into_values().collect()
}

fn place_of_loose_file(path: &str) -> Place {
    let steps = names::steps(path);
    if names::has_word(path, &["best"]) {
        Place::Best
    } else if steps.is_empty() {
        Place::Rest
    } else {
        Place::Step(paths::parent(path).unwrap_or_default().to_owned(), steps)
    }
}

/// Returns the paths at which a save may begin. If one is inside another, the outer one counts.
fn find_tops<'a>(versions: &'a Versions, rules: &Rules) -> BTreeMap<&'a str, Format> {
    let formats = formats_of_series(versions);
    let mut tops = BTreeMap::new();
    for (path, all) in versions {
        let is_chosen = rules.matches_pattern(path);
        let format = match all[0].entry().kind {
            Kind::Folder => {
                let known = formats.get(&names::series(path)).copied();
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
    let is_numbered_folder = |(path, all): &(&String, &Vec<Version>)| {
        all[0].entry().kind == Kind::Folder && names::is_numbered(path)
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
            names::names_step(top) || top.ends_with(".ckpt") || rules.matches_pattern(top);
        containers
            .extend(paths::ancestors(top).filter(|above| is_whole || !names::names_step(above)));
    }
    for step in numbered.iter().filter(|folder| names::names_step(folder)) {
        containers.extend(paths::ancestors(step).filter(|above| !names::names_step(above)));
    }
    containers
}

/// Other programs have files such as `model.ckpt` and `optimizer.ckpt`, which need each other.
fn is_of_lightning(path: &str) -> bool {
    let name = paths::name(path);
    let is_special = name.starts_with("last") || name.starts_with("best");
    name.ends_with(".ckpt") && (is_special || names::is_numbered(path))
}

/// A young checkpoint shows no sign of its format yet. So it takes that of its siblings.
fn formats_of_series(versions: &Versions) -> BTreeMap<String, Format> {
    let mut formats = BTreeMap::new();
    for (folder, format) in versions.keys().filter_map(|path| format::sign(path)) {
        let known = formats.entry(names::series(folder)).or_insert(format);
        *known = format.min(*known);
    }
    formats
}
