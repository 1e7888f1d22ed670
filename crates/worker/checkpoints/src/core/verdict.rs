//! Decides whether a save with new files is complete.
//!
//! A file that the newest snapshot already has proves nothing. So if a program overwrites a
//! checkpoint, it must replace the marker and the file of every rank.

use std::collections::BTreeSet;

use super::format::{self, Format};
use super::listing::Content;
use super::merge::Version;
use super::partition::Save;
use super::paths;
use super::rules::Rules;
use crate::limits::{CLOCK_NOISE_NS, CLOCK_OFFSET_NS_MAX};

/// Why a save isn't complete yet.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Incomplete {
    #[error("{} is open for writing", paths::shown(.0))]
    Open(String),
    #[error("{} has no end", paths::shown(.0))]
    Torn(String),
    #[error("{0} is missing, or is left from an earlier save")]
    Lacks(String),
    #[error("{} is newer than the file that marks the end of its save", paths::shown(.0))]
    AfterMarker(String),
    #[error(
        "{} keeps changing, and its format doesn't show the end of a save; name a marker or a \
         pattern, or a shorter quiet time",
        paths::shown(.0)
    )]
    NotQuiet(String),
    #[error("none of them matches the job's pattern")]
    NoMatch,
}

type Verdict = Result<(), Incomplete>;

struct Judge<'a> {
    save: &'a Save<'a>,
    data: Vec<(&'a str, &'a Version)>,
    rules: &'a Rules,
}

pub(super) fn verdict(save: &Save<'_>, rules: &Rules) -> Verdict {
    let judge = Judge { save, data: save.data(rules), rules };
    judge.check_closed()?;
    if let Some(marker) = rules.marker() {
        return judge.check_named_marker(marker);
    }
    if judge.is_late_addition() {
        return judge.check_quiet();
    }
    match save.format {
        Format::Declared => judge.check_declared(),
        Format::Trainer => judge.check_trainer(),
        Format::Accelerate => judge.check_accelerate(),
        Format::DeepSpeed => judge.check_deepspeed(),
        Format::ShardedLightning => judge.check_sharded_lightning(),
        Format::Distributed => judge.check_distributed_parts(),
        Format::File => judge.check_file(),
        Format::Unknown => judge.check_unknown(),
    }
}

impl<'a> Judge<'a> {
    fn path(&self, name: &str) -> String {
        paths::join(self.save.top.unwrap_or_default(), name)
    }

    fn new_files(&self) -> impl Iterator<Item = (&'a str, &'a Version)> + '_ {
        self.data.iter().copied().filter(|(_, version)| version.is_new)
    }

    /// Returns the file with this name, if this save has written it.
    fn require(&self, name: &str) -> Result<&'a Version, Incomplete> {
        let written = self.save.file(name).filter(|version| version.is_new);
        written.ok_or_else(|| Incomplete::Lacks(self.path(name)))
    }

    /// Whether the checkpoint is stored, and has only got further files. Callbacks write theirs
    /// after those of the framework.
    fn is_late_addition(&self) -> bool {
        let has_one_folder_for_each_save = matches!(
            self.save.format,
            Format::Trainer | Format::Accelerate | Format::ShardedLightning | Format::Distributed
        );
        has_one_folder_for_each_save
            && self.data.iter().any(|(_, version)| version.is_known)
            && self.new_files().all(|(_, version)| !version.is_known)
    }

    fn check_closed(&self) -> Verdict {
        for (path, version) in &self.data {
            if version.signs.is_open {
                return Err(Incomplete::Open((*path).to_owned()));
            }
            if version.signs.content == Content::Torn {
                return Err(Incomplete::Torn((*path).to_owned()));
            }
        }
        Ok(())
    }

    fn check_quiet(&self) -> Verdict {
        match self.new_files().find(|(_, version)| !version.signs.is_quiet) {
            Some((path, _)) => Err(Incomplete::NotQuiet(path.to_owned())),
            None => Ok(()),
        }
    }

    /// Checks that no file for which `is_covered` is true was written after the marker.
    fn check_before(&self, marker: &Version, is_covered: impl Fn(&str) -> bool) -> Verdict {
        for (path, version) in self.new_files().filter(|(path, _)| is_covered(path)) {
            let clock_offset_ns = match (version.holder == marker.holder, version.signs.is_quiet) {
                (true, _) => 0,
                (false, false) => CLOCK_NOISE_NS,
                (false, true) => CLOCK_OFFSET_NS_MAX,
            };
            if version.entry.modified_ns.saturating_sub(clock_offset_ns) > marker.entry.modified_ns
            {
                return Err(Incomplete::AfterMarker(path.to_owned()));
            }
        }
        Ok(())
    }

    /// Checks that each rank has written `PREFIX{rank}SUFFIX`.
    fn check_ranks(&self, prefix: &str, suffix: &str) -> Verdict {
        let rank_of = |(path, _): (&str, &Version)| {
            paths::name(path).strip_prefix(prefix)?.strip_suffix(suffix)?.parse::<u32>().ok()
        };
        let highest = self.new_files().filter_map(rank_of).max().unwrap_or(0);
        for rank in 0..self.rules.writers().max(highest.saturating_add(1)) {
            self.require(&format!("{prefix}{rank}{suffix}"))?;
        }
        // A program with its own launcher may have more ranks than have written so far.
        if self.rules.ranks.is_none() { self.check_quiet() } else { Ok(()) }
    }

    fn check_named_marker(&self, name: &str) -> Verdict {
        let markers = self.new_files().filter(|(path, _)| self.rules.is_marker(path));
        let newest = markers.max_by_key(|(_, version)| version.entry.modified_ns);
        let (_, marker) = newest.ok_or_else(|| Incomplete::Lacks(self.path(name)))?;
        self.check_before(marker, |_| true)
    }

    fn check_declared(&self) -> Verdict {
        if self.save.file(format::SAVING).is_some() {
            return Err(Incomplete::Lacks(self.path(format::COMPLETE)));
        }
        self.check_before(self.require(format::COMPLETE)?, |_| true)
    }

    /// Rank 0 writes its state last, but it doesn't wait for the random states of the others.
    fn check_trainer(&self) -> Verdict {
        let state = self.require("trainer_state.json")?;
        if state.holder != Some(0) || state.signs.content != Content::Whole {
            return Err(Incomplete::Lacks(self.path("trainer_state.json")));
        }
        let is_random_state = |path: &str| paths::name(path).starts_with("rng_state");
        let saves_only_models = !self.data.iter().any(|(path, _)| is_random_state(path));
        if saves_only_models || self.require("rng_state.pth").is_ok() {
            return Ok(());
        }
        self.check_ranks("rng_state_", ".pth")
    }

    /// Accelerate has no marker, and writes the user's own objects after the random states.
    fn check_accelerate(&self) -> Verdict {
        self.check_ranks("random_states_", ".pkl")?;
        self.check_quiet()
    }

    /// The save is the folder with `latest` and all tags. Rank 0 writes `latest` before the others
    /// have finished.
    fn check_deepspeed(&self) -> Verdict {
        let latest = self.require("latest")?;
        self.check_before(latest, |path| path.ends_with("_model_states.pt"))?;
        let is_shard = |path: &&str| format::is_zero_shard(paths::name(path));
        let shards: Vec<&str> = self.new_files().map(|(path, _)| path).filter(is_shard).collect();
        for tag in BTreeSet::from_iter(shards.iter().filter_map(|path| paths::parent(path))) {
            let count = shards.iter().filter(|path| paths::parent(path) == Some(tag)).count();
            if count < self.rules.writers() as usize {
                return Err(Incomplete::Lacks(format!("the shard of a rank in {tag}")));
            }
        }
        if self.rules.ranks.is_none() { self.check_quiet() } else { Ok(()) }
    }

    fn check_sharded_lightning(&self) -> Verdict {
        self.check_distributed_parts()?;
        self.check_before(self.require("meta.pt")?, |_| true)
    }

    /// Checks each folder of `torch.distributed.checkpoint` in this save. The old `.metadata` stays
    /// while the shards are overwritten.
    fn check_distributed_parts(&self) -> Verdict {
        let is_shard = |path: &str| format::is_distributed_shard(paths::name(path));
        let mut folders = BTreeSet::new();
        for (path, _) in self.new_files().filter(|(path, _)| is_shard(path)) {
            folders.extend(paths::parent(path));
        }
        if self.save.format != Format::Unknown {
            folders.extend(self.save.top);
        }
        for folder in folders {
            let is_own_shard = |path: &str| is_shard(path) && paths::parent(path) == Some(folder);
            let marker_path = paths::join(folder, ".metadata");
            let marker = self.new_files().find(|(path, _)| *path == marker_path);
            let (_, marker) = marker.ok_or(Incomplete::Lacks(marker_path))?;
            let is_old_shard =
                |(path, version): &&(&str, &Version)| is_own_shard(path) && !version.is_new;
            if let Some((path, _)) = self.data.iter().find(is_old_shard) {
                return Err(Incomplete::Lacks((*path).to_owned()));
            }
            self.check_before(marker, is_own_shard)?;
        }
        Ok(())
    }

    fn check_file(&self) -> Verdict {
        let is_whole = self.data.iter().all(|(_, version)| version.signs.content == Content::Whole);
        if is_whole { Ok(()) } else { self.check_quiet() }
    }

    fn check_unknown(&self) -> Verdict {
        if self.saves_single_files() {
            return self.check_file();
        }
        self.check_distributed_parts()?;
        self.check_quiet()
    }

    /// A program that saves twice without touching another file needs no other. It may overwrite
    /// its file, or number it. A best model is no part of a save.
    fn saves_single_files(&self) -> bool {
        let written = self.data.iter().filter(|(_, version)| version.holder.is_some());
        let (best, others): (Vec<&(&str, &Version)>, Vec<_>) =
            written.partition(|(path, _)| paths::has_word(path, &["best"]));
        match (if others.is_empty() { best } else { others }).as_slice() {
            [] => false,
            [(_, only)] => only.signs.is_rewritten,
            [(first, _), later @ ..] => {
                let series = paths::series(first);
                paths::counts_steps(first)
                    && later.iter().all(|(path, _)| paths::series(path) == series)
            }
        }
    }
}
