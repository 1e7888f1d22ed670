//! Chooses the checkpoint from which the program resumes.
//!
//! A training state comes before bare weights. Among equals, the program's order decides: the step
//! in the name, or else the order in which the weights were written. No file's time counts.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Tree, paths};

use super::format::Format;
use super::listing::{Listings, Stamp};
use super::merge::merge;
use super::names;
use super::partition::{File, Save, partition};
use super::rules::Rules;
use super::version::Version;
use crate::limits::POINTER_BYTES_MAX;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// `None` if the folder has no checkpoint.
    pub newest: Option<String>,
    /// Another kind of checkpoint that the program may need instead. No name says which one.
    pub rival: Option<String>,
    pub(super) class: Option<Class>,
}

/// How well a program can resume from something. The first field counts most.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class {
    has_weights: bool,
    is_no_byproduct: bool,
    has_state: bool,
    is_tree: bool,
    /// It isn't a marker or a counter.
    is_large: bool,
}

impl Class {
    pub(super) fn is_byproduct(self) -> bool {
        self.has_weights && !self.is_no_byproduct
    }
}

/// A path that `{checkpoint}` may mean.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) path: String,
    pub(super) class: Class,
    pub(super) series: String,
    steps: Vec<u64>,
    born: Stamp,
}

impl Candidate {
    /// Returns the candidate of each save, or `None` if it has no data.
    pub(super) fn of_all(saves: &[Save<'_>], rules: &Rules) -> Vec<Option<Self>> {
        let mut all = Vec::from_iter(saves.iter().map(|save| Self::of(save, rules)));
        let highest = newest_of_each_series(all.iter().flatten());
        let mut births = BTreeMap::<&str, Vec<Stamp>>::new();
        all.iter().flatten().for_each(|it| births.entry(&it.series).or_default().push(it.born));
        // A second stage of a training may count its steps from zero again.
        let has_restarted = |highest: &&Self| {
            let series = births[highest.series.as_str()].iter();
            highest.born > 0 && series.filter(|born| **born > highest.born).count() > 1
        };
        let restarted = highest.into_iter().filter(has_restarted).map(|it| it.series.clone());
        let restarted = BTreeSet::from_iter(restarted);
        all.iter_mut()
            .flatten()
            .filter(|it| restarted.contains(&it.series))
            .for_each(|it| it.steps.clear());
        all
    }

    fn of(save: &Save<'_>, rules: &Rules) -> Option<Self> {
        let Some(top) = save.top() else {
            return save.data.iter().map(|file| Self::of_loose_file(*file)).max_by(Self::compare);
        };
        let has_weights = save.weights().next().is_some();
        let is_known = save.format != Format::Unknown;
        let is_state = |path: &str| names::names_state(path) || paths::name(path).contains("optim");
        let is_bare = has_weights && save.weights().all(|(path, _)| names::has_bare_weights(path));
        let has_state = is_known
            || save.data.iter().any(|(path, _)| is_state(path))
            || (!is_bare && (is_state(top) || names::names_step(top)));
        // The job's pattern overrules what the names say.
        let is_chosen = rules.matches_pattern(top);
        let class = Class {
            has_weights: is_chosen || has_weights || is_known,
            is_no_byproduct: is_chosen || !names::is_byproduct(top),
            has_state: is_chosen || has_state,
            is_tree: true,
            is_large: true,
        };
        // A file that an evaluation adds doesn't make a checkpoint newer.
        let files = save.data.iter().filter(|(path, _)| !has_weights || names::has_weights(path));
        let born = files.map(|(_, version)| (version.writer(), born(version))).min()?.1;
        Some(Self::new(top, class, born))
    }

    fn of_loose_file((path, version): File<'_>) -> Self {
        let class = Class {
            has_weights: names::has_weights(path),
            is_no_byproduct: !names::is_byproduct(path),
            has_state: names::names_state(path),
            is_tree: false,
            is_large: version.entry().file_bytes() > Some(POINTER_BYTES_MAX),
        };
        Self::new(path, class, born(version))
    }

    fn new(path: &str, class: Class, born: Stamp) -> Self {
        let steps = if mutant::on("folder_newest_by_time") { vec![] } else { names::steps(path) };
        Self { path: path.to_owned(), class, series: names::series(path), steps, born }
    }

    /// It is a total order only within one series, or among the newest of each series.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let by_steps = match self.series == other.series {
            true => self.steps.cmp(&other.steps),
            false => Ordering::Equal,
        };
        let by_name = || {
            (names::counters(&self.path), &self.path)
                .cmp(&(names::counters(&other.path), &other.path))
        };
        // Files without a stamp came with the code, or are from before the stamps.
        let kind = |it: &Self| (it.class, it.born > 0);
        kind(self)
            .cmp(&kind(other))
            .then(by_steps)
            .then(self.born.cmp(&other.born))
            .then_with(by_name)
    }

    /// Whether the job's pattern lets the program resume from it.
    pub(super) fn is_allowed(&self, rules: &Rules) -> bool {
        !rules.has_pattern() || rules.matches_pattern(&self.path)
    }
}

fn born(version: &Version) -> Stamp {
    match mutant::on("folder_newest_by_time") {
        true => version.entry().modified_ns.unsigned_abs(),
        false => version.stored.born,
    }
}

/// Returns the newest candidate of each series, the best one last.
pub(super) fn newest_of_each_series<'a>(
    candidates: impl IntoIterator<Item = &'a Candidate>,
) -> Vec<&'a Candidate> {
    let mut newest = BTreeMap::<&str, &Candidate>::new();
    for candidate in candidates {
        let known = newest.entry(&candidate.series).or_insert(candidate);
        *known = std::cmp::max_by(*known, candidate, |a, b| a.compare(b));
    }
    let mut sorted = Vec::from_iter(newest.into_values());
    sorted.sort_by(|a, b| a.compare(b));
    sorted
}

/// Chooses among the checkpoints of a snapshot.
pub fn choose(tree: &Tree, rules: &Rules) -> Choice {
    let merged = merge(tree, tree, &Listings::new());
    let saves = partition(&merged.versions, rules);
    let mut candidates = Vec::from_iter(Candidate::of_all(&saves, rules).into_iter().flatten());
    candidates.retain(|candidate| candidate.is_allowed(rules));
    let mut ranking = newest_of_each_series(&candidates);
    let Some(best) = ranking.pop() else { return Choice::default() };
    // A snapshot of format 2 has no stamps, but its writer has known the order.
    let named = candidates.iter().find(|it| Some(&it.path) == tree.newest.as_ref());
    let best = named.filter(|it| best.born == 0 && it.class == best.class).unwrap_or(best);
    let is_unclear = best.class.has_weights && !best.class.has_state;
    let rival =
        ranking.pop().filter(|it| is_unclear && it.class == best.class && it.path != best.path);
    Choice {
        newest: Some(best.path.clone()),
        rival: rival.map(|it| it.path.clone()),
        class: Some(best.class),
    }
}
