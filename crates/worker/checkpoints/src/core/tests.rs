//! Runs the coordinator with members that exist only as listings.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::CheckpointSpec;
use raftgrid_trees::{Digest, Entry, Kind, Piece, Tree, paths};

use super::choice::choose;
use super::coordinator::{Action, Coordinator};
use super::listing::{Content, Seen, Signs, Written};
use super::messages::{Answer, End, Program, Report, Start, Upload, Uploaded};
use super::names;
use super::rules::Rules;

mod shares;

const NS_PER_S: i64 = 1_000_000_000;

/// Two members with one rank each, and separate disks.
struct Gang {
    spec: CheckpointSpec,
    coordinator: Coordinator,
    reports: BTreeMap<u32, Report>,
    lost: BTreeSet<u32>,
    now_s: i64,
    /// The newest snapshot.
    stored: Tree,
    /// All actions except commits.
    said: Vec<Action>,
}

impl Gang {
    fn new() -> Self {
        Self::start(CheckpointSpec::new(), Tree::default(), 0)
    }

    fn start(spec: CheckpointSpec, stored: Tree, now_s: i64) -> Self {
        let rules = Rules::new(&spec, 2, Some(2)).expect("valid globs");
        let coordinator = Coordinator::new(rules, stored.clone(), stored.newest.is_some(), 1);
        let start = |rank: u32| Start { storage: rank.to_string(), ..Start::default() };
        let report = |rank: u32| (rank, Report { start: start(rank), ..Report::default() });
        let reports = BTreeMap::from([report(0), report(1)]);
        let lost = BTreeSet::new();
        let mut gang = Self { spec, coordinator, reports, lost, now_s, stored, said: Vec::new() };
        gang.step();
        gang
    }

    /// Returns the next attempt, whose program has read its checkpoint.
    fn restart(self) -> Self {
        let mut gang = Self::start(self.spec, self.stored, self.now_s);
        gang.report(1).has_resumed = true;
        gang
    }

    fn report(&mut self, rank: u32) -> &mut Report {
        self.reports.get_mut(&rank).expect("a member")
    }

    /// Writes files, each two seconds after the one before it.
    fn write(&mut self, rank: u32, folder: &str, names: &str) {
        for name in names.split(' ') {
            self.now_s += 2;
            let at_ns = self.now_s * NS_PER_S;
            let path = paths::join(folder, name);
            let is_checkable = name.ends_with(".json") || name.ends_with(".ckpt");
            let content = if is_checkable { Content::Whole } else { Content::Unknown };
            let at = self.now_s as u64;
            let listing = &mut self.report(rank).listing;
            let before = listing.written.get(&path).and_then(|written| written.writes);
            let written = |kind| Written {
                entry: Entry { kind, mode: 0o644, modified_ns: at_ns, changed_ns: at_ns },
                signs: Signs { content, ..Signs::default() },
                at,
                born: at,
                writes: Some(before.unwrap_or_default() + 1),
                origin: None,
            };
            for above in paths::ancestors(&path) {
                listing.written.insert(above.to_owned(), written(Kind::Folder));
            }
            if !names::is_side_file(&path) {
                *listing.shapes.entry(names::shape(&path)).or_default() += 1;
            }
            listing.written.insert(path, written(Kind::File { bytes: 1 << 20 }));
            listing.clock = at;
        }
    }

    fn signs(&mut self, rank: u32, path: &str) -> &mut Signs {
        &mut self.report(rank).listing.written.get_mut(path).expect("written").signs
    }

    /// The member has heard of all that the last plan has.
    fn delete(&mut self, rank: u32, top: &str) {
        let seen = self.seen();
        let listing = &mut self.report(rank).listing;
        paths::take_tree(&mut listing.written, top);
        listing.deleted.insert(top.to_owned(), seen);
    }

    fn seen(&self) -> Seen {
        self.coordinator.plan().map(|plan| plan.seen.clone()).unwrap_or_default()
    }

    fn remnants(&self, rank: u32) -> Vec<String> {
        let of_rank = self.coordinator.plan().and_then(|plan| plan.remnants.get(&rank));
        of_rank.into_iter().flatten().cloned().collect()
    }

    fn be_quiet(&mut self) {
        self.now_s += 1;
        for listing in self.reports.values_mut().map(|report| &mut report.listing) {
            listing.clock = self.now_s as u64;
            for written in listing.written.values_mut() {
                written.signs.quiet_at.get_or_insert(listing.clock);
            }
        }
    }

    fn interrupt(&mut self, rank: u32) {
        self.report(rank).seen_while_running = self.seen();
        self.report(rank).program = Program::Interrupted;
    }

    fn save_as_trainer(&mut self, step: u32) {
        let folder = format!("checkpoint-{step}");
        self.write(0, &folder, "model.safetensors training_args.bin optimizer.pt rng_state_0.pth");
        self.write(0, &folder, "trainer_state.json");
        self.write(1, &folder, "rng_state_1.pth");
    }

    fn step(&mut self) {
        let now_ms = self.now_s as u64 * 1_000;
        self.reports.iter().rev().for_each(|(rank, it)| self.coordinator.receive(*rank, it));
        for action in self.coordinator.step(now_ms, &self.lost) {
            match action {
                Action::Commit(commit) => {
                    assert_eq!(commit.tree.check(), Ok(()));
                    self.stored = commit.tree.clone();
                    self.coordinator.committed(commit);
                }
                Action::Discard => {}
                other => self.said.push(other),
            }
        }
    }

    /// Lets a member carry out the order, if there is one.
    fn answer(&mut self, rank: u32) {
        let Some(order) = self.coordinator.plan().and_then(|plan| plan.order.clone()) else {
            return;
        };
        let report = self.report(rank);
        let listing = report.listing.clone();
        let mut files = BTreeMap::new();
        for wanted in order.wanted.get(&rank).into_iter().flatten() {
            let Some(Written { entry, born, .. }) = listing.written.get(&wanted.path) else {
                continue;
            };
            let bytes = entry.file_bytes().unwrap_or_default() as u32;
            let digest = Digest::of(&born.to_le_bytes());
            let pieces = vec![Piece { chunk: *born, offset: 0, bytes, digest }];
            files.insert(wanted.path.clone(), Uploaded { entry: entry.clone(), pieces });
        }
        report.answer = Some(Answer { serial: order.serial, listing, upload: Upload::Done(files) });
    }

    /// Runs until nothing changes. Returns the newest stored checkpoint, or "".
    fn settle(&mut self) -> &str {
        for _ in 0..8 {
            self.step();
            self.answer(0);
            self.answer(1);
        }
        self.stored.newest.as_deref().unwrap_or_default()
    }

    fn top(&self) -> Vec<&str> {
        let all = self.stored.entries.keys().map(String::as_str);
        all.filter(|path| paths::parent(path) == Some("")).collect()
    }

    fn modified_s(&self, path: &str) -> i64 {
        self.stored.entries[path].entry.modified_ns / NS_PER_S
    }

    fn end(&self) -> Option<End> {
        self.coordinator.plan().and_then(|plan| plan.end)
    }

    fn has_said(&self, text: &str) -> bool {
        format!("{:?}", self.said).contains(text)
    }
}

#[test]
fn a_format_is_complete_only_with_its_last_file_however_quiet_it_is() {
    let saves: [(&str, &[(u32, &str)]); 6] = [
        (
            "checkpoint-5",
            &[
                (0, "training_args.bin rng_state_0.pth"),
                (0, "trainer_state.json"),
                (1, "rng_state_1.pth"),
            ],
        ),
        (
            "checkpoint-5",
            &[
                (0, "pytorch_model_fsdp_0/__0_0.distcp pytorch_model_fsdp_0/.metadata"),
                (1, "rng_state_1.pth"),
                (0, "rng_state_0.pth"),
                (0, "trainer_state.json"),
            ],
        ),
        ("step_5", &[(0, "model.safetensors random_states_0.pkl"), (1, "random_states_1.pkl")]),
        ("step-5", &[(0, "__0_0.distcp"), (1, "__1_0.distcp"), (0, ".metadata")]),
        ("last.ckpt", &[(1, "__1_0.distcp"), (0, "__0_0.distcp .metadata"), (0, "meta.pt")]),
        (
            "deepspeed",
            &[
                (0, "tag/mp_rank_00_model_states.pt tag/zero_pp_rank_0_mp_rank_00_optim_states.pt"),
                (0, "latest"),
                (1, "tag/zero_pp_rank_1_mp_rank_00_optim_states.pt"),
            ],
        ),
    ];
    for (folder, writes) in saves {
        let mut gang = Gang::new();
        for (rank, names) in writes {
            assert_eq!(gang.settle(), "", "{folder} without {names}");
            gang.write(*rank, folder, names);
            gang.be_quiet();
        }
        assert_eq!(gang.settle(), folder);
    }
}

#[test]
fn a_marker_needs_no_quiet_but_no_file_may_be_open() {
    let mut gang = Gang::new();
    gang.save_as_trainer(5);
    gang.signs(1, "checkpoint-5/rng_state_1.pth").is_open = true;
    assert_eq!(gang.settle(), "");
    gang.signs(1, "checkpoint-5/rng_state_1.pth").is_open = false;
    assert_eq!(gang.settle(), "checkpoint-5");
}

#[test]
fn a_young_checkpoint_has_the_format_of_its_siblings_and_is_left_out() {
    let mut gang = Gang::new();
    gang.save_as_trainer(5);
    gang.write(0, "checkpoint-10", "model.safetensors");
    gang.write(0, "checkpoint-15", "config.json");
    gang.be_quiet();
    assert_eq!(gang.settle(), "checkpoint-5");
    assert_eq!(gang.top(), ["checkpoint-5"]);
}

#[test]
fn a_file_that_a_callback_adds_is_stored_too() {
    let mut gang = Gang::new();
    gang.save_as_trainer(5);
    gang.settle();
    gang.write(0, "checkpoint-5", "ema.pt");
    gang.be_quiet();
    gang.settle();
    assert!(gang.stored.entries.contains_key("checkpoint-5/ema.pt"));
}

#[test]
fn an_overwritten_checkpoint_never_mixes_two_steps() {
    let mut gang = Gang::new();
    let save = |gang: &mut Gang| {
        gang.write(1, "last", "__1_0.distcp");
        gang.write(0, "last", "__0_0.distcp .metadata");
    };
    save(&mut gang);
    gang.settle();
    let first = gang.stored.entries.clone();
    // No snapshot has the second save. Then rank 0 stalls in the third.
    save(&mut gang);
    gang.write(1, "last", "__1_0.distcp");
    gang.write(0, "", "best.ckpt");
    gang.settle();
    assert!(paths::below(&gang.stored.entries, "last").eq(paths::below(&first, "last")));
    gang.write(0, "last", "__0_0.distcp .metadata");
    assert_eq!(gang.settle(), "last");
    assert_eq!(gang.modified_s("last/.metadata"), gang.now_s);
}

#[test]
fn the_clock_of_another_member_means_nothing() {
    for offset_s in [-3_600, 3_600] {
        let mut gang = Gang::new();
        gang.write(1, "step-5", "__1_0.distcp");
        gang.write(0, "step-5", "__0_0.distcp .metadata");
        for Written { entry, .. } in gang.report(1).listing.written.values_mut() {
            entry.modified_ns += offset_s * NS_PER_S;
            entry.changed_ns += offset_s * NS_PER_S;
        }
        assert_eq!(gang.settle(), "step-5");
    }
}

#[test]
fn a_job_pauses_if_one_rank_is_always_a_save_ahead() {
    let spec = CheckpointSpec { marker: "DONE".into(), ..Default::default() };
    let mut gang = Gang::start(spec, Tree::default(), 0);
    gang.write(1, "last", "shard_1.bin");
    for _ in 0..12 {
        gang.write(0, "last", "shard_0.bin DONE");
        gang.write(1, "last", "shard_1.bin");
        gang.be_quiet();
        gang.settle();
        gang.now_s += 60;
        assert_eq!(gang.settle(), "");
    }
    assert!(gang.has_said("Refuse(\"no save can be stored: last/shard_0.bin and last/shard_1.bin"));
}

#[test]
fn a_quiet_save_waits_for_a_rank_that_has_written_the_saves_before() {
    let mut gang = Gang::new();
    gang.write(0, "step-1", "shard_0.bin");
    gang.write(1, "step-1", "shard_1.bin");
    gang.be_quiet();
    gang.settle();
    let mut gang = gang.restart();
    gang.write(0, "step-2", "shard_0.bin");
    gang.be_quiet();
    assert_eq!(gang.settle(), "step-1");
    gang.write(1, "step-2", "shard_1.bin");
    gang.be_quiet();
    assert_eq!(gang.settle(), "step-2");
}

#[test]
fn saves_without_their_usual_last_file_are_complete_with_the_files_of_all_ranks() {
    let saves = [
        ("step-1", "step-1", "__R_0.distcp __R.metadata"),
        ("global_step1", "", "zero_pp_rank_R_mp_rank_00_optim_states.pt"),
    ];
    for (folder, newest, names) in saves {
        let mut gang = Gang::new();
        for rank in [0, 1] {
            gang.settle();
            assert_eq!(gang.stored.newest, None, "{names}");
            gang.write(rank, folder, &names.replace('R', &rank.to_string()));
            gang.be_quiet();
        }
        gang.settle();
        assert_eq!(gang.stored.newest.as_deref(), Some(newest));
    }
}

#[test]
fn the_newest_save_comes_first_with_the_best_one_that_it_names() {
    let mut gang = Gang::new();
    (1..=4).for_each(|step| gang.save_as_trainer(step));
    gang.signs(0, "checkpoint-4/trainer_state.json").best = Some("checkpoint-2".to_owned());
    gang.step();
    gang.answer(0);
    gang.answer(1);
    gang.step();
    assert_eq!(gang.top(), ["checkpoint-2", "checkpoint-4"]);
    assert_eq!(gang.settle(), "checkpoint-4");
    assert_eq!(gang.top().len(), 4);
}

#[test]
fn an_older_save_with_a_new_ctime_is_uploaded_only_once_more() {
    let mut gang = Gang::new();
    for step in 1..=2 {
        gang.save_as_trainer(step);
        gang.settle();
    }
    for (path, written) in &mut gang.report(0).listing.written {
        written.entry.changed_ns += i64::from(path.starts_with("checkpoint-1/"));
    }
    gang.settle();
    gang.now_s += 60;
    gang.step();
    assert_eq!(gang.coordinator.plan().map(|plan| plan.order.is_none()), Some(true));
}

#[test]
fn a_checkpoint_is_not_stored_without_the_best_model_beside_it() {
    let mut gang = Gang::new();
    gang.write(0, "", "last.ckpt best/model.bin best/head.bin");
    assert_eq!(gang.settle(), "");
    gang.be_quiet();
    assert_eq!(gang.settle(), "last.ckpt");
    assert_eq!(gang.top(), ["best", "last.ckpt"]);
}

#[test]
fn a_rank_that_reads_a_replaced_file_stops_its_job() {
    for is_read_first in [true, false] {
        let mut gang = Gang::new();
        gang.write(0, "", "best.ckpt");
        gang.settle();
        let mut gang = gang.restart();
        gang.report(1).listing.late_reads.insert("best.ckpt".to_owned(), 7);
        let seen = Seen(vec![0, if is_read_first { 7 } else { 6 }]);
        gang.report(0).listing.replaced.insert("best.ckpt".to_owned(), seen);
        gang.settle();
        assert_eq!(gang.has_said("member 1 has read best.ckpt"), !is_read_first);
    }
}

#[test]
fn a_report_that_was_out_of_date_commits_nothing() {
    let mut gang = Gang::new();
    gang.write(1, "step-5", "__1_0.distcp");
    let listing = std::mem::take(&mut gang.report(1).listing);
    gang.write(0, "step-5", "__0_0.distcp .metadata");
    gang.step();
    gang.report(1).listing = listing;
    gang.answer(0);
    gang.answer(1);
    gang.step();
    assert_eq!(gang.stored, Tree::default());
    gang.settle();
    assert!(gang.stored.entries.contains_key("step-5/__1_0.distcp"));
}

#[test]
fn a_deleted_checkpoint_goes_everywhere_but_makes_no_snapshot() {
    let mut gang = Gang::new();
    gang.save_as_trainer(5);
    gang.settle();
    let mut gang = gang.restart();
    for step in [10, 15] {
        let old = format!("checkpoint-{}", step - 5);
        gang.delete(0, &old);
        assert_eq!(gang.settle(), old);
        gang.save_as_trainer(step);
        gang.settle();
        assert_eq!(gang.top(), [format!("checkpoint-{step}")]);
        assert!(gang.remnants(1).contains(&old));
    }
}

#[test]
fn a_deletion_does_not_take_what_another_member_writes_afterwards() {
    for (deleter, writer) in [(0, 1), (1, 0)] {
        let mut gang = Gang::new();
        gang.delete(deleter, "last");
        gang.write(writer, "last", "1.ckpt");
        assert_eq!(gang.settle(), "last/1.ckpt");
        assert!(gang.remnants(writer).is_empty());
    }
}

#[test]
fn each_rank_keeps_its_version_of_a_file_until_only_another_one_writes_it() {
    let mut gang = Gang::new();
    let born = |gang: &Gang, rank| gang.stored.of_member(rank).entries["last.ckpt"].born as i64;
    gang.write(0, "", "last.ckpt");
    gang.write(1, "", "last.ckpt");
    gang.settle();
    assert_eq!([born(&gang, 0), born(&gang, 1)], [2, 4]);
    assert!(gang.stored.with_all_variants().entries.keys().eq([
        "",
        "last.ckpt",
        "last.ckpt.rank-1"
    ]));
    let mut gang = gang.restart();
    for expected in [[2, 4], [8, 8]] {
        gang.write(0, "", "last.ckpt");
        gang.settle();
        assert_eq!([born(&gang, 0), born(&gang, 1)], expected);
    }
}

#[test]
fn members_with_one_disk_have_no_conflict_and_see_each_other_s_open_files() {
    let mut gang = Gang::new();
    gang.report(1).start.storage = "0".to_owned();
    gang.write(0, "", "last.ckpt");
    gang.report(1).listing = gang.report(0).listing.clone();
    gang.signs(1, "last.ckpt").is_open = true;
    assert_eq!(gang.settle(), "");
    gang.signs(1, "last.ckpt").is_open = false;
    assert_eq!(gang.settle(), "last.ckpt");
    assert_eq!(gang.said, []);
}

#[test]
fn logs_and_settings_neither_cause_nor_delay_a_snapshot() {
    let mut gang = Gang::new();
    gang.write(0, "", "config.json hparams.yaml runs/Jan03/events.out.tfevents.1");
    gang.be_quiet();
    gang.settle();
    assert_eq!(gang.stored, Tree::default());
    gang.write(0, "", "model.pt");
    gang.be_quiet();
    gang.write(0, "", "train.log");
    gang.signs(0, "train.log").is_growing = true;
    assert_eq!(gang.settle(), "model.pt");
    assert_eq!(gang.top(), ["config.json", "hparams.yaml", "model.pt", "runs", "train.log"]);
}

#[test]
fn loose_files_are_one_save_and_the_job_warns_if_they_never_rest() {
    let mut gang = Gang::new();
    gang.write(0, "", "model.pt");
    gang.be_quiet();
    for _ in 0..70 {
        gang.write(0, "", "optimizer.pt");
        assert_eq!(gang.settle(), "");
    }
    assert!(gang.has_said("optimizer.pt keeps changing") && gang.said.len() == 1);
}

#[test]
fn one_file_that_is_saved_again_and_again_needs_no_quiet() {
    let mut gang = Gang::new();
    gang.write(0, "", "ckpt.pt");
    gang.signs(0, "ckpt.pt").content = Content::Whole;
    assert_eq!(gang.settle(), "");
    gang.signs(0, "ckpt.pt").is_repeated = true;
    assert_eq!(gang.settle(), "ckpt.pt");
}

#[test]
fn files_that_count_steps_need_no_quiet_but_those_of_ranks_do() {
    let folders = [
        ("epoch_1.pt best.pt epoch_2.pt", "epoch_2.pt"),
        ("epoch_1.pt", ""),
        ("ckpt_0.pt ckpt_1.pt", ""),
        ("epoch_1_rank0.pt epoch_1_rank1.pt", ""),
        ("epoch_1.pt optimizer.pt epoch_2.pt", ""),
    ];
    for (names, newest) in folders {
        let mut gang = Gang::new();
        gang.write(0, "", names);
        names.split(' ').for_each(|name| gang.signs(0, name).content = Content::Whole);
        assert_eq!(gang.settle(), newest, "{names}");
    }
}

#[test]
fn a_pattern_of_a_resume_chooses_from_the_stored_files() {
    let mut gang = Gang::new();
    gang.write(0, "", "net-10.pt net-9.pt other.pt");
    gang.be_quiet();
    assert_eq!(gang.settle(), "other.pt");
    gang.spec.pattern = "net-*".to_owned();
    let choice = choose(&gang.stored, &Rules::new(&gang.spec, 2, None).expect("a valid glob"));
    assert_eq!(choice.newest.as_deref(), Some("net-9.pt"));
}

#[test]
fn a_folder_that_the_program_does_not_create_gives_a_warning() {
    let mut gang = Gang::new();
    gang.settle();
    assert_eq!(gang.said, []);
    gang.now_s += 121;
    gang.settle();
    assert!(gang.has_said("hasn't created"));
    gang.write(0, "", "model.pt");
    gang.settle();
    gang.now_s += 121;
    gang.settle();
    assert!(gang.has_said("model.pt keeps changing"));
}

#[test]
fn a_job_can_name_a_marker_and_a_pattern() {
    let spec =
        CheckpointSpec { marker: "done.*".into(), pattern: "step-*".into(), ..Default::default() };
    let mut gang = Gang::start(spec, Tree::default(), 0);
    gang.write(0, "run-1/step-5", "model.pt");
    gang.write(0, "run-1/export-5", "model.pt done.log");
    gang.be_quiet();
    assert_eq!(gang.settle(), "");
    gang.write(0, "run-1/step-5", "done.log");
    gang.write(0, "run-1/export-6", "model.pt done.log");
    assert_eq!(gang.settle(), "run-1/step-5");
}

#[test]
fn a_save_without_a_read_of_the_restored_checkpoint_is_refused() {
    let mut gang = Gang::new();
    gang.save_as_trainer(10);
    gang.settle();
    let mut gang = gang.restart();
    gang.report(1).has_resumed = false;
    gang.save_as_trainer(5);
    assert_eq!(gang.settle(), "checkpoint-10");
    assert!(gang.has_said("without reading the restored checkpoint checkpoint-10"));
}

#[test]
fn after_a_failure_only_what_is_proven_complete_is_stored() {
    let mut gang = Gang::new();
    gang.interrupt(1);
    gang.interrupt(0);
    gang.step();
    // The last save shows only in the answers.
    gang.save_as_trainer(5);
    gang.write(0, "", "loose.pt");
    gang.settle();
    assert_eq!((gang.top(), gang.end()), (vec!["checkpoint-5"], Some(End::Interrupted(Some(1)))));
}

#[test]
fn the_end_of_all_programs_stores_everything() {
    let mut gang = Gang::new();
    gang.write(0, "", "model.pt checkpoint-5/training_args.bin");
    gang.report(0).program = Program::Succeeded;
    gang.settle();
    assert_eq!(gang.end(), None);
    gang.report(1).program = Program::Succeeded;
    gang.settle();
    assert_eq!((gang.top(), gang.end()), (vec!["checkpoint-5", "model.pt"], Some(End::Complete)));
}

#[test]
fn a_single_file_is_stored_if_it_is_first_seen_after_the_end_of_all_programs() {
    let mut gang = Gang::new();
    gang.write(0, "", "");
    gang.report(0).program = Program::Succeeded;
    gang.report(1).program = Program::Succeeded;
    gang.settle();
    assert_eq!(Vec::from_iter(gang.stored.entries.keys()), [""]);
    assert_eq!((gang.end(), gang.said), (Some(End::Complete), vec![]));
}

#[test]
fn a_lost_member_ends_a_snapshot_only_if_it_has_not_done_its_part() {
    for has_answered in [false, true] {
        let mut gang = Gang::new();
        gang.save_as_trainer(5);
        gang.step();
        if has_answered {
            gang.answer(1);
        }
        gang.lost.insert(1);
        gang.answer(0);
        gang.step();
        gang.step();
        assert_eq!(gang.stored.newest.is_some(), has_answered);
        assert_eq!(gang.end(), Some(End::Interrupted(None)));
    }
}

#[test]
fn no_program_starts_before_all_members_are_ready_at_the_same_path() {
    let rules = Rules::new(&CheckpointSpec::new(), 2, None).expect("no globs");
    let mut coordinator = Coordinator::new(rules, Tree::default(), false, 1);
    coordinator.receive(0, &Report::default());
    assert_eq!(coordinator.step(0, &BTreeSet::new()), []);
    let start = Start { root: "/other".into(), ..Start::default() };
    coordinator.receive(1, &Report { start, ..Report::default() });
    assert!(matches!(coordinator.step(0, &BTreeSet::new())[..], [Action::Refuse(_)]));
    assert_eq!(coordinator.plan(), None);
}

#[test]
fn the_placeholder_means_the_checkpoint_and_not_what_is_around_it() {
    let folders = [
        ("run-7/step-5/model.pt run-7/step-5/optimizer.pt", "run-7/step-5"),
        ("step-5/model.ckpt step-5/optimizer.ckpt", "step-5"),
        ("step-5/rank0/a.pt step-5/rank1/a.pt", "step-5"),
        ("step-5/model/__0_0.distcp step-5/model/.metadata step-5/extra.pt", "step-5"),
        ("exp1/last/__0_0.distcp exp1/last/.metadata", "exp1/last"),
        (
            "tensorboard/version_0/checkpoints/last.ckpt",
            "tensorboard/version_0/checkpoints/last.ckpt",
        ),
        ("ckpt.pt samples_100/x.npy done.txt", "ckpt.pt"),
        ("epoch_2.pt best.pt final.pt model.pt", "epoch_2.pt"),
        ("schema.pt ema.pt", "schema.pt"),
        ("last.pt best.ckpt", "last.pt"),
        ("step-5/model.pt best-step-4/model.pt", "step-5"),
        ("best.pt", "best.pt"),
        ("step-100/state.pt step-200/state.pt step-100/scores.json", "step-200"),
        ("epoch_2.pt epoch_1.pt", "epoch_2.pt"),
        ("epoch_9.pt epoch_1.pt epoch_2.pt", "epoch_2.pt"),
        ("ckpt-1/model.pt ckpt-0/model.pt ckpt-1/scores.pt", "ckpt-0"),
        ("last.pt export-100/model.safetensors", "last.pt"),
        ("last.pt hf-100/model.safetensors", "last.pt"),
        ("rank0/last.pt rank1/last.pt", "rank1/last.pt"),
    ];
    for (names, newest) in folders {
        let mut gang = Gang::new();
        gang.write(0, "", names);
        gang.be_quiet();
        assert_eq!(gang.settle(), newest);
    }
}

#[test]
fn the_choice_is_unclear_between_two_kinds_of_weights() {
    for (names, rival) in [("a-1/net.pt b-1/net.pt", Some("a-1")), ("a-1/net.pt a-2/net.pt", None)]
    {
        let mut gang = Gang::new();
        gang.write(0, "", names);
        gang.be_quiet();
        gang.settle();
        let rules = Rules::new(&gang.spec, 2, None).expect("no globs");
        assert_eq!(choose(&gang.stored, &rules).rival.as_deref(), rival);
    }
}

#[test]
fn only_new_weights_show_that_a_program_has_not_resumed() {
    let mut gang = Gang::new();
    gang.write(0, "", "ckpt.pt samples_100/x.npy");
    gang.be_quiet();
    gang.settle();
    let mut gang = gang.restart();
    gang.report(1).has_resumed = false;
    for (name, is_refused) in [("params.json", false), ("ckpt.pt", true)] {
        gang.write(0, "", name);
        gang.be_quiet();
        gang.settle();
        assert_eq!(gang.has_said("without reading"), is_refused);
    }
}

#[test]
fn a_rank_that_waits_for_a_failed_one_is_not_quiet() {
    let mut gang = Gang::new();
    gang.write(0, "step-5", "rank0.pt");
    gang.step();
    gang.interrupt(1);
    gang.be_quiet();
    assert_eq!(gang.settle(), "");
}

#[test]
fn a_pointer_is_not_stored_before_the_checkpoint_that_it_names() {
    let mut gang = Gang::new();
    gang.write(0, "iter_100", "model.pt");
    gang.be_quiet();
    gang.write(0, "", "iter_200/model.pt latest");
    let latest = gang.report(0).listing.written.get_mut("latest").expect("written");
    latest.entry.kind = Kind::File { bytes: 3 };
    assert_eq!(gang.settle(), "");
    gang.be_quiet();
    assert_eq!(gang.settle(), "iter_200");
}
