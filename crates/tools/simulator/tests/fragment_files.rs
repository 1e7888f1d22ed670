//! Tests the fragment store on a disk that loses power. Stored fragments must survive, and no file
//! may contain another artifact's bytes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raftgrid_fragments::{FragmentError, FragmentStore};
use raftgrid_simulator::disk::Crash;
use raftgrid_simulator::{Rng, SimDisk};

const ROOT: &str = "/blobs";
const RUNS: u64 = 3_000;
const CHANGES_MAX: u64 = 120;

/// Returns bytes that identify the artifact.
fn bytes_of(artifact_id: u64) -> Vec<u8> {
    artifact_id.to_le_bytes().repeat(20 + artifact_id as usize % 3)
}

fn open(disk: &SimDisk) -> Result<FragmentStore, FragmentError> {
    FragmentStore::open_on(Arc::new(disk.reopened()), Path::new(ROOT))
}

/// What the test knows of an artifact: storing it has begun, it is stored, or removing it has
/// begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Known {
    Begun,
    Kept,
    Removed,
}

/// Stores and removes artifacts until the process crashes in the middle of a change.
fn store_and_remove(
    store: &FragmentStore,
    rng: &mut Rng,
    known: &mut BTreeMap<u64, Known>,
    next: &mut u64,
) -> Result<(), FragmentError> {
    loop {
        let kept: Vec<u64> =
            known.iter().filter(|(_, it)| **it == Known::Kept).map(|(id, _)| *id).collect();
        match kept.is_empty() || (kept.len() < 6 && rng.chance(500)) {
            true => {
                *next += 1;
                let id = *next;
                let bytes = bytes_of(*next);
                known.insert(id, Known::Begun);
                let mut writer = store.create()?;
                writer.write(&bytes)?;
                writer.finish(Some(bytes.len() as u64), None)?;
                store.keep(writer, id, 0)?;
                known.insert(id, Known::Kept);
            }
            false => {
                let id = kept[rng.below(kept.len() as u64) as usize];
                known.insert(id, Known::Removed);
                store.remove(id)?;
            }
        }
    }
}

#[test]
fn stored_fragments_survive_power_loss_and_files_are_never_mixed_up() {
    let mut crashes = 0;
    let mut lost = 0;
    let mut reappeared = 0;
    for run in 0..RUNS {
        let mut rng = Rng::new(run);
        let disk = SimDisk::new(rng.split());
        let mut known = BTreeMap::new();
        let mut next = 0;
        for _ in 0..4 {
            let Ok(store) = open(&disk) else { continue };
            disk.set_crash_countdown(Some(1 + rng.below(CHANGES_MAX)));
            assert!(store_and_remove(&store, &mut rng, &mut known, &mut next).is_err());
            crashes += 1;
            disk.crash(if rng.chance(700) { Crash::Power } else { Crash::Process });
            let store = open(&disk).expect("the store must open after a crash");
            for (id, known) in &mut known {
                let read = store.open_fragment(*id, 0).and_then(|reader| reader.read_all());
                match (*known, read) {
                    (_, Ok(bytes)) => {
                        assert_eq!(bytes, bytes_of(*id), "run {run}: artifact {id}, {known:?}");
                        reappeared += u64::from(*known == Known::Removed);
                    }
                    (Known::Kept, Err(error)) => {
                        panic!("run {run}: artifact {id} was kept: {error}")
                    }
                    // Missing is fine, and so is complete. Anything else means that a name became
                    // durable before its content.
                    (_, Err(FragmentError::NotFound { .. })) => lost += 1,
                    (_, Err(error)) => panic!("run {run}: artifact {id}, {known:?}: {error}"),
                }
            }
            // Remove unfinished fragments, as the garbage collector and the end of an upload do.
            known.retain(|id, it| *it == Known::Kept || store.remove(*id).is_err());
        }
    }
    assert!(crashes > 2 * RUNS && lost > 100 && reappeared > 10, "{crashes} {lost} {reappeared}");
}
