//! Plans how a folder gets the files of a snapshot. The files that are right already stay.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use raftgrid_base::mutant;
use raftgrid_trees::{Entry, Kind, Stored, Tree, paths};

use super::choice::{Choice, choose};
use super::disk::Disk;
use super::draft::Basis;
use super::listing::{Entries, Listings};
use super::names;
use super::record::{Author, Record};
use super::rules::Rules;
use super::share::Share;
use super::tracker::Tracker;

/// Says whether the file at a path has the content of a stored one.
pub type HasContent<'a> = &'a dyn Fn(&str, &Stored) -> bool;

/// In the order in which to carry them out.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Steps {
    /// These files are in the way, but may be a person's. They move out of the folder.
    pub set_aside: Vec<String>,
    /// The content of a folder comes before it.
    pub delete: Vec<(String, Entry)>,
    /// A folder comes before its content.
    pub create: Vec<(String, Stored)>,
    /// These paths get the permissions and times of the snapshot.
    pub stamp: Vec<(String, Entry)>,
}

/// Where the checkpoint folder of a member is.
#[derive(Clone, Copy)]
pub enum Storage<'a> {
    /// In the working folder. It becomes equal to the snapshot.
    Private,
    /// At an absolute path, on a disk that no other machine has. People may use it too, so only
    /// the job's own checkpoints are deleted.
    Local(&'a Record),
    /// At an absolute path that several machines share, with the name of that storage. Files are
    /// only put back there.
    Shared(&'a Record, &'a str),
}

/// Plans the restore of `wanted` into a folder with the content `present`.
pub fn plan(
    present: &Entries,
    wanted: &Tree,
    storage: Storage<'_>,
    has_content: HasContent<'_>,
) -> Steps {
    let leftovers = Leftovers::new(wanted);
    let mut steps = Steps::default();
    let mut kept = BTreeSet::new();
    let mut emptied = BTreeSet::new();
    for (path, entry) in present.iter().rev() {
        let stored = wanted.entries.get(path);
        let is_right = stored.is_some_and(|stored| is_right(path, entry, stored, has_content));
        let is_emptied = emptied.contains(path.as_str());
        let fate = match storage {
            _ if is_right => Fate::Keep,
            _ if mutant::on("folder_restore_deletes_all") => Fate::Delete,
            Storage::Private => Fate::Delete,
            _ if entry.kind == Kind::Folder && is_emptied => Fate::Delete,
            Storage::Local(record) | Storage::Shared(record, _) if stored.is_some() => {
                fate(path, entry, record.author(path, entry))
            }
            Storage::Local(record) => leftovers.fate(path, entry, record.author(path, entry)),
            Storage::Shared(..) => Fate::Keep,
        };
        match fate {
            _ if fate == Fate::Keep || kept.contains(path.as_str()) => {
                kept.extend(paths::upwards(path));
                let is_original = stored.is_some_and(|stored| stored.entry == *entry);
                let stale = stored.filter(|_| is_right && !is_original);
                steps.stamp.extend(stale.map(|stored| (path.clone(), stored.entry.clone())));
                continue;
            }
            Fate::SetAside => steps.set_aside.push(path.clone()),
            Fate::Delete | Fate::Keep => steps.delete.push((path.clone(), entry.clone())),
        }
        emptied.extend(paths::parent(path));
    }
    let is_free = |path: &str| {
        let is_folder = |above: &str| present.get(above).is_none_or(|it| it.kind == Kind::Folder);
        !kept.contains(path) && paths::ancestors(path).all(|it| !kept.contains(it) || is_folder(it))
    };
    for (path, stored) in wanted.entries.iter().filter(|(path, _)| is_free(path)) {
        steps.create.push((path.clone(), stored.clone()));
        steps.stamp.push((path.clone(), stored.entry.clone()));
    }
    // A change in a folder sets its time again.
    let created = steps.create.iter().filter_map(|(path, _)| paths::parent(path));
    for folder in BTreeSet::from_iter(created.chain(emptied)) {
        let stored = wanted.entries.get(folder).filter(|it| it.entry.kind == Kind::Folder);
        let is_untouched = |it: &&Stored| present.get(folder) == Some(&it.entry);
        steps.stamp.extend(stored.filter(is_untouched).map(|it| (folder.into(), it.entry.clone())));
    }
    steps.stamp.sort_by(|(a, _), (b, _)| b.cmp(a));
    steps
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Keep,
    Delete,
    SetAside,
}

/// Decides on a path that is in the way. A folder goes only with its last file.
fn fate(path: &str, entry: &Entry, author: Author) -> Fate {
    let is_of_checkpoint = names::has_weights(path) || names::is_in_step(path);
    match author {
        _ if entry.kind == Kind::Folder => Fate::Delete,
        Author::Person => Fate::Keep,
        Author::Job if is_of_checkpoint => Fate::Delete,
        // A log has only grown, and a person may have edited notes while the job ran.
        _ if names::is_side_file(path) && !is_of_checkpoint => Fate::Keep,
        Author::Job | Author::Unknown => Fate::SetAside,
    }
}

fn is_right(path: &str, entry: &Entry, stored: &Stored, has_content: HasContent<'_>) -> bool {
    match entry.kind {
        _ if entry.kind != stored.entry.kind => false,
        Kind::File { .. } => *entry == stored.entry || has_content(path, stored),
        Kind::Folder | Kind::Link { .. } => true,
    }
}

/// Recognizes the saves that a snapshot lacks. The program could take them for its checkpoints.
struct Leftovers<'a> {
    wanted: &'a Tree,
    /// The numbered series of the snapshot's checkpoints.
    series: BTreeSet<String>,
    /// The families of the names of its files.
    names: BTreeSet<String>,
}

impl<'a> Leftovers<'a> {
    fn new(wanted: &'a Tree) -> Self {
        let weights = wanted.entries.keys().filter(|path| names::has_weights(path));
        let tops = weights.chain(&wanted.newest).flat_map(|path| paths::upwards(path));
        let series = tops.filter(|top| names::is_numbered(top)).map(names::series).collect();
        let names = wanted.entries.keys().map(|path| names::family(paths::name(path))).collect();
        Self { wanted, series, names }
    }

    fn fate(&self, path: &str, entry: &Entry, author: Author) -> Fate {
        let Some(newest) = self.wanted.newest.as_deref() else {
            // Without a checkpoint to compare it with, it may be a person's.
            let may_be_save =
                names::has_weights(path) || names::is_in_step(path) || names::names_step(path);
            return match fate(path, entry, author) {
                _ if !may_be_save => Fate::Keep,
                Fate::Delete if entry.kind != Kind::Folder => Fate::SetAside,
                other => other,
            };
        };
        let is_sibling = |top: &str| {
            !self.wanted.entries.contains_key(top) && self.series.contains(&names::series(top))
        };
        let is_staged =
            names::is_temporary(path) && self.names.contains(&names::family(paths::name(path)));
        let is_save = is_staged
            || paths::upwards(path)
                .any(|top| is_sibling(top) || (top == newest && !top.is_empty()));
        if is_save { fate(path, entry, author) } else { Fate::Keep }
    }
}

impl Storage<'_> {
    /// Returns what a member's folder must have. `given` is its view of the snapshot.
    pub fn wanted(self, disk: &mut dyn Disk, given: &Tree, rules: &Rules) -> io::Result<Tree> {
        match self {
            // A snapshot from elsewhere may be newer than all that is here.
            Self::Shared(_, name) if [name, ""].contains(&given.storage.as_str()) => {
                of_shared_storage(disk, given, rules)
            }
            Self::Local(record) if rules.members == 1 => {
                Ok(without_deleted(given, record, &disk.scan()?, rules))
            }
            Self::Private | Self::Local(_) | Self::Shared(..) => Ok(given.clone()),
        }
    }
}

/// Returns what a person has left of a snapshot. A checkpoint goes whole. If none is left, the
/// program would begin from zero, so all return.
fn without_deleted(given: &Tree, record: &Record, present: &Entries, rules: &Rules) -> Tree {
    let mut rest = given.clone();
    let is_gone = |top: &str| {
        let mut files =
            paths::tree(&given.entries, top).filter(|(_, it)| it.entry.kind != Kind::Folder);
        !present.contains_key(top) && files.any(|(path, _)| record.misses(path, present))
    };
    let is_whole = |top: &str| paths::parent(top).is_none_or(|above| !names::names_step(above));
    for top in given.entries.keys().filter(|top| is_whole(top) && is_gone(top)) {
        paths::take_tree(&mut rest.entries, top);
    }
    with_choice(rest, given, rules)
}

/// Returns what the folder on shared storage must have. It decides what exists. Its complete
/// checkpoints stay, and an incomplete one gets its stored files back.
fn of_shared_storage(disk: &mut dyn Disk, given: &Tree, rules: &Rules) -> io::Result<Tree> {
    let mut tracker = Tracker::start(disk, &Share::whole(given, 0), None, rules)?;
    let listings: Listings = BTreeMap::from([(0, tracker.first_look(disk)?.clone())]);
    let found = Basis { given, stored: given, rules, is_final: false }.all_complete(&listings);
    let is_rotated = was_rotated_away(given, &found, tracker.present());
    Ok(if is_rotated { given.clone() } else { with_choice(found, given, rules) })
}

/// Whether the program has deleted the newest stored checkpoint for a later one, and none of those
/// is known to be complete. An older one that it has left must not take its place.
fn was_rotated_away(given: &Tree, found: &Tree, present: &Entries) -> bool {
    let Some(newest) = given.newest.as_deref() else { return false };
    let is_later = |path: &String| {
        names::series(path) == names::series(newest) && names::steps(path) > names::steps(newest)
    };
    !present.contains_key(newest)
        && present.keys().any(is_later)
        && !found.entries.keys().any(is_later)
}

/// Returns `found` if a program can resume from it as well as from `given`.
fn with_choice(mut found: Tree, given: &Tree, rules: &Rules) -> Tree {
    let Choice { newest, class, .. } = choose(&found, rules);
    found.newest = newest;
    if class >= choose(given, rules).class { found } else { given.clone() }
}
