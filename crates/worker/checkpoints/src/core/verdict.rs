//! Decides whether a save with unstored files is complete.
//!
//! A file that the newest snapshot already has proves nothing. So if a program overwrites a
//! checkpoint, it must replace the marker and the file of every rank.

use std::cell::OnceCell;
use std::collections::BTreeSet;

use raftgrid_base::mutant;
use raftgrid_trees::paths;

use super::format::{self, Format};
use super::incomplete::{Incomplete, Verdict};
use super::listing::Content;
use super::names;
use super::partition::{File, Place, Save};
use super::rules::Rules;
use super::teams::Teams;
use super::version::{Source, Version};
use crate::limits::BACKDATED_NS;

pub(super) struct Judge<'a> {
    pub(super) save: &'a Save<'a>,
    pub(super) rules: &'a Rules,
    pub(super) teams: &'a Teams,
    /// Among the loose files, the program writes only one in each save.
    pub(super) saves_single_files: bool,
}

impl<'a> Judge<'a> {
    pub(super) fn verdict(&self) -> Verdict {
        self.check_closed()?;
        self.check_members()?;
        if let Some(marker) = self.rules.marker() {
            return self.check_named_marker(marker);
        }
        if self.is_late_addition() {
            return self.check_quiet();
        }
        match self.save.format {
            Format::Declared => self.check_declared(),
            Format::Trainer => self.check_trainer(),
            Format::Accelerate => self.check_accelerate(),
            Format::DeepSpeed => self.check_deepspeed(),
            Format::ShardedLightning => self.check_sharded_lightning(),
            Format::Distributed => self.check_distributed_parts(),
            Format::File => self.check_file(),
            Format::Unknown => self.check_unknown(),
        }
    }

    /// Checks that each member's part is there, and is from the same save.
    pub(super) fn check_members(&self) -> Verdict {
        match self.save.data.iter().find(|(_, version)| version.source == Source::Lost) {
            Some((path, lost)) => Err(Incomplete::Elsewhere((*path).to_owned(), lost.writer())),
            None => self.teams.check(&self.save.data),
        }
    }

    fn path(&self, name: &str) -> String {
        paths::join(self.save.top().unwrap_or_default(), name)
    }

    /// Returns the files that must prove the save. Inherited ones count only without new ones.
    fn new_files(&self) -> impl Iterator<Item = File<'a>> + use<'a> {
        let data = &self.save.data;
        let has_new = data.iter().any(|(_, version)| version.is_new());
        data.iter()
            .copied()
            .filter(move |(_, it)| if has_new { it.is_new() } else { it.is_unstored })
    }

    /// Returns the file with this name, if this save has written it.
    fn require(&self, name: &str) -> Result<&'a Version, Incomplete> {
        let path = self.path(name);
        let found = self.new_files().find(|(own, _)| *own == path);
        found.map(|(_, version)| version).ok_or(Incomplete::Lacks(path))
    }

    /// Whether the checkpoint is stored, and has only got further files. Callbacks write theirs
    /// after those of the framework.
    fn is_late_addition(&self) -> bool {
        let has_one_folder_for_each_save = matches!(
            self.save.format,
            Format::Trainer | Format::Accelerate | Format::ShardedLightning | Format::Distributed
        );
        has_one_folder_for_each_save
            && self.save.data.iter().any(|(_, version)| !version.is_unstored)
            && self.new_files().all(|(_, version)| !version.is_known)
    }

    fn check_closed(&self) -> Verdict {
        for (path, version) in self.save.data.iter().filter(|(_, it)| it.source != Source::Lost) {
            if version.signs.is_open {
                return Err(Incomplete::Open((*path).to_owned()));
            }
            if version.signs.content == Content::Torn {
                return Err(Incomplete::Torn((*path).to_owned()));
            }
        }
        Ok(())
    }

    pub(super) fn check_quiet(&self) -> Verdict {
        match self.new_files().find(|(_, version)| !version.is_quiet()) {
            Some((path, _)) => Err(Incomplete::NotQuiet(path.to_owned())),
            None => Ok(()),
        }
    }

    /// Checks that no file for which `is_covered` is true was written after the markers. Each disk
    /// may have one.
    fn check_before(&self, markers: &[&Version], is_covered: impl Fn(&str) -> bool) -> Verdict {
        // A copy of a folder writes the marker at any time.
        let is_backdated = |marker: &&Version| {
            marker.entry().changed_ns.saturating_sub(marker.entry().modified_ns) > BACKDATED_NS
        };
        let mut is_proven = !markers.iter().any(is_backdated);
        let beside_marker = OnceCell::new();
        let written = self.new_files().filter(|(_, version)| version.source != Source::Snapshot);
        for file in written.filter(|(path, _)| is_covered(path)) {
            let own = markers.iter().filter(|marker| marker.writer() == file.1.writer());
            is_proven &= match own.max_by_key(|marker| marker.entry().changed_ns) {
                Some(marker) => is_before_on_one_disk(file, marker)?,
                None => self.is_before_on_another_disk(file, markers, &beside_marker)?,
            };
        }
        if is_proven { Ok(()) } else { self.check_quiet() }
    }

    /// The times of two machines can't be compared, but their counts can. `check_members` has
    /// compared those of the file and its sibling beside the marker.
    fn is_before_on_another_disk(
        &self,
        (path, version): File<'_>,
        markers: &[&Version],
        beside_marker: &OnceCell<BTreeSet<String>>,
    ) -> Result<bool, Incomplete> {
        let Some((writes, marker)) = version.writes.zip(markers.first()) else {
            return Ok(names::is_in_step(path));
        };
        let families = beside_marker.get_or_init(|| {
            let beside = self.new_files().filter(|(_, it)| it.writer() == marker.writer());
            beside.filter(|(_, it)| it.is_written()).map(|(path, _)| names::family(path)).collect()
        });
        match marker.writes {
            None => Ok(names::is_in_step(path)),
            Some(_) if writes == 1 || families.contains(&names::family(path)) => Ok(true),
            Some(marks) if writes > marks && !mutant::on("folder_teams_ignored") => {
                Err(Incomplete::Mixed(path.to_owned(), "its marker".to_owned()))
            }
            Some(marks) => Ok(writes == marks),
        }
    }

    /// Checks that each rank has written `PREFIX{rank}SUFFIX`.
    fn check_ranks(&self, prefix: &str, suffix: &str) -> Verdict {
        let rank_of = |(path, _): File<'_>| {
            paths::name(path).strip_prefix(prefix)?.strip_suffix(suffix)?.parse::<u32>().ok()
        };
        let highest = self.new_files().filter_map(rank_of).max().unwrap_or(0);
        for rank in 0..self.rules.writers().max(highest.saturating_add(1)) {
            self.require(&format!("{prefix}{rank}{suffix}"))?;
        }
        self.check_no_further_rank()
    }

    /// A program with its own launcher may have more ranks than have written so far.
    fn check_no_further_rank(&self) -> Verdict {
        if self.rules.ranks.is_none() { self.check_quiet() } else { Ok(()) }
    }

    fn check_named_marker(&self, name: &str) -> Verdict {
        let markers = self.new_files().filter(|(path, _)| self.rules.is_marker(path));
        let markers = Vec::from_iter(markers.map(|(_, version)| version));
        if markers.is_empty() {
            return Err(Incomplete::LacksMarker(self.path(name)));
        }
        self.check_before(&markers, |_| true)
    }

    fn check_declared(&self) -> Verdict {
        if self.save.file(format::SAVING).is_some() {
            return Err(Incomplete::Lacks(self.path(format::COMPLETE)));
        }
        self.check_before(&[self.require(format::COMPLETE)?], |_| true)
    }

    /// Rank 0 writes its state last, but it doesn't wait for the random states of the others.
    fn check_trainer(&self) -> Verdict {
        let state = self.require("trainer_state.json")?;
        if state.writer() != 0 || state.signs.content != Content::Whole {
            return Err(Incomplete::Lacks(self.path("trainer_state.json")));
        }
        let is_random_state = |path: &str| paths::name(path).starts_with("rng_state");
        let saves_only_models = !self.save.data.iter().any(|(path, _)| is_random_state(path));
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

    /// The save is the folder with all tags. Rank 0 writes `latest` before the others have
    /// finished, unless the program has turned that file off.
    fn check_deepspeed(&self) -> Verdict {
        match self.save.file("latest") {
            Some(_) => {
                let is_model = |path: &str| path.ends_with("_model_states.pt");
                self.check_before(&[self.require("latest")?], is_model)?;
            }
            None => self.check_quiet()?,
        }
        let is_shard = |path: &&str| format::is_zero_shard(paths::name(path));
        let shards: Vec<&str> = self.new_files().map(|(path, _)| path).filter(is_shard).collect();
        for tag in BTreeSet::from_iter(shards.iter().filter_map(|path| paths::parent(path))) {
            let count = shards.iter().filter(|path| paths::parent(path) == Some(tag)).count();
            if count < self.rules.writers() as usize {
                return Err(Incomplete::Lacks(format!("the shard of a rank in {tag}")));
            }
        }
        self.check_no_further_rank()
    }

    fn check_sharded_lightning(&self) -> Verdict {
        self.check_distributed_parts()?;
        self.check_before(&[self.require("meta.pt")?], |_| true)
    }

    /// Checks each folder of `torch.distributed.checkpoint` in this save.
    fn check_distributed_parts(&self) -> Verdict {
        let is_shard = |path: &str| format::is_distributed_shard(paths::name(path));
        let mut folders = BTreeSet::new();
        for (path, _) in self.new_files().filter(|(path, _)| is_shard(path)) {
            folders.extend(paths::parent(path));
        }
        if self.save.format != Format::Unknown {
            folders.extend(self.save.top());
        }
        let new = BTreeSet::from_iter(self.new_files().map(|(path, _)| path));
        for folder in folders {
            let is_own_shard = |path: &str| is_shard(path) && paths::parent(path) == Some(folder);
            let mut shards = self.save.data.iter().filter(|(path, _)| is_own_shard(path));
            if let Some((old, _)) = shards.find(|(path, _)| !new.contains(path)) {
                return Err(Incomplete::Lacks((*old).to_owned()));
            }
            self.check_metadata(folder, &is_own_shard)?;
        }
        Ok(())
    }

    /// The old `.metadata` stays while the shards are overwritten. Without collectives, each rank
    /// writes its own.
    fn check_metadata(&self, folder: &str, is_own_shard: &dyn Fn(&str) -> bool) -> Verdict {
        let find = |name: &str| {
            let path = paths::join(folder, name);
            let found = self.new_files().find(|(own, _)| *own == path);
            found.map(|(_, version)| version).ok_or(Incomplete::Lacks(path))
        };
        if find("__0.metadata").is_err() {
            return self.check_before(&[find(".metadata")?], is_own_shard);
        }
        let rank_of = |path: &str| format::rank_of_distributed_shard(paths::name(path));
        let highest = self.new_files().filter_map(|(path, _)| rank_of(path)).max().unwrap_or(0);
        for rank in 0..self.rules.writers().max(highest.saturating_add(1)) {
            let is_covered = |path: &str| is_own_shard(path) && rank_of(path) == Some(rank);
            self.check_before(&[find(&format!("__{rank}.metadata"))?], is_covered)?;
        }
        self.check_no_further_rank()
    }

    fn check_file(&self) -> Verdict {
        let is_whole = self.new_files().all(|(_, version)| version.signs.content == Content::Whole);
        if is_whole { Ok(()) } else { self.check_quiet() }
    }

    fn check_unknown(&self) -> Verdict {
        let is_single = match self.save.place {
            Place::Tree(_) => false,
            Place::Best => self.save.data.len() == 1,
            Place::Step(..) | Place::Rest => self.saves_single_files,
        };
        if is_single {
            return self.check_file();
        }
        self.check_distributed_parts()?;
        self.check_quiet()
    }
}

/// A file that is later only by its ctime is from a copy of the folder. That proves nothing.
fn is_before_on_one_disk((path, version): File<'_>, marker: &Version) -> Result<bool, Incomplete> {
    let is_later = version.entry().modified_ns > marker.entry().modified_ns;
    match version.precedes(marker) {
        false if is_later => Err(Incomplete::AfterMarker(path.to_owned())),
        is_before => Ok(is_before),
    }
}
