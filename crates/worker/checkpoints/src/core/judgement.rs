//! Gives all saves of the merged folder their verdicts.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Tree, paths};

use super::choice::{Candidate, Class, newest_of_each_series};
use super::incomplete::{Incomplete, Verdict};
use super::latest::Latest;
use super::listing::Listings;
use super::partition::{File, Place, Save, partition};
use super::rules::Rules;
use super::teams::Teams;
use super::verdict::Judge;
use super::version::{Version, Versions};
use super::{names, partial_copies};

pub(super) struct Judged<'a> {
    pub(super) save: Save<'a>,
    /// `None` if it has no data.
    pub(super) candidate: Option<Candidate>,
    pub(super) verdict: Verdict,
}

impl Judged<'_> {
    pub(super) fn class(&self) -> Option<Class> {
        self.candidate.as_ref().map(|candidate| candidate.class)
    }

    pub(super) fn is_unstored(&self) -> bool {
        self.save.data.iter().any(|(_, version)| version.is_unstored)
    }

    pub(super) fn is_new(&self) -> bool {
        self.save.data.iter().any(|(_, version)| version.is_new())
    }

    /// Whether this attempt is writing it, as far as the verdict knows.
    pub(super) fn is_pending(&self) -> bool {
        self.verdict.is_err() && self.is_new()
    }

    /// A file with the program's settings beside an old model is no progress.
    pub(super) fn is_progress(&self) -> bool {
        let is_saved = |(_, version): File<'_>| version.is_new() && version.is_written();
        let mut weights = self.save.weights().peekable();
        if weights.peek().is_some() { weights.any(is_saved) } else { self.is_new() }
    }

    pub(super) fn replaces_weights(&self) -> bool {
        self.save.weights().any(|(_, version)| version.is_new() && version.is_known)
    }
}

pub(super) struct Judgement<'a> {
    pub(super) saves: Vec<Judged<'a>>,
    /// That of the saves from which the program can resume. `None` if there is none.
    pub(super) class: Option<Class>,
    rules: &'a Rules,
    /// The files of the complete checkpoints that aren't stored yet.
    completed: Latest<'a>,
}

impl<'a> Judgement<'a> {
    /// If `is_final`, all programs have succeeded, so every save has ended.
    pub(super) fn new(
        versions: &'a Versions,
        given: &Tree,
        listings: &Listings,
        rules: &'a Rules,
        is_final: bool,
    ) -> Self {
        let saves = partition(versions, rules);
        let teams = Teams::new(given, listings);
        let saves_single_files = saves_single_files(&saves, listings);
        let candidates = Candidate::of_all(&saves, rules);
        let partial_copies = partial_copies::find(&saves);
        let judge = |(save, candidate): (Save<'a>, Option<Candidate>)| {
            let judge = Judge { save: &save, rules, teams: &teams, saves_single_files };
            let verdict = match save.data.iter().any(|(_, version)| version.is_unstored) {
                false => Ok(()),
                true if rules.is_private && !save.data.iter().any(|(_, it)| it.is_new()) => Ok(()),
                true if is_final => final_verdict(judge.check_members(), candidate.as_ref()),
                true if partial_copies.contains(&save.place) => {
                    judge.verdict().and_then(|()| judge.check_quiet())
                }
                true => judge.verdict(),
            };
            Judged { save, candidate, verdict }
        };
        let saves = Vec::from_iter(saves.into_iter().zip(candidates).map(judge));
        let candidates = saves.iter().filter_map(|it| it.candidate.as_ref());
        let class = candidates.filter(|it| it.is_allowed(rules)).map(|it| it.class).max();
        let mut judgement = Self { saves, class, rules, completed: Latest::default() };
        judgement.complete_earlier_saves();
        judgement
    }

    pub(super) fn is_checkpoint(&self, judged: &Judged<'_>) -> bool {
        let is_best = |it: &Candidate| Some(it.class) == self.class && it.is_allowed(self.rules);
        judged.candidate.as_ref().is_some_and(is_best)
    }

    pub(super) fn checkpoints(&self) -> impl Iterator<Item = &Judged<'a>> {
        self.saves.iter().filter(|judged| self.is_checkpoint(judged))
    }

    /// Returns the newest of these saves.
    pub(super) fn newest<'b>(
        saves: impl Iterator<Item = &'b Judged<'a>>,
    ) -> Option<&'b Judged<'a>> {
        let saves = Vec::from_iter(saves);
        let ranking = newest_of_each_series(saves.iter().filter_map(|it| it.candidate.as_ref()));
        let path = &ranking.last()?.path;
        saves.iter().copied().find(|it| it.candidate.as_ref().is_some_and(|it| it.path == *path))
    }

    /// Whether a file's writer has completed a checkpoint since.
    pub(super) fn is_before_checkpoint(&self, version: &Version) -> bool {
        self.completed.has_file_after(version)
    }

    /// Saves don't overlap. So a save needs no quiet time once its writers have gone on: to a later
    /// step of its series, or to a checkpoint.
    fn complete_earlier_saves(&mut self) {
        self.complete_before_later_steps();
        let mut completed = Latest::default();
        let complete = self.checkpoints().filter(|it| it.verdict.is_ok() && it.is_new());
        complete.for_each(|judged| completed.add(&judged.save.data));
        self.completed = completed;
        for index in 0..self.saves.len() {
            if self.is_before_some_checkpoint(&self.saves[index]) {
                self.saves[index].verdict = Ok(());
            }
        }
    }

    fn complete_before_later_steps(&mut self) {
        let mut all_series = BTreeMap::<String, BTreeMap<_, Vec<&mut Judged<'a>>>>::new();
        for judged in &mut self.saves {
            let Some(own) = &judged.candidate else { continue };
            let series = all_series.entry(own.series.clone()).or_default();
            series.entry(names::steps(&own.path)).or_default().push(judged);
        }
        for series in all_series.into_values() {
            let mut later = Latest::default();
            for mut of_step in series.into_values().rev() {
                for judged in &mut of_step {
                    if matches!(judged.verdict, Err(Incomplete::NotQuiet(_)))
                        && judged.is_new()
                        && restless(judged).all(|version| later.has_file_after(version))
                    {
                        judged.verdict = Ok(());
                    }
                }
                of_step.iter().for_each(|judged| later.add(&judged.save.data));
            }
        }
    }

    fn is_before_some_checkpoint(&self, judged: &Judged<'_>) -> bool {
        let has_no_proof =
            matches!(judged.verdict, Err(Incomplete::NotQuiet(_) | Incomplete::LacksMarker(_)));
        let mut new = judged.save.data.iter().filter(|(_, version)| version.is_new());
        has_no_proof
            && judged.is_new()
            && !self.is_checkpoint(judged)
            && new.all(|(_, version)| version.is_quiet() || self.is_before_checkpoint(version))
    }
}

fn restless<'a>(judged: &'a Judged<'_>) -> impl Iterator<Item = &'a Version> {
    let all = judged.save.data.iter().map(|(_, version)| *version);
    all.filter(|version| version.is_new() && !version.is_quiet())
}

/// What the program has left is its result, unless a part of it is on no disk. A best model that
/// lacks a member is the copy of a checkpoint that is gone.
fn final_verdict(members: Verdict, candidate: Option<&Candidate>) -> Verdict {
    let is_byproduct = candidate.is_some_and(|it| it.class.is_byproduct());
    match members {
        Err(Incomplete::Elsewhere(..)) => members,
        Err(Incomplete::LacksMember(..)) if is_byproduct => members,
        _ => Ok(()),
    }
}

/// A program that saves twice without touching another loose file needs no other. It may overwrite
/// its file, or number it. A best model is no part of a save.
fn saves_single_files(saves: &[Save<'_>], listings: &Listings) -> bool {
    let loose = saves.iter().filter(|save| matches!(save.place, Place::Step(..) | Place::Rest));
    let written = loose.flat_map(|save| &save.data).filter(|(_, version)| version.is_written());
    let shapes = written.clone().map(|(path, version)| (version.writer(), names::shape(path)));
    let [(writer, shape)] = &Vec::from_iter(BTreeSet::from_iter(shapes))[..] else { return false };
    // The program may just have deleted the other files.
    let is_beside = |other: &String| {
        let is_other = other != shape && !names::has_word(other, &["best"]);
        is_other && names::has_weights(other) && paths::parent(other) == paths::parent(shape)
    };
    let has_second_save =
        written.clone().count() > 1 || written.clone().any(|(_, it)| it.signs.is_repeated);
    let has_other_writer =
        listings.iter().any(|(rank, it)| rank != writer && it.shapes.contains_key(shape));
    has_second_save
        && !has_other_writer
        && !listings.values().flat_map(|it| it.shapes.keys()).any(is_beside)
}
