//! Follows and restores real folders.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::chunks::sha256;
use super::open_files::open_for_writing;
use super::reads::ReadWatch;
use super::restore::Restore;
use super::scan::{locate, scan};
use super::tracker::{Moment, Tracker};
use crate::core::listing::{Content, Listing};
use crate::core::manifest::{Chunk, Manifest, Stored};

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
    let location = locate(root, path);
    fs::create_dir_all(location.parent().expect("it has one")).expect("writable");
    fs::write(location, bytes).expect("writable");
}

/// Returns a manifest of the folder, and the bytes of its chunks by their ids.
fn snapshot(root: &Path) -> (Manifest, Vec<Vec<u8>>) {
    let mut manifest = Manifest { root: root.display().to_string(), ..Manifest::default() };
    let mut store = Vec::new();
    for (path, entry) in scan(root).expect("readable") {
        let mut chunks = Vec::new();
        if entry.file_bytes().is_some() {
            let bytes = fs::read(locate(root, &path)).expect("readable");
            chunks.push(Chunk { artifact_id: store.len() as u64, sha256: sha256(&bytes) });
            store.push(bytes);
        }
        manifest.entries.insert(path, Stored { entry, chunks });
    }
    (manifest, store)
}

/// Returns how many chunks it has downloaded.
fn restore(root: &Path, (manifest, store): &(Manifest, Vec<Vec<u8>>)) -> usize {
    let mut downloads = 0;
    let download = |chunk: &Chunk, file: &mut File| -> io::Result<()> {
        downloads += 1;
        file.write_all(&store[chunk.artifact_id as usize])
    };
    Restore { root, manifest, keeps_others: false }.run(download).expect("writable");
    downloads
}

fn look(tracker: &mut Tracker, now_ms: u64, can_be_quiet: bool) -> Listing {
    let moment = Moment { now_ms, wall_ns: i64::MAX, can_be_quiet };
    tracker.look(moment, &BTreeSet::new()).expect("readable")
}

#[test]
fn a_restore_keeps_times_and_links_and_downloads_only_what_is_wrong() {
    let (_outer, root) = folder(&["step-1/a", "step-1/b", "step-2/a"]);
    symlink(root.join("step-2"), root.join("last")).expect("writable");
    let stored = snapshot(&root);
    write(&root, "step-1/a", b"step-1/x");
    write(&root, "step-3/torn", b"");
    assert_eq!(restore(&root, &stored), 1);
    let without_ctime = |manifest: &Manifest| {
        let describe =
            |it: &Stored| (it.entry.kind.clone(), it.entry.modified_ns, it.chunks.clone());
        Vec::from_iter(manifest.entries.iter().map(|(path, it)| (path.clone(), describe(it))))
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
    let mut tracker = Tracker::start(root.clone(), &given, QUIET_MS).expect("readable");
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
    let mut tracker = Tracker::start(root.clone(), &Manifest::default(), QUIET_MS).expect("empty");
    write(&root, "a", b"");
    let moments = [(0, true), (QUIET_MS - 1, true), (QUIET_MS, false), (QUIET_MS, true)];
    let quiet =
        moments.map(|(now_ms, runs)| look(&mut tracker, now_ms, runs).written["a"].signs.is_quiet);
    assert_eq!(quiet, [false, false, false, true]);
}

#[test]
fn an_archive_without_its_end_is_torn() {
    let (_outer, root) = folder(&[]);
    let mut tracker = Tracker::start(root.clone(), &Manifest::default(), QUIET_MS).expect("empty");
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
fn remnants_are_deleted_unless_they_were_written_later() {
    let (_outer, root) = folder(&[]);
    let tracker = Tracker::start(root.clone(), &Manifest::default(), QUIET_MS).expect("empty");
    write(&root, "old/a", b"");
    write(&root, "again/a", b"");
    tracker.delete_remnants(&BTreeMap::from([("old".into(), i64::MAX), ("again".into(), 0)]));
    assert!(scan(&root).expect("readable").keys().eq(["", "again", "again/a"]));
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
    let mut watch = ReadWatch::start(&root).expect("Linux has inotify");
    write(&root, "first.pt", b"new");
    fs::rename(root.join("third.pt"), root.join("previous.pt")).expect("writable");
    for name in ["first.pt", "previous.pt", "train.log"] {
        fs::read(root.join(name)).expect("readable");
    }
    assert!(!watch.has_read());
    let _mapped = File::open(root.join("second.pt")).expect("readable");
    assert!(watch.has_read());
}
