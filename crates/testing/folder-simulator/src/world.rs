//! A run from its first attempt to its last: the disks, the replicas, and the restores between.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_base::SplitMix64;
use raftgrid_checkpoints::core::coordinator::Commit;
use raftgrid_checkpoints::core::listing::Entries;
use raftgrid_checkpoints::core::record::Record;
use raftgrid_checkpoints::core::restore::{Storage, plan};
use raftgrid_checkpoints::core::rules::Rules;
use raftgrid_checkpoints::core::share::Share;
use raftgrid_checkpoints::limits::{BACKLOG_BYTES, QUIET_TIMES_OF_PATIENCE};
use raftgrid_proto::v1::CheckpointSpec;
use raftgrid_trees::{Kind, Stored, Tree};

use crate::disk::{SimDisk, Tag, View};
use crate::model::{Checked, Model, OF_PEOPLE, Save, Violation, saves_on, top_of};
use crate::script::{LOG, Layout, QUIET_MS, Script, Shards};
use crate::setting::{POLL_MS, Place, Setting};
use crate::store::{SNAPSHOTS_KEPT, Store};

const SKEW_MS_MAX: u64 = 3_600_000;
/// No run takes so long, unless it hangs.
const RUN_MS_MAX: u64 = 3_600_000;
/// A worker has the folder, a copy of it, and checkpoints that another member has just deleted.
const FOLDERS_ON_WORKER: u64 = 3;
/// The replicas have their snapshots, an upload, and the end of a cancelled one.
const FOLDERS_ON_REPLICAS: u64 = SNAPSHOTS_KEPT as u64 + 2;

pub(crate) struct World<'a> {
    pub(crate) script: Script,
    pub(crate) setting: Setting,
    pub(crate) rules: Rules,
    pub(crate) random: SplitMix64,
    pub(crate) now_ms: u64,
    pub(crate) attempt: u32,
    pub(crate) rest_ms: u64,
    pub(crate) disks: Vec<SimDisk>,
    records: Vec<Record>,
    /// The members that get empty disks for the next attempt.
    pub(crate) emptied: BTreeSet<u32>,
    pub(crate) store: Store,
    pub(crate) model: Model,
    has_warning: bool,
    pub(crate) has_note: bool,
    /// No save needs to be stored before this time.
    excused_until_ms: u64,
    pub(crate) counts: BTreeMap<&'static str, u64>,
    sink: Option<&'a dyn Fn(&str)>,
}

impl<'a> World<'a> {
    pub(crate) fn new(seed: u64, sink: Option<&'a dyn Fn(&str)>) -> Self {
        let script = Script::of_seed(seed);
        let setting = Setting::of_seed(seed, &script);
        let marker = script.marker().to_owned();
        let path = if setting.place == Place::Private { "out" } else { "/out" }.to_owned();
        let spec = CheckpointSpec { path, marker, quiet_ms: QUIET_MS, ..CheckpointSpec::default() };
        let mut random = SplitMix64::new(seed);
        let count = if setting.place == Place::Shared { 1 } else { script.members as usize };
        let mut world = Self {
            rules: Rules::new(&spec, script.members, Some(script.ranks())).expect("a plain name"),
            disks: (0..count)
                .map(|_| SimDisk::with_skew(random.below(SKEW_MS_MAX) as i64))
                .collect(),
            records: vec![Record::default(); count],
            script,
            setting,
            random,
            now_ms: 0,
            attempt: 0,
            rest_ms: 0,
            emptied: BTreeSet::new(),
            store: Store::default(),
            model: Model::default(),
            has_warning: false,
            has_note: false,
            excused_until_ms: 0,
            counts: BTreeMap::new(),
            sink,
        };
        world.rest_ms = if world.random.one_in(2) { world.bound_ms() + POLL_MS } else { 0 };
        world
    }

    pub(crate) fn trace(&self, line: impl FnOnce() -> String) {
        self.sink.inspect(|sink| sink(&format!("{:>7} {}", self.now_ms, line())));
    }

    pub(crate) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub(crate) fn disk_index(&self, member: u32) -> usize {
        member as usize % self.disks.len()
    }

    pub(crate) fn storage(&self, member: u32) -> String {
        format!("disk {}", self.disk_index(member))
    }

    pub(crate) fn view(&mut self, member: u32) -> View<'_> {
        let index = self.disk_index(member);
        View { disk: &mut self.disks[index], member, is_blind: self.setting.is_blind }
    }

    /// Returns the checkpoint that the ranks get.
    pub(crate) fn restore_all(&mut self, shares: &[Share]) -> Result<Option<String>, Violation> {
        self.store.discard();
        self.has_warning = false;
        let is_shared = self.setting.place == Place::Shared;
        for member in std::mem::take(&mut self.emptied).into_iter().filter(|_| !is_shared) {
            self.disks[member as usize] = SimDisk::with_skew(self.random.below(SKEW_MS_MAX) as i64);
            self.records[member as usize] = Record::default();
        }
        let mut newest = None;
        for (index, share) in shares.iter().enumerate().take(self.disks.len()) {
            self.disks[index].set_time(self.now_ms);
            self.disks[index].forget_processes();
            if self.setting.place != Place::Private && self.attempt > 1 {
                let path = format!("{OF_PEOPLE}/plot-{}.onnx", self.attempt);
                self.disks[index].write(&path, 10, Tag::default(), None);
            }
            newest = self.restore(index, &share.tree)?;
            self.disks[index].forget_processes();
        }
        self.model.restart(&self.script, &self.disks);
        Ok(newest)
    }

    fn restore(&mut self, index: usize, given: &Tree) -> Result<Option<String>, Violation> {
        let name = self.storage(index as u32);
        let record = self.records[index].opened(&self.disks[index].entries());
        let before = std::mem::replace(&mut self.records[index], record);
        let storage = match self.setting.place {
            Place::Private => Storage::Private,
            Place::Local => Storage::Local(&before),
            Place::Shared => Storage::Shared(&before, &name),
        };
        let disk = &mut self.disks[index];
        let mut view = View { disk, member: 0, is_blind: true };
        let wanted = storage.wanted(&mut view, given, &self.rules).expect("it can be read");
        let has_content =
            |path: &str, it: &Stored| Some(disk.nodes[path].tag) == self.store.tag(it);
        let steps = plan(&disk.entries(), &wanted, storage, &has_content);
        for path in steps.set_aside.iter().chain(steps.delete.iter().map(|(path, _)| path)) {
            if path.starts_with(OF_PEOPLE) {
                return Err(Violation::Touched(format!("a restore removes {path}")));
            }
            disk.remove_tree(path);
        }
        for (path, stored) in &steps.create {
            match stored.entry.kind {
                Kind::File { bytes } => {
                    disk.write(path, bytes, self.store.tag(stored).unwrap_or_default(), None)
                }
                Kind::Folder | Kind::Link { .. } => disk.make_folder(path),
            }
        }
        for (path, entry) in &steps.stamp {
            disk.nodes
                .entry(path.clone())
                .and_modify(|it| it.entry.modified_ns = entry.modified_ns);
        }
        Ok(wanted.newest)
    }

    /// Returns a checkpoint as the ranks see it. Each needs all files, but its own of one name.
    pub(crate) fn found_by_ranks(&self, top: &str) -> Save {
        let mut found = Save::new();
        let mut views = BTreeSet::new();
        for (member, disk) in (0..).zip(&self.disks) {
            let mut own = saves_on(disk, top).into_values().next().unwrap_or_default();
            let is_own_name =
                |name: &str| self.script.shards == Shards::UnderOneName && name == "state.pt";
            found.extend(
                own.extract_if(.., |(name, _)| is_own_name(name))
                    .filter(|(_, it)| it.rank == member),
            );
            views.insert(own);
        }
        found.extend(views.iter().flatten().cloned());
        found.extend((views.len() > 1).then(|| ("the members differ".to_owned(), Tag::default())));
        found
    }

    pub(crate) fn read_checkpoint(&mut self, newest: Option<&str>) {
        for (disk, top) in self.disks.iter_mut().zip(newest.into_iter().cycle()) {
            for path in Vec::from_iter(disk.files(top_of(top)).map(|(path, _)| path.clone())) {
                disk.read(&path);
            }
        }
    }

    pub(crate) fn note_look(&mut self, member: u32, present: &Entries, has_ended: bool) {
        if self.setting.place != Place::Private {
            let index = self.disk_index(member);
            // Another member may still write to a shared disk.
            let is_closed = has_ended && self.disks.len() == self.script.members as usize;
            self.records[index] = self.records[index].updated(present, is_closed);
        }
    }

    pub(crate) fn note_fault(&mut self) {
        self.count("faults");
        self.excused_until_ms = self.now_ms + 5 * QUIET_MS;
    }

    pub(crate) fn warn(&mut self, text: String) {
        self.trace(|| format!("warning: {text}"));
        self.count("warnings");
        self.has_warning = true;
    }

    /// Returns false if the replicas refuse it.
    pub(crate) fn commit(&mut self, commit: &Commit) -> Result<bool, Violation> {
        let tree = &commit.tree;
        tree.check().map_err(|error| Violation::NoSave(error.to_string()))?;
        if !self.store.commit(tree) {
            return Ok(false);
        }
        self.count("snapshots");
        self.has_warning &= !commit.has_new_checkpoint;
        match commit.is_final {
            true => Ok(true),
            false => self.model.check_snapshot(tree, &self.store).map(|()| true),
        }
    }

    /// Returns the time in which a save is stored that nothing overwrites or deletes.
    fn bound_ms(&self) -> u64 {
        let saves = if self.script.copies_best { 2 } else { 1 };
        let backlog = BACKLOG_BYTES.min(self.script.save_bytes() * self.script.steps);
        let upload_ms =
            (saves * self.script.save_bytes() + backlog) / self.setting.link_bytes_per_ms;
        let order_ms = 4 * (POLL_MS + self.setting.delay_ms) + upload_ms;
        (2 * saves - 1) * QUIET_MS + 3 * order_ms
    }

    pub(crate) fn advance(&mut self, now_ms: u64) -> Checked {
        self.now_ms = now_ms;
        self.disks.iter_mut().for_each(|disk| disk.set_time(now_ms));
        let mut waiting = self.model.completed_ms.range(self.model.stored_step + 1..);
        let Some((step, since_ms)) = waiting.next() else { return self.check_end() };
        let is_last = *step == self.script.steps;
        let is_lasting =
            self.script.keeps_files() && self.script.keep == 0 && !self.script.copies_best;
        let limit_ms = match (is_last && !self.may_lose_parts()) || is_lasting {
            true => self.bound_ms(),
            false if self.has_warning => u64::MAX / 2,
            false => {
                self.bound_ms()
                    + (QUIET_TIMES_OF_PATIENCE + 3) * QUIET_MS
                    + 2 * self.script.pause_ms
            }
        };
        let is_running =
            self.rest_ms > 0 || !self.model.completed_ms.contains_key(&self.script.steps);
        let is_excused = self.has_warning && self.script.copies_best;
        let is_late = now_ms > self.excused_until_ms.max(*since_ms) + limit_ms;
        if is_running && !is_excused && is_late && !self.is_storing_result() {
            return Err(Violation::Late(format!(
                "step {step} waits from {since_ms} to {now_ms} ms"
            )));
        }
        self.check_end()
    }

    /// The last snapshot has the whole log, so it needs more time.
    fn is_storing_result(&self) -> bool {
        let Some(last_ms) = self.model.completed_ms.get(&self.script.steps) else { return false };
        let end_ms = last_ms + self.rest_ms;
        let log = self.model.disk.nodes.get(LOG).and_then(|node| node.entry.file_bytes());
        let log_ms = log.unwrap_or_default() / self.setting.link_bytes_per_ms;
        let until_ms = end_ms.max(self.excused_until_ms) + self.bound_ms() + log_ms;
        (end_ms..until_ms).contains(&self.now_ms)
    }

    /// Whether rank 0 may copy a checkpoint that the others overwrite before it is stored.
    fn may_lose_parts(&self) -> bool {
        self.script.copies_best && self.disks.len() > 1 && self.script.shards != Shards::None
    }

    fn check_end(&self) -> Checked {
        match self.now_ms < RUN_MS_MAX {
            true => Ok(()),
            false => Err(Violation::Late("the job doesn't end".to_owned())),
        }
    }

    /// `copies` are the bytes that the member's upload has copied.
    pub(crate) fn check_disk(&mut self, member: u32, copies: u64) -> Checked {
        let index = self.disk_index(member);
        for (path, tag) in std::mem::take(&mut self.disks[index].deleted) {
            self.count("remnants");
            self.model.check_deletion(&self.script, &path, tag)?;
        }
        self.model.largest_bytes = self.model.largest_bytes.max(self.model.disk.bytes());
        let folder = self.model.largest_bytes + self.script.save_bytes();
        // A member learns of a deletion after a round of messages.
        let saves_in_round = 2 * (POLL_MS + self.setting.delay_ms) / self.script.step_ms;
        let on_worker = FOLDERS_ON_WORKER * folder + saves_in_round * self.script.save_bytes();
        match (self.disks[index].bytes() + copies, self.store.bytes()) {
            (bytes, _) if bytes > on_worker => {
                Err(Violation::TooLarge(format!("a worker has {bytes} of {folder}")))
            }
            (_, bytes) if bytes > FOLDERS_ON_REPLICAS * folder => {
                Err(Violation::TooLarge(format!("the replicas have {bytes} of {folder}")))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn check_result(&mut self) -> Checked {
        self.count("completed");
        // The next save overwrites the other members' parts of a renamed folder.
        let may_lack_older = self.has_note && self.script.layout == Layout::Staged;
        let result = self.store.newest().cloned().unwrap_or_default();
        self.model.check_result(&result, &self.store, may_lack_older)
    }

    /// A job may stop only if its program needs a file that no disk has any more.
    pub(crate) fn check_refusal(&mut self, reason: &str) -> Checked {
        self.count("refusals");
        let has_parts = self.disks.len() > 1 && self.script.shards != Shards::None;
        let loses_parts = self.script.copies_best || !self.script.keeps_files();
        match has_parts && loses_parts && !reason.contains("reading") {
            true => Ok(()),
            false => Err(Violation::Late(format!("a right program is stopped: {reason}"))),
        }
    }
}
