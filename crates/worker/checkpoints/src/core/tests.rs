//! Runs the coordinator with members that exist only as listings.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::CheckpointSpec;

use super::coordinator::{Action, Coordinator};
use super::listing::{Content, Entry, Kind, Signs, Written};
use super::manifest::{Manifest, Stored};
use super::messages::{Answer, End, Program, Report, Upload};
use super::paths;
use super::rules::Rules;

const NS_PER_S: i64 = 1_000_000_000;

/// Two members with one rank each, and separate disks.
struct Gang {
    spec: CheckpointSpec,
    coordinator: Coordinator,
    reports: BTreeMap<u32, Report>,
    lost: BTreeSet<u32>,
    now_s: i64,
    /// The newest snapshot.
    stored: Manifest,
    /// All actions except commits.
    said: Vec<Action>,
}

impl Gang {
    fn new() -> Self {
        Self::start(CheckpointSpec::new(), Manifest::default(), 0)
    }

    fn start(spec: CheckpointSpec, stored: Manifest, now_s: i64) -> Self {
        let rules = Rules::new(&spec, 2, Some(2)).expect("valid globs");
        let coordinator = Coordinator::new(rules, stored.clone(), stored.newest.is_some(), 1);
        let report = |rank: u32| (rank, Report { storage: rank.to_string(), ..Report::default() });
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
            let written = |kind| Written {
                entry: Entry { kind, mode: 0o644, modified_ns: at_ns, changed_ns: at_ns },
                signs: Signs { content, ..Signs::default() },
            };
            let listing = &mut self.report(rank).listing;
            for above in paths::ancestors(&path) {
                listing.written.insert(above.to_owned(), written(Kind::Folder));
                listing.deleted.remove(above);
            }
            listing.written.insert(path, written(Kind::File { bytes: 1 << 20 }));
        }
    }

    fn signs(&mut self, rank: u32, path: &str) -> &mut Signs {
        &mut self.report(rank).listing.written.get_mut(path).expect("written").signs
    }

    fn delete(&mut self, rank: u32, top: &str) {
        self.now_s += 2;
        let at_ns = self.now_s * NS_PER_S;
        let listing = &mut self.report(rank).listing;
        listing.written.retain(|path, _| path != top && !path.starts_with(&format!("{top}/")));
        listing.deleted.insert(top.to_owned(), at_ns);
    }

    fn be_quiet(&mut self) {
        let all = self.reports.values_mut().flat_map(|it| it.listing.written.values_mut());
        all.for_each(|written| written.signs.is_quiet = true);
    }

    fn save_as_trainer(&mut self, step: u32) {
        let folder = format!("checkpoint-{step}");
        self.write(0, &folder, "model.safetensors training_args.bin optimizer.pt rng_state_0.pth");
        self.write(0, &folder, "trainer_state.json");
        self.write(1, &folder, "rng_state_1.pth");
    }

    fn step(&mut self) {
        let now_ms = self.now_s as u64 * 1_000;
        for action in self.coordinator.step(now_ms, &self.reports, &self.lost) {
            let Action::Commit { manifest, .. } = action else {
                self.said.push(action);
                continue;
            };
            self.stored = Manifest::parse(&manifest.to_bytes()).expect("a valid manifest");
            self.coordinator.committed(manifest);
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
            let entry = listing.written.get(&wanted.path).map(|written| written.entry.clone());
            files
                .extend(entry.map(|entry| (wanted.path.clone(), Stored { entry, chunks: vec![] })));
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
fn a_member_whose_clock_is_ahead_only_delays_a_snapshot() {
    let mut gang = Gang::new();
    gang.write(0, "step-5", "__0_0.distcp .metadata");
    gang.write(1, "step-5", "__1_0.distcp");
    assert_eq!(gang.settle(), "");
    gang.be_quiet();
    assert_eq!(gang.settle(), "step-5");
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
    assert_eq!(gang.stored, Manifest::default());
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
        assert!(gang.coordinator.plan().is_some_and(|plan| plan.deleted.contains_key(&old)));
    }
}

#[test]
fn a_deletion_does_not_take_what_another_member_writes_afterwards() {
    for (deleter, writer) in [(0, 1), (1, 0)] {
        let mut gang = Gang::new();
        gang.delete(deleter, "last");
        gang.write(writer, "last", "1.ckpt");
        assert_eq!(gang.settle(), "last/1.ckpt");
        assert!(gang.coordinator.plan().is_some_and(|plan| plan.deleted.is_empty()));
    }
}

#[test]
fn the_lowest_rank_wins_and_an_untouched_copy_never_counts() {
    let mut gang = Gang::new();
    gang.write(0, "", "last.ckpt");
    gang.write(1, "", "last.ckpt");
    gang.settle();
    assert_eq!(gang.modified_s("last.ckpt"), gang.now_s - 2);
    assert!(gang.has_said("lowest rank"));
    let mut gang = gang.restart();
    gang.write(1, "", "last.ckpt");
    gang.settle();
    assert_eq!((gang.modified_s("last.ckpt"), gang.said.len()), (gang.now_s, 0));
}

#[test]
fn members_with_one_disk_have_no_conflict_and_see_each_other_s_open_files() {
    let mut gang = Gang::new();
    gang.report(1).storage = "0".to_owned();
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
    assert_eq!(gang.stored, Manifest::default());
    gang.write(0, "", "model.pt");
    gang.be_quiet();
    gang.write(0, "", "train.log");
    gang.signs(0, "train.log").is_open = true;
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
    gang.signs(0, "ckpt.pt").is_rewritten = true;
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
    gang.write(0, "", "net-9.pt net-10.pt export.pt");
    gang.be_quiet();
    assert_eq!(gang.settle(), "export.pt");
    gang.spec.pattern = "net-*".to_owned();
    gang.stored.apply_pattern(&Rules::new(&gang.spec, 2, None).expect("a valid glob"));
    assert_eq!(gang.stored.newest.as_deref(), Some("net-10.pt"));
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
    let mut gang = Gang::start(spec, Manifest::default(), 0);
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
    gang.write(0, "", "loose.pt");
    gang.report(1).program = Program::Interrupted(1);
    gang.report(0).program = Program::Interrupted(2);
    gang.step();
    // The last save shows only in the answers.
    gang.save_as_trainer(5);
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
    let mut coordinator = Coordinator::new(rules, Manifest::default(), false, 1);
    let mut reports = BTreeMap::from([(0, Report::default())]);
    assert_eq!(coordinator.step(0, &reports, &BTreeSet::new()), []);
    reports.insert(1, Report { root: "/other".into(), ..Report::default() });
    assert!(matches!(coordinator.step(0, &reports, &BTreeSet::new())[..], [Action::Refuse(_)]));
    assert_eq!(coordinator.plan(), None);
}

#[test]
fn no_path_of_a_manifest_leads_out_of_its_folder() {
    let parses = |entries: &[(&str, Kind)]| {
        let stored = |(path, kind): &(&str, Kind)| {
            let entry = Entry { kind: kind.clone(), mode: 0, modified_ns: 0, changed_ns: 0 };
            ((*path).to_owned(), Stored { entry, chunks: Vec::new() })
        };
        let entries = [("", Kind::Folder)].iter().chain(entries).map(stored).collect();
        Manifest::parse(&Manifest { entries, ..Manifest::default() }.to_bytes()).is_ok()
    };
    assert!(parses(&[("a", Kind::Folder), ("a/b", Kind::Folder)]));
    assert!(!parses(&[("a", Kind::Link { target: "/etc".into() }), ("a/b", Kind::Folder)]));
    assert!(!parses(&[("", Kind::Link { target: "/etc".into() })]));
    assert!(!parses(&[("..", Kind::Folder)]) && !parses(&[("/etc", Kind::Folder)]));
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
    ];
    for (names, newest) in folders {
        let mut gang = Gang::new();
        gang.write(0, "", names);
        gang.be_quiet();
        assert_eq!(gang.settle(), newest);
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
    gang.report(1).program = Program::Interrupted((gang.now_s + 1) * NS_PER_S);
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
