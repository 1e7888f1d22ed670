//! Chooses the content of the next snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::format::Format;
use super::listing::{Entry, Kind, Listing};
use super::manifest::{Manifest, Stored};
use super::merge::{Merged, Version, merge};
use super::messages::Wanted;
use super::partition::{Save, partition};
use super::paths;
use super::rules::Rules;
use super::verdict::{Incomplete, verdict};
use crate::limits::POINTER_BYTES_MAX;

/// The files of a save, without logs and the like.
type Data = BTreeMap<String, Entry>;

/// A planned snapshot. Its new files still have to be uploaded.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// Has what needs no upload. For a wanted file that may be skipped, it has the older version.
    pub(super) manifest: Manifest,
    /// The files to upload, by the member that has them.
    pub(super) wanted: BTreeMap<u32, Vec<Wanted>>,
    /// The complete saves with new files, by their tops. They must not change during the copy.
    new_saves: BTreeMap<Option<String>, Data>,
    /// One of these saves is a checkpoint.
    pub(super) has_new_checkpoint: bool,
    /// One of them overwrites weights that the newest snapshot has.
    pub(super) replaces_weights: bool,
    /// It is worth storing now.
    pub(super) is_due: bool,
    /// Why the newest checkpoint is left out.
    pub(super) obstacle: Option<Incomplete>,
    /// A new checkpoint of a `Trainer` names a best one.
    pub(super) names_best: bool,
    pub(super) deleted: BTreeMap<String, i64>,
    pub(super) conflict: Option<String>,
}

/// The snapshots that a draft builds on, and the job's rules.
pub(super) struct Basis<'a> {
    pub(super) given: &'a Manifest,
    pub(super) stored: &'a Manifest,
    pub(super) rules: &'a Rules,
}

/// A save with its verdict.
struct Judged<'a> {
    save: Save<'a>,
    data: Vec<(&'a str, &'a Version)>,
    is_new: bool,
    verdict: Result<(), Incomplete>,
}

impl Judged<'_> {
    fn modified_ns(&self) -> Option<i64> {
        self.data.iter().map(|(_, version)| version.entry.modified_ns).max()
    }

    fn is_new_and_complete(&self) -> bool {
        self.is_new && self.verdict.is_ok()
    }

    fn weights(&self) -> impl Iterator<Item = &Version> {
        let weights = self.data.iter().filter(|(path, _)| paths::has_weights(path));
        weights.map(|(_, version)| *version)
    }

    fn is_byproduct(&self) -> bool {
        let mut weights = self.data.iter().filter(|(path, _)| paths::has_weights(path));
        match self.save.top {
            Some(top) => paths::is_byproduct(top),
            None => weights.all(|(path, _)| paths::is_byproduct(path)),
        }
    }

    /// A file with the program's settings beside an old model is no progress.
    fn is_progress(&self) -> bool {
        let has_only_old_weights =
            self.weights().next().is_some() && self.weights().all(|version| !version.is_new);
        self.is_new_and_complete() && !has_only_old_weights
    }

    fn replaces_weights(&self) -> bool {
        self.verdict.is_ok() && self.weights().any(|version| version.is_new && version.is_known)
    }

    /// Whether its new files are so small that they can only name a checkpoint.
    fn has_only_pointers(&self) -> bool {
        let is_small = |version: &Version| version.entry.file_bytes() <= Some(POINTER_BYTES_MAX);
        self.data.iter().all(|(_, version)| !version.is_new || is_small(version))
    }
}

impl Basis<'_> {
    /// If `is_final`, all programs have succeeded, so every save is complete.
    pub(super) fn draft(&self, listings: &[Listing], is_final: bool) -> Draft {
        let Merged { versions, deleted, conflict } = merge(self.given, self.stored, listings);
        let judge = |save| self.judge(save, is_final);
        let all: Vec<Judged<'_>> =
            partition(&versions, self.rules).into_iter().map(judge).collect();
        let checkpoints = self.checkpoints(&all);
        let mut draft = Draft { deleted, conflict, ..Draft::default() };
        draft.manifest.root.clone_from(&self.given.root);
        draft.manifest.ranks = self.rules.writers();
        let series_with_data = series_with_data(&all);
        for judged in &all {
            // A checkpoint that has only just begun has no data yet.
            let series = judged.save.top.map(paths::series);
            let is_young = judged.data.is_empty() && series_with_data.contains(&series);
            if is_final || !is_young || judged.save.top.is_none() {
                self.take(judged, &mut draft);
            }
        }
        draft.add_folders(&versions);
        draft.manifest.newest = self.newest(&checkpoints);
        draft.has_new_checkpoint = checkpoints.iter().any(|it| it.is_progress());
        draft.replaces_weights = all.iter().any(Judged::replaces_weights);
        draft.obstacle = self.obstacle(&all, &checkpoints);
        draft.is_due = match is_final {
            true => !draft.is_empty(),
            false => {
                let has_checkpoint = draft.manifest.newest.is_some();
                has_checkpoint && self.has_news(&all) && !may_point_ahead(&all, &checkpoints)
            }
        };
        draft
    }

    /// Whether the saves of `draft` have the same files in listings from after the copy.
    pub(super) fn is_unchanged(&self, draft: &Draft, listings: &[Listing]) -> bool {
        let merged = merge(self.given, self.stored, listings);
        let mut now = BTreeMap::new();
        for save in partition(&merged.versions, self.rules) {
            let data = save.data(self.rules);
            if !data.iter().any(|(_, version)| version.signs.is_open) {
                now.insert(save.top.map(str::to_owned), entries(&data));
            }
        }
        draft.new_saves.iter().all(|(top, data)| now.get(top) == Some(data))
    }

    fn judge<'a>(&self, save: Save<'a>, is_final: bool) -> Judged<'a> {
        let data = save.data(self.rules);
        let is_new = data.iter().any(|(_, version)| version.is_new);
        let verdict = if is_new && !is_final { verdict(&save, self.rules) } else { Ok(()) };
        Judged { save, data, is_new, verdict }
    }

    /// Returns the saves from which the program can resume. Those with weights come before others,
    /// such as samples, and a training state before a best model. Then the loose files count only
    /// if there is nothing else.
    fn checkpoints<'a>(&self, all: &'a [Judged<'a>]) -> Vec<&'a Judged<'a>> {
        let with_data = || all.iter().filter(|it| !it.data.is_empty());
        if self.rules.has_pattern() {
            let is_chosen = |top: &str| self.rules.matches_pattern(top);
            return with_data().filter(|it| it.save.top.is_some_and(is_chosen)).collect();
        }
        let rank = |it: &Judged<'_>| {
            let is_known = it.save.format != Format::Unknown;
            let has_weights = is_known || it.weights().next().is_some();
            (has_weights, !it.is_byproduct(), it.save.top.is_some())
        };
        let best = with_data().map(rank).max();
        with_data().filter(|it| Some(rank(it)) == best).collect()
    }

    /// Returns why a save must wait for the loose files. One of an unknown format may need them,
    /// for example if they have one optimizer for all epochs.
    fn wait_for_loose_files(&self, judged: &Judged<'_>, all: &[Judged<'_>]) -> Option<Incomplete> {
        let is_explicit = self.rules.has_pattern() || self.rules.marker().is_some();
        if is_explicit || judged.save.format != Format::Unknown {
            return None;
        }
        let loose = all.last().filter(|loose| !loose.has_only_pointers())?;
        loose.verdict.clone().err()
    }

    fn has_news(&self, all: &[Judged<'_>]) -> bool {
        let mut complete = all.iter().filter(|it| it.is_new_and_complete());
        complete.any(|it| self.wait_for_loose_files(it, all).is_none())
    }

    fn obstacle(&self, all: &[Judged<'_>], checkpoints: &[&Judged<'_>]) -> Option<Incomplete> {
        let Some(newest) = checkpoints.iter().max_by_key(|it| it.modified_ns()) else {
            return all.iter().any(|it| it.is_new).then_some(Incomplete::NoMatch);
        };
        let own_reason = newest.verdict.clone().err();
        own_reason.or_else(|| self.wait_for_loose_files(newest, all).filter(|_| newest.is_new))
    }

    /// Returns the path that `{checkpoint}` means: a folder, or the newest of the loose files.
    fn newest(&self, checkpoints: &[&Judged<'_>]) -> Option<String> {
        let mut candidates: Vec<(i64, &str)> = Vec::new();
        for judged in checkpoints.iter().filter(|it| it.verdict.is_ok()) {
            match judged.save.top {
                Some(top) => candidates.extend(judged.modified_ns().map(|at_ns| (at_ns, top))),
                None => candidates.extend(newest_loose_file(&judged.data)),
            }
        }
        // The snapshot keeps the older version of a checkpoint that is being overwritten.
        if let Some(old) = self.stored.newest.as_deref()
            && checkpoints
                .iter()
                .any(|it| it.verdict.is_err() && it.save.versions.contains_key(old))
        {
            let files = paths::tree(&self.stored.entries, old);
            let at_ns = files.map(|(_, stored)| stored.entry.modified_ns).max();
            candidates.extend(at_ns.map(|at_ns| (at_ns, old)));
        }
        // Files can have equal times. Then `step-10` is newer than `step-9`.
        let newest = candidates.into_iter().max_by_key(|(at_ns, path)| (*at_ns, path.len(), *path));
        newest.map(|(_, path)| path.to_owned())
    }

    fn take(&self, judged: &Judged<'_>, draft: &mut Draft) {
        if let (Some(top), Err(_)) = (judged.save.top, &judged.verdict) {
            let older = paths::tree(&self.stored.entries, top);
            draft.manifest.entries.extend(older.map(|(path, old)| (path.clone(), old.clone())));
            return;
        }
        if judged.is_new_and_complete() {
            draft.new_saves.insert(judged.save.top.map(str::to_owned), entries(&judged.data));
            draft.names_best |= judged.data.iter().any(|(_, version)| version.signs.names_best);
        }
        let data: BTreeSet<&str> = judged.data.iter().map(|(path, _)| *path).collect();
        let has_only_pointers = judged.has_only_pointers();
        for (path, version) in &judged.save.versions {
            let is_data = data.contains(path);
            let is_required = is_data && judged.verdict.is_ok();
            let is_pointer = has_only_pointers && !version.signs.is_open;
            if is_required || !is_data || is_pointer {
                self.take_version(path, version, is_required, draft);
            } else if let Some(older) = self.stored.entries.get(*path) {
                draft.manifest.entries.insert((*path).to_owned(), older.clone());
            }
        }
    }

    fn take_version(&self, path: &str, version: &Version, is_required: bool, draft: &mut Draft) {
        let entries = &mut draft.manifest.entries;
        let Some(holder) = version.holder else {
            entries.extend(self.given.entries.get(path).map(|old| (path.to_owned(), old.clone())));
            return;
        };
        let Some(bytes) = version.entry.file_bytes() else {
            let stored = Stored { entry: version.entry.clone(), chunks: Vec::new() };
            entries.insert(path.to_owned(), stored);
            return;
        };
        let older = self.stored.entries.get(path).filter(|old| old.entry.kind != Kind::Folder);
        entries.extend(older.map(|old| (path.to_owned(), old.clone())));
        if older.is_none_or(|old| old.entry != version.entry) {
            let wanted = Wanted { path: path.to_owned(), bytes, is_required };
            draft.wanted.entry(holder).or_default().push(wanted);
        }
    }
}

impl Draft {
    /// A single file has no folder, and enters the manifest only after its upload.
    fn is_empty(&self) -> bool {
        self.manifest.entries.is_empty() && self.wanted.is_empty()
    }

    /// Adds the folders that lead to its files, if a deletion or an incomplete save has left any
    /// out.
    fn add_folders(&mut self, versions: &BTreeMap<String, Version>) {
        let wanted = self.wanted.values().flatten().map(|wanted| &wanted.path);
        let all = self.manifest.entries.keys().chain(wanted);
        let needed: BTreeSet<String> =
            all.flat_map(|path| paths::ancestors(path)).map(str::to_owned).collect();
        for path in needed {
            let plain = Entry { kind: Kind::Folder, mode: 0o755, modified_ns: 0, changed_ns: 0 };
            let found = versions.get(&path).filter(|version| version.entry.kind == Kind::Folder);
            let entry = found.map_or(plain, |version| version.entry.clone());
            let folder = Stored { entry, chunks: Vec::new() };
            let kept = self.manifest.entries.entry(path).or_insert_with(|| folder.clone());
            if kept.entry.kind != Kind::Folder {
                *kept = folder;
            }
        }
    }
}

/// Returns the newest checkpoint of an idle folder. Its format must prove that it is complete, and
/// the snapshot `given` must not have a newer one.
pub fn newest_complete(listing: Listing, given: &Manifest, rules: &Rules) -> Option<String> {
    let nothing = Manifest::default();
    let basis = Basis { given: &nothing, stored: &nothing, rules };
    let newest = basis.draft(std::slice::from_ref(&listing), false).manifest.newest?;
    let all = paths::tree(&listing.written, &newest).map(|(_, written)| &written.entry);
    let files = all.filter(|entry| entry.file_bytes().is_some());
    let is_up_to_date = files.map(|entry| entry.modified_ns).max() >= given.newest_ns();
    is_up_to_date.then_some(newest)
}

/// Whether a loose file or link such as `latest` may name a checkpoint that isn't complete yet.
fn may_point_ahead(all: &[Judged<'_>], checkpoints: &[&Judged<'_>]) -> bool {
    let named = || checkpoints.iter().filter(|it| it.save.top.is_some());
    let complete_ns =
        named().filter(|it| it.verdict.is_ok()).filter_map(|it| it.modified_ns()).max();
    let ahead = named().filter(|it| it.verdict.is_err() && it.modified_ns() > complete_ns);
    let begun = ahead.flat_map(|it| &it.data).filter(|(_, version)| version.is_new);
    let Some(begun_ns) = begun.map(|(_, version)| version.entry.modified_ns).min() else {
        return false;
    };
    let is_pointer = |path: &str, version: &Version| match version.entry.kind {
        Kind::File { bytes } => bytes <= POINTER_BYTES_MAX && !paths::is_side_file(path),
        Kind::Link { .. } => true,
        Kind::Folder => false,
    };
    let mut loose = all.last().into_iter().flat_map(|loose| &loose.save.versions);
    loose.any(|(path, version)| {
        is_pointer(path, version) && !version.signs.is_open && version.entry.modified_ns > begun_ns
    })
}

fn entries(data: &[(&str, &Version)]) -> Data {
    data.iter().map(|(path, version)| ((*path).to_owned(), version.entry.clone())).collect()
}

fn series_with_data(all: &[Judged<'_>]) -> BTreeSet<Option<String>> {
    let with_data = all.iter().filter(|it| !it.data.is_empty());
    with_data.map(|it| it.save.top.map(paths::series)).collect()
}

/// Prefers a file that can hold a model to a marker or a counter, and `last.pt` to `best.pt`.
fn newest_loose_file<'a>(data: &[(&'a str, &Version)]) -> Option<(i64, &'a str)> {
    let key = |(path, version): &(&'a str, &Version)| {
        let is_large = version.entry.file_bytes() > Some(POINTER_BYTES_MAX);
        let by_name = (!paths::is_byproduct(path), paths::names_state(path));
        ((paths::has_weights(path), by_name, is_large), version.entry.modified_ns, *path)
    };
    data.iter().map(key).max().map(|(_, at_ns, path)| (at_ns, path))
}
