//! Follows and restores real folders.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use raftgrid_proto::v1::CheckpointSpec;
use raftgrid_trees::{Digest, Piece, Stored, Tree, paths};
use tempfile::TempDir;

use super::journal;
use super::local_disk::{LocalDisk, is_local};
use super::open_files::open_for_writing;
use super::restore::{Restore, missing};
use super::scan::scan;
use crate::core::disk::Event;
use crate::core::known::KnownFiles;
use crate::core::listing::{Content, Listing};
use crate::core::member::{Member, Moment};
use crate::core::messages::{Program, Start};
use crate::core::record::Record;
use crate::core::restore::{Steps, Storage};
use crate::core::rules::Rules;
use crate::core::share::Share;

const QUIET_MS: u64 = 10;
/// A first entry, and a last record without a comment.
const ZIP: &[u8] = b"PK\x03\x04....PK\x05\x06................\0\0";

fn folder(files: &[&str]) -> (TempDir, PathBuf) {
    let outer = tempfile::tempdir().expect("a folder");
    let root = outer.path().canonicalize().expect("it exists").join("out");
    files.iter().for_each(|path| write(&root, path, path.as_bytes()));
    (outer, root)
}

fn write(root: &Path, path: &str, bytes: &[u8]) {
    let location = paths::locate(root, path);
    fs::create_dir_all(location.parent().expect("it has one")).expect("writable");
    fs::write(location, bytes).expect("writable");
}

/// Returns a tree of the folder, and the bytes of its chunks by their ids.
fn snapshot(root: &Path) -> (Tree, Vec<Vec<u8>>) {
    let mut tree = Tree { root: root.display().to_string(), ..Tree::default() };
    let mut store = Vec::new();
    for (path, entry) in scan(root).expect("readable") {
        let mut pieces = Vec::new();
        if entry.file_bytes() > Some(0) {
            let bytes = fs::read(paths::locate(root, &path)).expect("readable");
            let chunk = store.len() as u64;
            let digest = Digest::of(&bytes);
            pieces.push(Piece { chunk, offset: 0, bytes: bytes.len() as u32, digest });
            store.push(bytes);
        }
        tree.entries.insert(path, Stored { pieces, ..Stored::new(entry, 0, 1) });
    }
    (tree, store)
}

/// Returns how many files it has fetched.
fn restore(root: &Path, stored: &(Tree, Vec<Vec<u8>>)) -> usize {
    restore_on(Storage::Private, root, stored)
}

fn restore_on(storage: Storage<'_>, root: &Path, (tree, store): &(Tree, Vec<Vec<u8>>)) -> usize {
    let restore = Restore { root, tree, storage };
    let steps = restore.prepare().expect("writable");
    for (path, stored) in missing(&steps) {
        let pieces = stored.pieces.iter().map(|piece| store[piece.chunk as usize].as_slice());
        write(root, path, &Vec::from_iter(pieces).concat());
    }
    restore.finish(&steps).expect("writable");
    missing(&steps).count()
}

fn rules() -> Rules {
    let spec = CheckpointSpec { quiet_ms: QUIET_MS, ..CheckpointSpec::default() };
    Rules::new(&spec, 1, None).expect("no globs")
}

fn files(root: &Path) -> Vec<String> {
    let all = scan(root).expect("readable").into_iter();
    all.filter(|(_, entry)| entry.file_bytes().is_some()).map(|(path, _)| path).collect()
}

struct Tracker(Member, LocalDisk);

impl Tracker {
    fn start(root: &Path, given: &Tree) -> Self {
        let mut disk = LocalDisk::watched(root.to_owned()).expect("Linux has inotify");
        let member =
            Member::start(&mut disk, 0, &Share::whole(given, 0), Start::default(), &rules());
        Self(member.expect("readable"), disk)
    }
}

fn look(Tracker(member, disk): &mut Tracker, now_ms: u64, can_be_quiet: bool) -> Listing {
    let moment = Moment { now_ms, can_be_quiet };
    member.may_have_open_files(disk, now_ms, None).expect("readable");
    member.look(disk, moment, Program::Running, &BTreeSet::new()).expect("readable");
    member.report().listing.clone()
}

#[test]
fn a_restore_keeps_times_and_links_and_downloads_only_what_is_wrong() {
    let (_outer, root) = folder(&["step-1/a", "step-1/b", "step-2/a"]);
    symlink(root.join("step-2"), root.join("last")).expect("writable");
    let stored = snapshot(&root);
    write(&root, "step-1/a", b"step-1/x");
    write(&root, "step-3/torn", b"");
    assert_eq!(restore(&root, &stored), 1);
    let without_ctime = |tree: &Tree| {
        let describe =
            |it: &Stored| (it.entry.kind.clone(), it.entry.modified_ns, it.pieces.clone());
        Vec::from_iter(tree.entries.iter().map(|(path, it)| (path.clone(), describe(it))))
    };
    assert_eq!(without_ctime(&snapshot(&root).0), without_ctime(&stored.0));

    let (_other, elsewhere) = folder(&[]);
    restore(&elsewhere, &stored);
    assert_eq!(elsewhere.join("last").canonicalize().ok(), Some(elsewhere.join("step-2")));
}

#[test]
fn the_checkpoint_folder_may_be_one_file() {
    let (_outer, root) = folder(&[""]);
    write(&root, "", b"model");
    let (_other, elsewhere) = folder(&[]);
    restore(&elsewhere, &snapshot(&root));
    assert_eq!(fs::read(elsewhere).expect("a file"), b"model");
}

#[test]
fn a_listing_has_only_changes_and_remembers_deleted_folders() {
    let (_outer, root) = folder(&["given/a", "given/b"]);
    let (given, _) = snapshot(&root);
    write(&root, "with-the-code", b"");
    let mut tracker = Tracker::start(&root, &given);
    write(&root, "step-1/a", b"");
    let listing = look(&mut tracker, 0, true);
    assert!(listing.written["with-the-code"].signs.is_inherited);
    assert!(listing.written.contains_key("step-1/a") && !listing.written.contains_key("given/a"));
    fs::remove_dir_all(root.join("step-1")).expect("writable");
    fs::remove_file(root.join("given/a")).expect("writable");
    assert!(look(&mut tracker, 1, true).deleted.keys().eq(["given/a", "step-1"]));
}

#[test]
fn a_file_is_quiet_only_while_its_program_runs() {
    let (_outer, root) = folder(&[]);
    let mut tracker = Tracker::start(&root, &Tree::default());
    write(&root, "a", b"");
    let moments = [(0, true), (QUIET_MS - 1, true), (QUIET_MS, false), (QUIET_MS, true)];
    let quiet = moments.map(|(now_ms, runs)| {
        look(&mut tracker, now_ms, runs).written["a"].signs.quiet_at.is_some()
    });
    assert_eq!(quiet, [false, false, false, true]);
}

#[test]
fn an_archive_without_its_end_is_torn() {
    let (_outer, root) = folder(&[]);
    let mut tracker = Tracker::start(&root, &Tree::default());
    let files: [(&str, &[u8], Content); 5] = [
        ("whole.pt", ZIP, Content::Whole),
        ("torn.pt", &ZIP[..ZIP.len() - 1], Content::Torn),
        ("other.pt", b"pickle", Content::Unknown),
        ("whole.json", br#"{"loss": NaN, "norm": -Infinity}"#, Content::Whole),
        ("torn.json", br#"{"loss": "#, Content::Unknown),
    ];
    for (path, bytes, content) in files {
        write(&root, path, bytes);
        assert_eq!(look(&mut tracker, 0, true).written[path].signs.content, content, "{path}");
    }
}

#[test]
fn writes_are_counted_also_between_two_looks_and_in_a_folder_that_is_renamed() {
    let (_outer, root) = folder(&[]);
    fs::create_dir_all(&root).expect("writable");
    let mut tracker = Tracker::start(&root, &Tree::default());
    for step in ["step-1", "step-2"] {
        write(&root, "tmp/shard", b"x");
        fs::rename(root.join("tmp"), root.join(step)).expect("writable");
        look(&mut tracker, 0, true);
    }
    for _ in 0..3 {
        File::options().create(true).append(true).open(root.join("last")).expect("writable");
        write(&root, "last", b"x");
        write(&root, "part", b"x");
        fs::rename(root.join("part"), root.join("marker")).expect("writable");
    }
    let written = look(&mut tracker, 0, true).written;
    let counts = ["step-1/shard", "step-2/shard", "last", "marker"].map(|it| written[it].writes);
    assert_eq!(counts, [1, 2, 3, 3].map(Some));
    assert_eq!(written["step-2"].origin.as_ref().map(|it| it.path.as_str()), Some("tmp"));
}

#[test]
fn a_copy_of_a_folder_has_its_times_and_its_bytes() {
    let (_outer, root) = folder(&[]);
    let mut tracker = Tracker::start(&root, &Tree::default());
    for (path, bytes) in [("last/a", b"1"), ("best/a", b"1"), ("other/a", b"2")] {
        write(&root, path, bytes);
        let file = File::options().write(true).open(root.join(path)).expect("writable");
        file.set_modified(std::time::UNIX_EPOCH).expect("ours");
        drop(file);
        look(&mut tracker, 0, true);
    }
    let written = look(&mut tracker, 0, true).written;
    assert_eq!(
        ["last", "best", "other"].map(|it| written[it].origin.is_some()),
        [false, true, false]
    );
}

#[test]
fn settings_are_read_from_the_pickle_of_torch_save() {
    let (_outer, root) = folder(&[]);
    let mut tracker = Tracker::start(&root, &Tree::default());
    let loads = b"X\x16\0\0\0load_best_model_at_endq\x07\x88";
    write(&root, "a/training_args.bin", loads);
    write(
        &root,
        "b/training_args.bin",
        &[&loads[..], b"X\x11\0\0\0save_on_each_noder....\x88"].concat(),
    );
    write(&root, "last.ckpt", b"X\x0f\0\0\0best_model_pathq\x01X\x0a\0\0\0out/3.ckptq\x02");
    let written = look(&mut tracker, 0, true).written;
    assert!(written["a/training_args.bin"].signs.loads_best);
    assert!(!written["b/training_args.bin"].signs.loads_best);
    assert_eq!(written["last.ckpt"].signs.best.as_deref(), Some("3.ckpt"));
}

#[test]
fn a_restore_at_an_absolute_path_deletes_only_the_job_s_own_saves() {
    let (_outer, root) = folder(&["step-1/a.pt", "last.pt"]);
    let mut stored = snapshot(&root);
    stored.0.newest = Some("step-1".to_owned());
    for path in ["step-2/a.pt", "last.pt", "during.md", "export/during.pt"] {
        write(&root, path, b"while the job runs");
    }
    let record = Record::default().updated(&scan(&root).expect("readable"), false);
    for path in ["step-3/a.pt", "later.md"] {
        write(&root, path, b"after the last look");
    }
    restore_on(Storage::Local(&record), &root, &stored);
    assert_eq!(
        files(&root),
        ["during.md", "export/during.pt", "last.pt", "later.md", "step-1/a.pt"]
    );
    assert_eq!(files(&root.with_file_name("out.raftgrid-aside")), ["1/step-3/a.pt"]);

    let record = record.updated(&scan(&root).expect("readable"), true);
    write(&root, "step-9/a.pt", b"of a person");
    write(&root, "last.pt", b"of a person");
    assert_eq!(restore_on(Storage::Local(&record), &root, &stored), 0);
    assert!(root.join("step-9/a.pt").exists());
}

#[test]
fn a_checkpoint_that_a_person_has_deleted_returns_only_if_no_other_is_left() {
    let (_outer, root) = folder(&["step-1/state.pt", "step-2/state.pt"]);
    let (mut given, _) = snapshot(&root);
    given.newest = Some("step-2".to_owned());
    let record = Record::default().updated(&scan(&root).expect("readable"), true);
    for (deleted, newest) in [("step-2", "step-1"), ("step-1", "step-2")] {
        fs::remove_dir_all(root.join(deleted)).expect("writable");
        for storage in [Storage::Local(&record), Storage::Shared(&record, "")] {
            let wanted = storage.wanted(&mut LocalDisk::idle(root.clone()), &given, &rules());
            assert_eq!(wanted.expect("readable").newest.as_deref(), Some(newest));
        }
    }
}

#[test]
fn only_files_that_are_open_for_writing_are_found() {
    let (_outer, root) = folder(&["read"]);
    let _reader = File::open(root.join("read")).expect("readable");
    let _writer = File::create(root.join("written")).expect("writable");
    assert_eq!(open_for_writing(&root), BTreeSet::from(["written".to_owned()]));
}

#[test]
fn to_overwrite_a_checkpoint_or_to_read_a_log_is_not_to_resume() {
    let (_outer, root) = folder(&["first.pt", "second.pt", "third.pt", "train.log"]);
    let mut tracker = Tracker::start(&root, &snapshot(&root).0);
    let mut has_resumed = || {
        look(&mut tracker, 0, true);
        tracker.0.report().has_resumed
    };
    write(&root, "first.pt", b"new");
    fs::rename(root.join("third.pt"), root.join("previous.pt")).expect("writable");
    for name in ["first.pt", "previous.pt", "train.log"] {
        fs::read(root.join(name)).expect("readable");
    }
    assert!(!has_resumed());
    let _mapped = File::open(root.join("second.pt")).expect("readable");
    assert!(has_resumed());
}

#[test]
fn a_read_before_the_program_starts_is_not_to_resume() {
    let (_outer, root) = folder(&["last.pt"]);
    let mut tracker = Tracker::start(&root, &snapshot(&root).0);
    fs::read(root.join("last.pt")).expect("readable");
    tracker.0.forget_reads(&mut tracker.1);
    look(&mut tracker, 0, true);
    assert!(!tracker.0.report().has_resumed);
}

#[test]
fn a_folder_is_scanned_only_after_a_change_or_when_a_file_becomes_quiet() {
    let (_outer, root) = folder(&["a"]);
    let mut tracker = Tracker::start(&root, &Tree::default());
    let mut scans = |now_ms| {
        look(&mut tracker, now_ms, true);
        !tracker.0.is_idle()
    };
    let always = !is_local(&root);
    assert_eq!([0, 1].map(&mut scans), [true, always]);
    fs::read(root.join("a")).expect("readable");
    assert_eq!(scans(2), always);
    File::open(root.join("a")).and_then(|it| it.set_modified(std::time::UNIX_EPOCH)).expect("ours");
    assert_eq!([3, 4, 3 + QUIET_MS, 4 + QUIET_MS].map(&mut scans), [true, always, true, always]);
}

#[test]
fn a_broken_restore_keeps_a_file_of_the_right_size_unless_it_has_another_link() {
    let (outer, root) = folder(&["alone", "linked"]);
    let (tree, _) = snapshot(&root);
    write(&root, "alone", b"al...");
    write(&root, "linked", b"li....");
    fs::hard_link(root.join("linked"), outer.path().join("of a person")).expect("writable");
    let steps = Restore { root: &root, tree: &tree, storage: Storage::Private }.prepare();
    assert_eq!(missing(&steps.expect("writable")).count(), 2);
    assert_eq!(files(&root), ["alone"]);
}

#[test]
fn a_known_file_is_not_read_until_it_changes() {
    let (_outer, origin) = folder(&["a", "b", "c"]);
    let (tree, _) = snapshot(&origin);
    // Only a restore that reads these files would find them wrong.
    let (_other, root) = folder(&[]);
    ["a", "b", "c"].iter().for_each(|path| write(&root, path, b"?"));
    // The last restore has kept `c` as a person's file.
    let stamp = ["a", "b"].map(|path| (path.to_owned(), tree.entries[path].entry.clone()));
    let last = Steps { stamp: stamp.into(), ..Steps::default() };
    let known = KnownFiles::after_restore(&tree, &last, &scan(&root).expect("readable"));
    File::open(root.join("b")).and_then(|it| it.set_modified(std::time::UNIX_EPOCH)).expect("ours");
    let steps =
        Restore { root: &root, tree: &tree, storage: Storage::Private }.prepare_with(&known);
    assert!(missing(&steps.expect("writable")).map(|(path, _)| path).eq(["b", "c"]));
}

#[test]
fn a_file_of_another_rank_with_the_same_times_is_not_taken_for_the_own_one() {
    let (_outer, root) = folder(&["rng"]);
    let (mut tree, _) = snapshot(&root);
    let stored = tree.entries.get_mut("rng").expect("listed");
    let other = Piece { digest: Digest::of(b"own"), ..stored.pieces[0] };
    stored.variants.push(Stored { writer: 1, pieces: vec![other], ..stored.clone() });
    for (rank, fetched) in [(0, 0), (1, 1)] {
        let tree = &Share::whole(&tree, rank).tree;
        let steps = Restore { root: &root, tree, storage: Storage::Private }.prepare();
        assert_eq!(missing(&steps.expect("writable")).count(), fetched);
    }
}

/// The journal adds the watch of a new folder while the program writes there. In some of these
/// folders, that happens between the creation of a file and the event that it is open.
#[test]
fn a_file_in_a_new_folder_counts_as_written_once() {
    let (_outer, root) = folder(&["first"]);
    let journal = journal::start(&root).expect("Linux has inotify");
    for step in 0..1_000 {
        let paths = Vec::from_iter((0..8).map(|shard| format!("step-{step}/shard-{shard}")));
        paths.iter().for_each(|path| write(&root, path, b"weights"));
        let mut events = journal.take();
        events.sort_by_key(|event| format!("{event:?}"));
        assert_eq!(events, Vec::from_iter(paths.into_iter().map(Event::Written)));
        fs::remove_dir_all(root.join(format!("step-{step}"))).expect("writable");
        journal.take();
    }
}
