//! The model: one disk that all ranks share. It checks the invariants.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Tree, paths};

use crate::disk::{SimDisk, Tag};
use crate::script::{BEST, LOG, Script, Shards};
use crate::store::Store;

/// The name of the folder in which people keep their files.
pub(crate) const OF_PEOPLE: &str = "notes";

/// A broken invariant of docs/internals/checkpoint-model.md.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("1, each checkpoint is one completed save: {0}")]
    NoSave(String),
    #[error("2, no worker touches the files of a program or a person: {0}")]
    Touched(String),
    #[error("3, a restart gets the newest stored save: {0}")]
    NotNewest(String),
    #[error("4, a save is stored in time, or the job says why not: {0}")]
    Late(String),
    #[error("5, files stay within a multiple of the folder: {0}")]
    TooLarge(String),
}

pub(crate) type Checked = Result<(), Violation>;

/// The names in a checkpoint, with their contents.
pub(crate) type Save = BTreeSet<(String, Tag)>;

#[derive(Default)]
pub(crate) struct Model {
    /// A file that each rank writes under one name has `@RANK` behind it.
    pub(crate) disk: SimDisk,
    completed: BTreeSet<Save>,
    /// How many ranks have done their part of each step.
    done: BTreeMap<u64, u32>,
    /// The steps that this attempt has completed, with the times.
    pub(crate) completed_ms: BTreeMap<u64, u64>,
    /// The step of the newest stored checkpoint.
    pub(crate) stored_step: u64,
    /// The attempt that has saved it.
    stored_attempt: u32,
    pub(crate) largest_bytes: u64,
}

/// Returns the path in the model for the file of a rank.
pub(crate) fn path_in_model(script: &Script, path: &str, rank: u32) -> String {
    let is_own = script.shards == Shards::UnderOneName && paths::name(path) == "state.pt";
    if is_own { format!("{path}@{rank}") } else { path.to_owned() }
}

pub(crate) fn top_of(path: &str) -> &str {
    path.split('/').next().unwrap_or_default()
}

/// Groups files by their checkpoints.
fn saves<'a>(files: impl Iterator<Item = (&'a str, Tag)>) -> BTreeMap<String, Save> {
    let mut saves = BTreeMap::<String, Save>::new();
    for (path, tag) in files.filter(|(path, _)| ![LOG, OF_PEOPLE].contains(&top_of(path))) {
        let name = paths::inside(path, top_of(path)).unwrap_or_default();
        let name = name.split('@').next().unwrap_or_default();
        saves.entry(top_of(path).to_owned()).or_default().insert((name.to_owned(), tag));
    }
    saves
}

pub(crate) fn saves_on(disk: &SimDisk, top: &str) -> BTreeMap<String, Save> {
    saves(disk.files(top).map(|(path, node)| (path.as_str(), node.tag)))
}

fn saves_in(tree: &Tree, store: &Store) -> BTreeMap<String, Save> {
    let all = tree.entries.iter().flat_map(|(path, it)| it.all().map(move |it| (path, it)));
    let files = all.filter(|(_, stored)| stored.entry.file_bytes().is_some());
    saves(files.map(|(path, stored)| (path.as_str(), store.tag(stored).unwrap_or_default())))
}

fn step_of(save: &Save) -> u64 {
    save.first().map_or(0, |(_, tag)| tag.step)
}

impl Model {
    /// Begins an attempt with the files of these disks.
    pub(crate) fn restart(&mut self, script: &Script, disks: &[SimDisk]) {
        self.disk = SimDisk::default();
        for (path, node) in disks.iter().flat_map(|disk| disk.files("")) {
            let bytes = node.entry.file_bytes().unwrap_or_default();
            self.disk.write(&path_in_model(script, path, node.tag.rank), bytes, node.tag, None);
        }
        self.done.clear();
        self.completed_ms.clear();
    }

    pub(crate) fn note_done(&mut self, script: &Script, top: &str, step: u64, now_ms: u64) {
        let done = self.done.entry(step).or_default();
        *done += 1;
        if *done == script.ranks() {
            self.completed_ms.insert(step, now_ms);
        }
        self.note_save(top, script);
    }

    /// Notes the content of a checkpoint, if it has all its files from one step.
    pub(crate) fn note_save(&mut self, top: &str, script: &Script) {
        let complete = saves_on(&self.disk, top).into_values().filter(|save| {
            let steps = BTreeSet::from_iter(save.iter().map(|(_, it)| (it.attempt, it.step)));
            let is_whole = save.iter().all(|(_, tag)| tag.is_whole);
            is_whole && steps.len() == 1 && save.len() == script.files_in_save()
        });
        self.completed.extend(complete);
    }

    fn check_completed(&self, top: &str, save: &Save) -> Checked {
        match self.completed.contains(save) {
            true => Ok(()),
            false => Err(Violation::NoSave(format!("{top} has {save:?}"))),
        }
    }

    pub(crate) fn check_snapshot(&mut self, tree: &Tree, store: &Store) -> Checked {
        let saves = saves_in(tree, store);
        saves.iter().try_for_each(|(top, save)| self.check_completed(top, save))?;
        let order = |save: &Save| save.first().map(|(_, tag)| (tag.attempt, tag.step));
        let named = tree.newest.as_ref().and_then(|newest| saves.get(top_of(newest)));
        let (attempt, named) = named.and_then(order).unwrap_or_default();
        let states = saves.iter().filter(|(top, _)| *top != BEST);
        let newest = states.filter_map(|(_, save)| order(save)).max().unwrap_or_default().1;
        // An attempt may have begun again beside the later steps of an earlier one.
        let goes_back = named < self.stored_step && attempt <= self.stored_attempt;
        if named < newest || goes_back {
            let why = format!(
                "{:?} has step {named}, after {newest} and {}",
                tree.newest, self.stored_step
            );
            return Err(Violation::NotNewest(why));
        }
        self.stored_step = named;
        self.stored_attempt = attempt;
        Ok(())
    }

    /// The last snapshot has all checkpoints of the shared disk, and no others.
    /// With `may_lack_older`, it needs only the newest one.
    pub(crate) fn check_result(&self, tree: &Tree, store: &Store, may_lack_older: bool) -> Checked {
        let stored = saves_in(tree, store);
        let mut shared = saves_on(&self.disk, "");
        let last = shared.values().map(step_of).max();
        let is_needed = |top: &str, save: &Save| top == BEST || Some(step_of(save)) == last;
        shared.retain(|top, save| {
            !may_lack_older || stored.contains_key(top) || is_needed(top, save)
        });
        let named = tree.newest.as_ref().and_then(|newest| stored.get(top_of(newest)));
        if named.map(step_of) != last {
            return Err(Violation::NotNewest(format!("the result names {:?}", tree.newest)));
        }
        match stored == shared {
            true => Ok(()),
            false => Err(Violation::NoSave(format!("the result is {stored:?}, not {shared:?}"))),
        }
    }

    /// `save` is what the ranks have found at the path that they got. Returns its step.
    pub(crate) fn check_resume(&self, top: &str, save: &Save) -> Result<u64, Violation> {
        if !save.is_empty() {
            self.check_completed(top, save)?;
        }
        match step_of(save) {
            step if step >= self.stored_step => Ok(step),
            step => {
                Err(Violation::NotNewest(format!("it got step {step} of {}", self.stored_step)))
            }
        }
    }

    /// A worker may delete only what the shared disk no longer has at that path.
    pub(crate) fn check_deletion(&self, script: &Script, path: &str, tag: Tag) -> Checked {
        match self.disk.nodes.get(&path_in_model(script, path, tag.rank)) {
            Some(node) if node.tag == tag => Err(Violation::Touched(format!("{path} is deleted"))),
            _ => Ok(()),
        }
    }
}
