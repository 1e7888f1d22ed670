//! Plans the next snapshot.
//!
//! It has what is stored and still exists, and the newest complete save of each series. Older saves
//! and large logs are a backlog. They are stored when no newer save waits.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::mutant;
use raftgrid_trees::{Kind, Stored, Tree, paths};

use super::choice::{choose, newest_of_each_series};
use super::format::Format;
use super::hazards::{self, Hazards};
use super::incomplete::Incomplete;
use super::judgement::{Judged, Judgement};
use super::listing::Listings;
use super::merge::{Merged, merge};
use super::messages::Wanted;
use super::names;
use super::part::{self, Part, Uploads};
use super::partition::{File, Place, is_data, partition};
use super::rules::Rules;
use super::version::Version;
use crate::limits::{BACKLOG_BYTES, POINTER_BYTES_MAX};

/// Why a draft is worth storing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Need {
    #[default]
    None,
    Backlog,
    /// It has new files beside the same checkpoint.
    News,
    Checkpoint,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Draft {
    /// What the snapshot has even without any part.
    base: BTreeMap<String, Stored>,
    parts: Vec<Part>,
    pub(super) need: Need,
    /// It overwrites weights that the newest snapshot has.
    pub(super) replaces_weights: bool,
    pub(super) hazards: Hazards,
    /// The name of the checkpoint that the program has last called the best one.
    best: Option<String>,
    /// As in `Plan`.
    pub(super) remnants: BTreeMap<u32, BTreeSet<String>>,
}

/// The snapshots that a draft builds on, and the job's rules.
pub(super) struct Basis<'a> {
    pub(super) given: &'a Tree,
    pub(super) stored: &'a Tree,
    pub(super) rules: &'a Rules,
    /// All programs have succeeded, so everything is stored.
    pub(super) is_final: bool,
}

impl Basis<'_> {
    fn merge(&self, listings: &Listings) -> Merged {
        let mut merged = merge(self.given, self.stored, listings);
        if !self.is_final {
            merged.remove_staged(self.stored);
        }
        merged
    }

    pub(super) fn draft(&self, listings: &Listings) -> Draft {
        let Merged { versions, remnants, .. } = self.merge(listings);
        let judgement = Judgement::new(&versions, self.given, listings, self.rules, self.is_final);
        let mut builder = Builder::new(self, &judgement);
        judgement.saves.iter().for_each(|judged| builder.add(judged));
        let hazards = hazards::find(&judgement, listings, self.is_final);
        Draft { remnants, hazards, ..builder.finish() }
    }

    /// Returns a snapshot with all complete saves, but without the pieces of the unstored ones.
    pub(super) fn all_complete(&self, listings: &Listings) -> Tree {
        let versions = self.merge(listings).versions;
        let judgement = Judgement::new(&versions, self.given, listings, self.rules, self.is_final);
        let mut builder = Builder::new(self, &judgement);
        judgement.saves.iter().for_each(|judged| builder.add(judged));
        let Builder { mut draft, older, .. } = builder;
        draft.parts.extend(older.into_iter().map(|(_, part)| part));
        self.planned(&draft)
    }

    /// Drops the parts that have changed in listings from after the copy. Returns false if the
    /// snapshot needs one of them.
    pub(super) fn confirm(&self, draft: &mut Draft, listings: &Listings) -> bool {
        if mutant::on("folder_order_not_confirmed") {
            return true;
        }
        let versions = self.merge(listings).versions;
        let judgement = Judgement::new(&versions, self.given, listings, self.rules, self.is_final);
        let complete = judgement.saves.iter().filter(|judged| judged.verdict.is_ok());
        let now = BTreeMap::from_iter(complete.map(|judged| (&judged.save.place, &judged.save)));
        let is_unchanged = |part: &Part| {
            part.save.as_ref().is_none_or(|(place, fingerprint)| {
                now.get(place).is_some_and(|save| part::fingerprint(save) == *fingerprint)
            })
        };
        let is_confirmed = draft.parts.iter().all(|part| !part.is_required || is_unchanged(part));
        draft.parts.retain(is_unchanged);
        is_confirmed
    }

    /// Returns the snapshot, or `None` if it lacks a part that it needs.
    pub(super) fn complete(&self, draft: &Draft, uploads: Uploads<'_>) -> Option<Tree> {
        let mut entries = draft.base.clone();
        for part in &draft.parts {
            match part.uploaded(uploads) {
                Some(files) => part.apply(files, &mut entries),
                None if part.is_required => return None,
                None => {}
            }
        }
        Some(self.tree(draft, entries))
    }

    /// Returns the snapshot with all parts of the draft, but without their pieces.
    pub(super) fn planned(&self, draft: &Draft) -> Tree {
        let mut entries = draft.base.clone();
        draft.parts.iter().for_each(|part| part.apply(part.planned(), &mut entries));
        self.tree(draft, entries)
    }

    fn tree(&self, draft: &Draft, mut entries: BTreeMap<String, Stored>) -> Tree {
        part::add_folders(&mut entries);
        let is_named = |path: &&String| Some(paths::name(path)) == draft.best.as_deref();
        let earlier = self.stored.best.as_ref().filter(|best| entries.contains_key(*best));
        let best = entries.keys().find(is_named).or(earlier).cloned();
        let mut tree = Tree {
            root: self.given.root.clone(),
            ranks: self.rules.writers(),
            storage: self.given.storage.clone(),
            newest: self.stored.newest.clone(),
            best,
            entries,
            ..Tree::default()
        };
        tree.newest = choose(&tree, self.rules).newest;
        tree
    }
}

impl Draft {
    /// Returns the files to upload, by rank. A moved file may be in two parts.
    pub(super) fn wanted(&self) -> BTreeMap<u32, Vec<Wanted>> {
        let mut wanted = BTreeMap::<u32, Vec<Wanted>>::new();
        let mut known = BTreeSet::new();
        let (required, others): (Vec<_>, Vec<_>) = self.parts.iter().partition(|it| it.is_required);
        for (rank, file) in required.into_iter().chain(others).flat_map(Part::wanted) {
            if known.insert((rank, file.path.clone())) {
                wanted.entry(rank).or_default().push(file);
            }
        }
        wanted
    }

    /// Whether both upload the same saves.
    pub(super) fn has_same_saves(&self, other: &Self) -> bool {
        let saves =
            |it: &Self| Vec::from_iter(it.parts.iter().filter_map(|part| part.save.clone()));
        saves(self) == saves(other)
    }
}

struct Builder<'a> {
    basis: &'a Basis<'a>,
    judgement: &'a Judgement<'a>,
    /// The saves that don't wait in the backlog, by the paths of their candidates.
    current: BTreeSet<&'a str>,
    /// The names of the checkpoints that others name: as the best one, or in a link.
    named: BTreeSet<&'a str>,
    /// The series that have a save with data.
    series: BTreeSet<&'a str>,
    stored_loose: OnceCell<BTreeMap<Place, Vec<String>>>,
    draft: Draft,
    has_news: bool,
    /// Older saves, with the stamps that order them.
    older: Vec<(u64, Part)>,
    /// With whether each has doubled since it was stored.
    logs: Vec<(bool, Part)>,
}

impl<'a> Builder<'a> {
    fn new(basis: &'a Basis<'a>, judgement: &'a Judgement<'a>) -> Self {
        let complete = || judgement.saves.iter().filter(|judged| judged.verdict.is_ok());
        let newest = newest_of_each_series(complete().filter_map(|it| it.candidate.as_ref()));
        let current = BTreeSet::from_iter(newest.into_iter().map(|it| it.path.as_str()));
        let is_current = |it: &&Judged<'_>| {
            it.candidate.as_ref().is_none_or(|it| current.contains(it.path.as_str()))
                || it.save.place == Place::Rest
        };
        let files = judgement.saves.iter().filter(is_current).flat_map(|it| &it.save.versions);
        let naming = files.clone().map(|(_, it)| *it).filter(|it| it.signs.best.is_some());
        let best = naming.max_by_key(|it| it.stored.born).and_then(|it| it.signs.best.clone());
        let named = files.filter_map(|(_, version)| match &version.entry().kind {
            Kind::Link { target } => Some(paths::name(target.trim_end_matches('/'))),
            Kind::File { .. } | Kind::Folder => version.signs.best.as_deref(),
        });
        let named = named.collect();
        let draft = Draft { best, ..Draft::default() };
        let candidates = judgement.saves.iter().filter_map(|it| it.candidate.as_ref());
        Self {
            basis,
            judgement,
            current,
            named,
            series: candidates.map(|it| it.series.as_str()).collect(),
            stored_loose: OnceCell::new(),
            draft,
            has_news: false,
            older: vec![],
            logs: vec![],
        }
    }

    fn add(&mut self, judged: &Judged<'a>) {
        let save = &judged.save;
        // This call visits all files of the save. In the loop below, it would be quadratic.
        let is_unstored = judged.is_unstored();
        let is_whole = judged.verdict.is_ok() && is_unstored;
        if save.top().is_some() && judged.candidate.is_none() && self.is_young(judged) {
            return;
        }
        let older = if is_unstored { self.keep_older(judged) } else { Vec::new() };
        if is_whole {
            self.add_save(judged, older);
        }
        for file @ (_, version) in save.versions.iter().copied() {
            let is_data = is_data(file, self.basis.rules);
            let is_single = !is_unstored || (save.place == Place::Rest && !is_data);
            let is_log = version.signs.is_growing;
            if is_log && !version.is_unstored {
                self.add_file(file, false);
            } else if is_log && (save.top().is_none() || judged.verdict.is_ok()) {
                self.add_log(file);
            } else if is_single || (save.place == Place::Rest && self.stands_alone(judged, file)) {
                self.add_file(file, is_data);
            }
        }
    }

    /// A checkpoint that has only just begun has no data yet, unlike its siblings.
    fn is_young(&self, judged: &Judged<'_>) -> bool {
        let series = judged.save.top().map(names::series);
        !self.basis.is_final && series.is_some_and(|it| self.series.contains(it.as_str()))
    }

    /// The snapshot keeps the old version of a save until it has the new one. Returns its paths.
    fn keep_older(&mut self, judged: &Judged<'_>) -> Vec<String> {
        let stored = self.basis.stored;
        let older = match judged.save.top() {
            _ if self.basis.is_final => Vec::new(),
            Some(top) => paths::tree(&stored.entries, top).map(|(it, _)| it.clone()).collect(),
            None => {
                let loose = self.stored_loose.get_or_init(|| loose_data(stored, self.basis.rules));
                loose.get(&judged.save.place).cloned().unwrap_or_default()
            }
        };
        self.draft
            .base
            .extend(older.iter().map(|path| (path.clone(), stored.entries[path].clone())));
        older
    }

    fn add_save(&mut self, judged: &Judged<'_>, replaces: Vec<String>) {
        let Some(candidate) = &judged.candidate else { return };
        let is_ours = judged.is_new() || self.basis.rules.is_private || self.basis.is_final;
        if !is_ours && !self.judgement.is_checkpoint(judged) {
            return;
        }
        let is_named =
            judged.save.versions.iter().any(|(it, _)| self.named.contains(paths::name(it)));
        let is_current = match judged.is_new() {
            true => self.current.contains(candidate.path.as_str()),
            false => self.basis.rules.is_private,
        };
        if !(self.basis.is_final || is_current || is_named || mutant::on("folder_all_saves_wanted"))
        {
            let born = judged.save.data.iter().map(|(_, version)| version.stored.born).max();
            self.older
                .push((born.unwrap_or_default(), Part::of_save(&judged.save, replaces, false)));
            return;
        }
        let is_required = self.basis.is_final
            || is_named
            || self.judgement.is_checkpoint(judged)
            || judged.save.weights().next().is_some();
        self.has_news |= judged.is_new();
        self.draft.replaces_weights |= judged.replaces_weights();
        self.draft.parts.push(Part::of_save(&judged.save, replaces, is_required));
    }

    /// Whether a loose file can be stored although the others beside it can't.
    fn stands_alone(&self, rest: &Judged<'_>, (_, version): File<'_>) -> bool {
        let is_small = version.entry().file_bytes() <= Some(POINTER_BYTES_MAX);
        let is_settled =
            is_small || version.is_quiet() || self.judgement.is_before_checkpoint(version);
        let is_settled = is_settled && !version.signs.is_inherited;
        let is_free = !self.judgement.is_checkpoint(rest)
            && !rest.verdict.as_ref().is_err_and(Incomplete::is_evidence);
        let came_with_code = version.signs.is_inherited && self.basis.rules.is_private;
        rest.verdict.is_err()
            && !version.signs.is_open
            && (came_with_code || (is_free && is_settled))
    }

    fn add_file(&mut self, file @ (path, version): File<'_>, is_data: bool) {
        if !version.is_unstored || version.entry().file_bytes().is_none() {
            return part::insert(&mut self.draft.base, path, version.stored.clone());
        }
        self.keep_older_file(file);
        // A pointer such as `latest` must name a checkpoint of the same snapshot.
        let is_pointer = is_data && names::names_state(path) && version.is_new();
        self.draft.parts.push(Part::of_file(file, is_pointer || self.basis.is_final));
    }

    fn keep_older_file(&mut self, (path, version): File<'_>) -> u64 {
        let known = self.basis.stored.entries.get(path).into_iter().flat_map(Stored::all);
        let mut own = known.filter(|old| old.writer == version.writer());
        let Some(old) = own.find(|old| old.entry.file_bytes().is_some()) else { return 0 };
        part::insert(&mut self.draft.base, path, old.without_variants());
        old.entry.file_bytes().unwrap_or_default()
    }

    fn add_log(&mut self, file: File<'_>) {
        let stored_bytes = self.keep_older_file(file);
        let part = Part::of_file(file, false);
        self.logs.push((stored_bytes <= part.bytes() / 2 && part.bytes() > BACKLOG_BYTES, part));
    }

    fn finish(mut self) -> Draft {
        let need = self.need();
        let takes_all = self.basis.is_final || mutant::on("folder_logs_delay");
        let mut older = std::mem::take(&mut self.older);
        older.sort_by_key(|(born, _)| std::cmp::Reverse(*born));
        let mut older = Vec::from_iter(older.into_iter().map(|(_, part)| part));
        self.logs.sort_by_key(|(_, part)| part.bytes());
        let (doubled, others): (Vec<_>, Vec<_>) = self.logs.drain(..).partition(|(it, _)| *it);
        let logs = others.into_iter().map(|(_, part)| part);
        let mut doubled = Vec::from_iter(doubled.into_iter().map(|(_, part)| part));
        let budget = if takes_all { u64::MAX } else { BACKLOG_BYTES };
        let parts = &mut self.draft.parts;
        parts.extend(within(budget, logs.chain(doubled.clone().into_iter().filter(|_| takes_all))));
        self.draft.need = need.unwrap_or_default();
        if need == Some(Need::None) && !(older.is_empty() && doubled.is_empty()) {
            // One at a time, so that a new checkpoint interrupts little.
            self.draft.need = Need::Backlog;
            parts.push(if older.is_empty() { doubled.remove(0) } else { older.remove(0) });
        }
        parts.extend(within(budget, older.into_iter()));
        self.draft
    }

    /// Returns `None` if no snapshot may be made now.
    fn need(&self) -> Option<Need> {
        let planned = self.basis.planned(&self.draft);
        let complete = self.judgement.checkpoints().filter(|it| it.verdict.is_ok());
        let is_newest =
            |it: &Judged<'_>| it.candidate.as_ref().map(|it| &it.path) == planned.newest.as_ref();
        let newest = Judgement::newest(complete);
        let is_progress = newest.is_some_and(|it| is_newest(it) && it.is_progress());
        if self.basis.is_final {
            let need = if is_progress { Need::Checkpoint } else { Need::News };
            return (!planned.entries.is_empty()).then_some(need);
        }
        let ahead = Vec::from_iter(
            self.judgement
                .checkpoints()
                .filter(|it| it.is_pending() && newest.is_none_or(|newest| is_after(it, newest))),
        );
        if let Some(newest) = newest.filter(|_| is_progress) {
            let is_held = self.may_point_ahead(&ahead) || self.needs_loose_files(newest, &ahead);
            return (!is_held).then_some(Need::Checkpoint);
        }
        let keeps_newest = newest.is_some() && planned.newest == self.basis.stored.newest;
        (keeps_newest && ahead.is_empty()).then_some(if self.has_news {
            Need::News
        } else {
            Need::None
        })
    }

    fn loose_files(&self) -> impl Iterator<Item = File<'a>> {
        let rest = self.judgement.saves.last().filter(|it| it.save.place == Place::Rest);
        rest.into_iter().flat_map(|rest| rest.save.versions.iter().copied())
    }

    /// Whether a loose file or link such as `latest` may name a checkpoint that isn't complete yet.
    fn may_point_ahead(&self, ahead: &[&Judged<'_>]) -> bool {
        let is_pointer = |(path, version): &File<'_>| match version.entry().kind {
            Kind::File { bytes } => bytes <= POINTER_BYTES_MAX && !names::is_side_file(path),
            Kind::Link { .. } => true,
            Kind::Folder => false,
        };
        let named = ahead.iter().filter(|it| it.save.place != Place::Rest);
        let begun = named.flat_map(|it| &it.save.data).map(|(_, it)| *it).filter(|it| it.is_new());
        let mut begun = Vec::from_iter(begun);
        begun.sort_by_key(|it| (it.writer(), it.stored.born));
        let follows = |pointer: &Version| {
            let own = &begun[begun.partition_point(|it| it.writer() < pointer.writer())..];
            let key = (pointer.writer(), pointer.stored.born);
            let mut earlier = own.iter().take_while(|it| (it.writer(), it.stored.born) < key);
            earlier.any(|version| pointer.follows(version))
        };
        self.loose_files()
            .filter(is_pointer)
            .any(|(_, it)| it.is_new() && !it.signs.is_open && follows(it))
    }

    /// A checkpoint of an unknown format may need loose files, such as a common optimizer.
    /// They must be from the same save.
    fn needs_loose_files(&self, newest: &Judged<'_>, ahead: &[&Judged<'_>]) -> bool {
        let rules = self.basis.rules;
        let is_explicit = rules.has_pattern() || rules.marker().is_some();
        if is_explicit || newest.save.format != Format::Unknown || newest.save.place == Place::Rest
        {
            return false;
        }
        let is_large =
            |it: &Version| it.signs.is_open || it.entry().file_bytes() > Some(POINTER_BYTES_MAX);
        let mut large =
            self.loose_files().filter(|it| is_data(*it, rules) && it.1.is_new() && is_large(it.1));
        large.any(|(_, version)| !version.is_quiet() || !ahead.is_empty())
    }
}

/// Returns the paths of the loose data in a snapshot.
fn loose_data(stored: &Tree, rules: &Rules) -> BTreeMap<Place, Vec<String>> {
    let versions = merge(stored, stored, &Listings::new()).versions;
    let loose = partition(&versions, rules).into_iter().filter(|save| save.top().is_none());
    loose
        .map(|it| (it.place, it.data.iter().map(|(path, _)| (*path).to_owned()).collect()))
        .collect()
}

fn is_after(save: &Judged<'_>, other: &Judged<'_>) -> bool {
    let candidates = save.candidate.as_ref().zip(other.candidate.as_ref());
    candidates.is_some_and(|(own, other)| own.compare(other).is_gt())
}

/// Returns the first parts that have at most so many bytes together.
fn within(mut budget: u64, parts: impl Iterator<Item = Part>) -> impl Iterator<Item = Part> {
    parts.take_while(move |part| {
        budget.checked_sub(part.bytes()).map(|rest| budget = rest).is_some()
    })
}
