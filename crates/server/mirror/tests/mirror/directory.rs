//! A mirror in a directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::world::{Fake, Mood, World, value, wait_for};
use raftgrid_base::hex;
use raftgrid_mirror::limits::{PART_BYTES, ROWS_AT_ONCE};
use raftgrid_mirror::{Address, Artifact, ArtifactStatus, Config, Mirror, S3Settings};
use raftgrid_telemetry::{Registry, silent};
use sha2::{Digest, Sha256};

fn config(folder: &Path) -> Config {
    Config {
        address: Address::Directory(folder.to_owned()),
        reach: S3Settings::default(),
        cluster_id: "test-00ff".to_owned(),
        node: 1,
        bytes_per_second: 0,
        without_kinds: vec!["gradient".to_owned()],
    }
}

fn start_mirror(world: &Arc<World>, folder: &Path) -> (Mirror, Registry) {
    let registry = Registry::new();
    let mirror = Mirror::start(config(folder), Box::new(Fake(world.clone())), &registry, &silent());
    (mirror.expect("threads can be started"), registry)
}

/// The mirror updates its metrics one by one, and after the files.
fn wait_for_value(registry: &Registry, series: &str, wanted: f64) {
    wait_for(&format!("{series} {wanted}"), || (value(registry, series) == wanted).then_some(()));
}

/// Returns all files below `folder`, relative to it.
fn files(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(at) = folders.pop() {
        let Ok(entries) = std::fs::read_dir(folder.join(&at)) else { continue };
        for entry in entries.flatten() {
            let path = at.join(entry.file_name());
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push(path);
            } else {
                found.push(path.to_str().expect("names are text").to_owned());
            }
        }
    }
    found.sort();
    found
}

fn blob(digest: &[u8; 32]) -> String {
    format!("test-00ff/blobs/{}", hex::encode(digest))
}

/// Checks that each object matches its name and that each pointer leads to an object. Returns the
/// number of pointers.
fn check_objects(folder: &Path) -> usize {
    let found = files(folder);
    let mut pointers = 0;
    for name in &found {
        if let Some(wanted) =
            name.strip_prefix("test-00ff/blobs/").filter(|name| !name.contains('#'))
        {
            let digest = hex::encode(&Sha256::digest(std::fs::read(folder.join(name)).unwrap()));
            assert_eq!(digest, wanted, "an object is not what its name says");
        } else if name.ends_with(".json") {
            let text = std::fs::read(folder.join(name)).unwrap();
            let pointer: serde_json::Value = serde_json::from_slice(&text).unwrap();
            let object = folder.join("test-00ff").join(pointer["object"].as_str().unwrap());
            assert_eq!(
                std::fs::metadata(object).unwrap().len(),
                pointer["total_bytes"],
                "{name} has the wrong size"
            );
            pointers += 1;
        }
    }
    pointers
}

#[test]
fn committed_artifacts_arrive_once_and_others_never() {
    let world = World::leading();
    let folder = tempfile::tempdir().unwrap();
    let large = world.add(10, "digits/best", "file", 2 * PART_BYTES as usize + 4_321, Mood::Good);
    let empty = world.add(11, "", "state", 0, Mood::Good);
    world.add(12, "", "gradient", 50, Mood::Good);
    world.rows.lock().insert(13, ArtifactStatus::Gone);
    world.rows.lock().insert(14, ArtifactStatus::Begun);
    let (mirror, registry) = start_mirror(&world, folder.path());
    let there = |names: &[String]| {
        let mut names = names.to_vec();
        names.sort();
        wait_for("the objects", || (files(folder.path()) == names).then_some(()));
    };
    let mut names = vec![
        blob(&large),
        blob(&empty),
        "test-00ff/names/digits/best/@10.json".to_owned(),
        "test-00ff/unnamed/state/@11.json".to_owned(),
    ];
    there(&names);
    // The upload finishes. Its content is already there under another name.
    let bytes = world.bodies.lock()[&10].clone();
    let ArtifactStatus::Committed(first) = world.row_of(10) else { panic!("it is committed") };
    world.bodies.lock().insert(14, bytes);
    let second =
        ArtifactStatus::Committed(Artifact { artifact_id: 14, name: "again".to_owned(), ..first });
    world.rows.lock().insert(14, second);
    names.push("test-00ff/names/again/@14.json".to_owned());
    there(&names);
    assert_eq!(world.reads.load(Ordering::SeqCst), 2, "the same bytes are not sent again");
    assert_eq!(check_objects(folder.path()), 3);
    wait_for_value(&registry, "raftgrid_mirror_artifacts_total{outcome=\"sent\"}", 3.0);
    wait_for("nothing that waits", || {
        (value(&registry, "raftgrid_mirror_pending_count") == 0.0).then_some(())
    });
    drop(mirror);
    // Another mirror finds everything there. What was deleted from the cluster remains.
    world.rows.lock().remove(&11);
    let (_mirror, registry) = start_mirror(&world, folder.path());
    wait_for("its questions", || {
        (value(&registry, "raftgrid_mirror_artifacts_total{outcome=\"found\"}") == 2.0)
            .then_some(())
    });
    assert_eq!(value(&registry, "raftgrid_mirror_sent_bytes_total"), 0.0);
    there(&names);
}

#[test]
fn broken_artifacts_never_become_visible_and_do_not_block_others() {
    let world = World::leading();
    let folder = tempfile::tempdir().unwrap();
    let three_parts = 2 * PART_BYTES as usize + 5;
    world.add(1, "broken", "file", three_parts, Mood::BreaksAt(PART_BYTES));
    world.add(2, "wrong", "file", three_parts, Mood::Wrong);
    world.add(3, "wrong-and-small", "file", 100, Mood::Wrong);
    let good = world.add(4, "good", "file", three_parts, Mood::Good);
    let (_mirror, registry) = start_mirror(&world, folder.path());
    let only_good = vec![blob(&good), "test-00ff/names/good/@4.json".to_owned()];
    wait_for("the good one", || (files(folder.path()) == only_good).then_some(()));
    wait_for_value(&registry, "raftgrid_mirror_pending_count", 3.0);
    // The failed artifacts are retried and never become visible.
    let failed = "raftgrid_mirror_artifacts_total{outcome=\"failed\"}";
    wait_for("more tries", || {
        assert!(check_objects(folder.path()) <= 1, "one that failed has a pointer");
        let bytes = value(&registry, "raftgrid_mirror_failed_bytes_total");
        (value(&registry, failed) >= 6.0 && bytes >= (4 * three_parts + 200) as f64).then_some(())
    });
    wait_for_value(&registry, "raftgrid_mirror_failing_state", 1.0);
    for artifact_id in 1..=3 {
        world.mood(artifact_id, Mood::Good);
    }
    wait_for("all of them", || {
        (value(&registry, "raftgrid_mirror_pending_count") == 0.0).then_some(())
    });
    assert_eq!(check_objects(folder.path()), 4);
    assert!(files(folder.path()).iter().all(|name| !name.contains('#')), "a half upload is left");
}

#[test]
fn a_deposed_leader_stops_sending_and_the_next_one_starts_over() {
    let world = World::leading();
    let folder = tempfile::tempdir().unwrap();
    let digest =
        world.add(1, "model", "model", 3 * PART_BYTES as usize, Mood::WaitsAt(2 * PART_BYTES));
    let (first, registry) = start_mirror(&world, folder.path());
    wait_for("two parts", || world.waits.load(Ordering::SeqCst).then_some(()));
    assert_eq!(value(&registry, "raftgrid_mirror_sent_bytes_total"), 2.0 * PART_BYTES as f64);
    assert_eq!(
        files(folder.path()),
        vec![format!("{}#1", blob(&digest))],
        "half of it is there, under no name"
    );
    world.leads.store(false, Ordering::SeqCst);
    world.mood(1, Mood::Good);
    wait_for("the end of the upload", || files(folder.path()).is_empty().then_some(()));
    assert_eq!(value(&registry, "raftgrid_mirror_sent_bytes_total"), 2.0 * PART_BYTES as f64);
    drop(first);
    // A killed leader has left half a file.
    let half = folder.path().join(format!("{}#1", blob(&digest)));
    std::fs::write(&half, b"half").unwrap();
    world.leads.store(true, Ordering::SeqCst);
    let (_next, registry) = start_mirror(&world, folder.path());
    let all = vec![blob(&digest), "test-00ff/names/model/@1.json".to_owned()];
    wait_for("the artifact", || (files(folder.path()) == all).then_some(()));
    assert_eq!(
        (check_objects(folder.path()), value(&registry, "raftgrid_mirror_uploads_aborted_total")),
        (1, 1.0)
    );
}

#[test]
fn a_missing_directory_is_not_created_and_everything_arrives_when_it_returns() {
    let world = World::leading();
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("disk");
    let first = world.add(1, "first", "file", 1_000, Mood::Good);
    let (_mirror, registry) = start_mirror(&world, &folder);
    let failing = || value(&registry, "raftgrid_mirror_failing_state") == 1.0;
    wait_for("a failure", || failing().then_some(()));
    assert!(!folder.exists(), "the mirror created the directory of an unmounted disk");
    std::fs::create_dir(&folder).unwrap();
    wait_for("the first", || folder.join(blob(&first)).exists().then_some(()));
    wait_for("success", || (!failing()).then_some(()));
    std::fs::rename(&folder, parent.path().join("away")).unwrap();
    let second = world.add(2, "second", "file", 1_000, Mood::Good);
    wait_for("a failure", || failing().then_some(()));
    assert!(!folder.exists(), "the mirror created the directory of an unmounted disk");
    assert_eq!(value(&registry, "raftgrid_mirror_pending_bytes"), 1_000.0);
    std::fs::rename(parent.path().join("away"), &folder).unwrap();
    wait_for("the second", || folder.join(blob(&second)).exists().then_some(()));
    wait_for("its pointer", || (check_objects(&folder) == 2).then_some(()));
}

#[test]
fn many_rows_and_hostile_names_stay_below_the_cluster_s_folder() {
    let world = World::leading();
    let parent = tempfile::tempdir().unwrap();
    let folder = parent.path().join("mirror");
    std::fs::create_dir(&folder).unwrap();
    let names = [
        "../../out",
        "..",
        "/etc/passwd",
        "a//b",
        "a/./b",
        "%2e%2e/%2e%2e/out",
        "x#1",
        "a\\b",
        "ä/ö",
        "a",
        "a/b",
    ];
    for (at, name) in names.iter().enumerate() {
        world.add(at as u64 + 1, name, "file", 10, Mood::Good);
    }
    let rows = ROWS_AT_ONCE as u64 + 3;
    for artifact_id in 100..100 + rows {
        // With equal content, so that it is sent once.
        world.add(artifact_id, "", "file", 0, Mood::Good);
    }
    let (_mirror, registry) = start_mirror(&world, &folder);
    wait_for("all of them", || {
        let sent = value(&registry, "raftgrid_mirror_artifacts_total{outcome=\"sent\"}");
        (sent == (rows + names.len() as u64) as f64).then_some(())
    });
    assert_eq!(check_objects(&folder) as u64, rows + names.len() as u64);
    let outside: Vec<String> = files(parent.path())
        .into_iter()
        .filter(|name| !name.starts_with("mirror/test-00ff/"))
        .collect();
    assert_eq!(outside, Vec::<String>::new());
}

#[test]
fn a_tree_is_read_only_until_it_is_mirrored() {
    let world = World::leading();
    let folder = tempfile::tempdir().unwrap();
    let digest = world.add(1, "data", "folder", 3_000, Mood::Good);
    let ArtifactStatus::Committed(tar) = world.row_of(1) else { unreachable!() };
    let tree = Artifact { total_bytes: 10, digest: None, ..tar };
    world.rows.lock().insert(1, ArtifactStatus::Committed(tree));
    let mut reads = Vec::new();
    for _leader in 0..2 {
        let (_mirror, registry) = start_mirror(&world, folder.path());
        let is_done = || value(&registry, "raftgrid_mirror_mirrored_bytes_total") > 0.0;
        wait_for("the artifact", || is_done().then_some(()));
        reads.push(world.reads.load(Ordering::SeqCst));
    }
    assert_eq!(files(folder.path()), [blob(&digest), "test-00ff/names/data/@1.json".to_owned()]);
    assert_eq!((check_objects(folder.path()), reads), (1, vec![2, 2]));
}
