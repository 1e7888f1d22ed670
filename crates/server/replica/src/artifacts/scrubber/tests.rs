//! Corrupt files on generated disks: each read returns the right bytes or an error, and the
//! scrubber restores the files.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;
use crate::test_fixture::{
    StoredArtifact, TestFixture, Unsynced, file_of, fragments, holders, random_bytes,
    random_coding, read_by, sample,
};
use raftgrid_base::SplitMix64;

const CASES: u64 = 1_000;

/// The scrubbers of all replicas. They read no content until the test advances the clock.
struct Scrubbers {
    each: BTreeMap<u64, Scrubber>,
    stopped: Receiver<()>,
    _stop: Sender<()>,
}

impl Scrubbers {
    fn new(fixture: &TestFixture) -> Self {
        let (stop, stopped) = bounded(0);
        let scrubber = |artifacts: &Arc<Artifacts>| {
            let rereplication =
                Rereplication { artifacts: artifacts.clone(), logger: artifacts.logger.clone() };
            Scrubber::new(rereplication, fixture.clock.clone())
        };
        let each =
            fixture.nodes.iter().map(|(node, artifacts)| (*node, scrubber(artifacts))).collect();
        Self { each, stopped, _stop: stop }
    }

    fn scan(&mut self) {
        for (node, scrubber) in &mut self.each {
            assert_eq!(scrubber.scan(&self.stopped), Ok(()), "replica {node}");
            assert_eq!(scrubber.artifacts().corrupt.count(), 0, "replica {node}");
        }
    }

    /// Returns the number of artifacts that the replica has failed to repair.
    fn scan_on(&mut self, node: u64) -> usize {
        let scrubber = self.each.get_mut(&node).unwrap();
        scrubber.scan(&self.stopped).unwrap();
        scrubber.artifacts().corrupt.count()
    }
}

/// Changes, replaces or deletes a file. Returns the kind of the damage.
fn corrupt_file(rng: &mut SplitMix64, path: &Path, other: &[u8]) -> &'static str {
    let good = std::fs::read(path).unwrap();
    loop {
        let mut bad = good.clone();
        let end = good.len();
        let from = rng.index(end);
        let to = from + 1 + rng.index(end - from);
        let what = match rng.index(8) {
            0 => {
                bad[from] ^= 1 << rng.index(8);
                "a bit"
            }
            1 => {
                for _ in 0..1 + rng.index(20) {
                    bad[rng.index(end)] ^= 1 << rng.index(8);
                }
                "some bits"
            }
            2 => {
                // The footer has the checksums of the blocks, the size, the SHA-256 and its own
                // checksum.
                bad[end - 1 - rng.index(end.min(56))] ^= 1 << rng.index(8);
                "a bit of the footer"
            }
            3 => {
                bad.truncate(from);
                "cut"
            }
            4 => {
                bad.extend((0..1 + rng.index(5_000)).map(|at| at as u8));
                "longer"
            }
            5 => {
                bad[from..to].fill(0);
                "zeros"
            }
            6 => {
                bad = other.to_vec();
                "another fragment"
            }
            _ => {
                std::fs::remove_file(path).unwrap();
                return "gone";
            }
        };
        if bad != good {
            std::fs::write(path, bad).unwrap();
            return what;
        }
    }
}

/// Corrupts the files of `count` holders.
fn corrupt_holders(
    rng: &mut SplitMix64,
    fixture: &TestFixture,
    stored: &StoredArtifact,
    count: usize,
) -> Vec<(u64, &'static str)> {
    let all: Vec<u64> = holders(&stored.row).into_iter().collect();
    let nodes = sample(rng, &all, count);
    let mut corrupt_one = |node: u64| {
        let other = valid_other_file(rng, stored);
        (node, corrupt_file(rng, &fixture.path(&stored.row, node), &other))
    };
    nodes.into_iter().map(&mut corrupt_one).collect()
}

/// Returns a valid file of this or another artifact that no holder should have.
fn valid_other_file(rng: &mut SplitMix64, stored: &StoredArtifact) -> Vec<u8> {
    let folder = tempfile::tempdir().unwrap();
    let store =
        raftgrid_fragments::FragmentStore::open_on(Arc::new(Unsynced), folder.path()).unwrap();
    let length = stored.row.receipts[0].fragment_bytes.max(1) as usize;
    let length = if rng.index(2) == 0 { length } else { 1 + rng.index(2 * length) };
    let bytes = rng.bytes(length);
    let mut writer = store.create().unwrap();
    writer.write(&bytes).unwrap();
    writer.finish(None, None).unwrap();
    store.keep(writer, 1, 0).unwrap();
    std::fs::read(folder.path().join("1/0")).unwrap()
}

fn check_files(fixture: &TestFixture, stored: &StoredArtifact) -> Result<(), u64> {
    let same =
        |(node, file): (&u64, &Vec<u8>)| match std::fs::read(fixture.path(&stored.row, *node)) {
            Ok(found) if found == *file => Ok(()),
            _ => Err(*node),
        };
    stored.files.iter().try_for_each(same)
}

/// Returns how many holders may lose their files.
fn failures_survived(stored: &StoredArtifact) -> usize {
    let needed = coding_of(&stored.row).unwrap().map_or(1, |coding| coding.k());
    stored.row.receipts.len() - needed
}

#[test]
fn up_to_f_corrupt_files_are_read_around_and_repaired() {
    let fixture = TestFixture::new(5);
    let mut scrubbers = Scrubbers::new(&fixture);
    let mut kinds = BTreeMap::new();
    for case in 0..CASES {
        let mut rng = SplitMix64::new(case);
        let (coding, nodes) = random_coding(&mut rng);
        let stored = fixture.store(case + 1, coding, random_bytes(&mut rng), &nodes);
        let count = 1 + rng.index(failures_survived(&stored));
        let damage = corrupt_holders(&mut rng, &fixture, &stored, count);
        damage.iter().for_each(|(_, what)| *kinds.entry(*what).or_insert(0) += 1);
        let context = format!(
            "case {case}, {coding:?} of {} bytes on {nodes:?}, {damage:?}",
            stored.bytes.len()
        );
        assert!(check_files(&fixture, &stored).is_err(), "{context}");
        // A read may repair the files. In half of the cases, only the scrubber can.
        if case % 2 == 0 {
            let reader = *rng.pick(&[1, 2, 3, 4, 5]);
            let read = read_by(&fixture.nodes[&reader], &stored.row);
            assert!(
                read.as_ref() == Ok(&stored.bytes),
                "{context}: replica {reader}: {:?}",
                read.err()
            );
        }
        fixture.clock.advance(SCRUB_AGAIN_MS);
        scrubbers.scan();
        assert_eq!(check_files(&fixture, &stored), Ok(()), "{context}");
        let reader = *rng.pick(&[1, 2, 3, 4, 5]);
        assert!(
            read_by(&fixture.nodes[&reader], &stored.row) == Ok(stored.bytes.clone()),
            "{context}: {reader} afterwards"
        );
        fixture.remove(&stored);
    }
    assert_eq!(kinds.len(), 8, "{kinds:?}");
}

#[test]
fn with_more_than_f_corrupt_files_a_read_is_right_or_fails() {
    let fixture = TestFixture::new(5);
    let mut read_count = 0;
    let mut refused = 0;
    for case in 0..CASES {
        let mut rng = SplitMix64::new(1 << 32 | case);
        let (coding, nodes) = random_coding(&mut rng);
        let stored = fixture.store(case + 1, coding, random_bytes(&mut rng), &nodes);
        let beyond = failures_survived(&stored) + 1;
        let count = beyond + rng.index(nodes.len() + 1 - beyond);
        let damage = corrupt_holders(&mut rng, &fixture, &stored, count);
        for reader in sample(&mut rng, &[1, 2, 3, 4, 5], 2) {
            match read_by(&fixture.nodes[&reader], &stored.row) {
                Ok(read) => {
                    assert!(
                        read == stored.bytes,
                        "case {case}, {damage:?}: replica {reader} returned wrong bytes"
                    );
                    read_count += 1;
                }
                Err(_) => refused += 1,
            }
        }
        fixture.remove(&stored);
    }
    assert_eq!((read_count, refused), (0, 2 * CASES), "fewer than k fragments are valid");
}

#[test]
fn wrong_fragments_from_f_peers_are_neither_used_nor_stored() {
    let fixture = TestFixture::new(5);
    for case in 0..CASES {
        let mut rng = SplitMix64::new(2 << 32 | case);
        let (coding, nodes) = random_coding(&mut rng);
        let stored = fixture.store(case + 1, coding, random_bytes(&mut rng), &nodes);
        let count = 1 + rng.index(failures_survived(&stored));
        let liars = sample(&mut rng, &nodes, count);
        let others = fragments(&rng.bytes(stored.bytes.len()), coding);
        let mine = fragments(&stored.bytes, coding);
        let lie = |rng: &mut SplitMix64, node: u64| {
            let number = file_of(&stored.row, node).unwrap() as usize;
            let good = &mine[number];
            let next = (number + 1) % mine.len();
            loop {
                let lie = match rng.index(6) {
                    0 => rng.bytes(good.len()),
                    1 => others[number].clone(),
                    2 => mine[next].clone(),
                    3 => good[..rng.index(good.len())].to_vec(),
                    4 => [&good[..], &stored.bytes[..1 + rng.index(stored.bytes.len())]].concat(),
                    _ => stored.bytes.clone(),
                };
                if lie != *good {
                    return (node, lie);
                }
                // All plain copies are equal.
            }
        };
        fixture.serve_wrong_bytes(liars.iter().map(|node| lie(&mut rng, *node)).collect());
        let honest: Vec<u64> = (1..=5).filter(|node| !liars.contains(node)).collect();
        let reader = *rng.pick(&honest);
        let read = read_by(&fixture.nodes[&reader], &stored.row);
        let context =
            format!("case {case}, {coding:?} on {nodes:?}, {liars:?} lie: replica {reader}");
        assert!(read.as_ref() == Ok(&stored.bytes), "{context}: {:?}", read.err());
        for (path, file) in fixture.files() {
            assert!(
                stored.files.values().any(|good| *good == file),
                "{context} keeps {}",
                path.display()
            );
        }
        fixture.serve_wrong_bytes(BTreeMap::new());
        fixture.remove(&stored);
    }
}

#[test]
fn a_corrupt_file_that_a_peer_has_read_is_repaired_by_the_next_scan() {
    let fixture = TestFixture::new(5);
    let mut scrubbers = Scrubbers::new(&fixture);
    let mut rng = SplitMix64::new(7);
    for case in 0..100 {
        let coding = raftgrid_fragments::coding::Coding::new(2, 1).unwrap();
        let stored = fixture.store(case + 1, coding, rng.bytes(300_000), &[1, 2, 3]);
        // The footer stays valid, so only a reader of the bytes can notice. Replica 5 reads the
        // data fragments.
        let path = fixture.path(&stored.row, 1);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[rng.index(140_000)] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        scrubbers.scan();
        assert_eq!(check_files(&fixture, &stored), Err(1), "no replica has read the bytes yet");
        assert!(read_by(&fixture.nodes[&5], &stored.row) == Ok(stored.bytes.clone()));
        scrubbers.scan();
        assert_eq!(check_files(&fixture, &stored), Ok(()), "case {case}");
        fixture.remove(&stored);
    }
}

/// Stores an artifact on the replicas 1 to 3. Two of its fragments are enough to read it.
fn store_on_three(fixture: &TestFixture, artifact_id: u64) -> StoredArtifact {
    let coding = raftgrid_fragments::coding::Coding::new(2, 1).unwrap();
    fixture.store(artifact_id, coding, SplitMix64::new(artifact_id).bytes(300_000), &[1, 2, 3])
}

/// Leaves the footer valid, so only a reader of the bytes can notice.
fn flip_a_bit(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[1_000] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

#[test]
fn a_file_that_cannot_be_repaired_is_counted_until_it_is_repaired() {
    let damages: [fn(&Path); 2] = [|path| std::fs::remove_file(path).unwrap(), flip_a_bit];
    for damage in damages {
        let fixture = TestFixture::new(5);
        let mut scrubbers = Scrubbers::new(&fixture);
        let stored = store_on_three(&fixture, 1);
        damage(&fixture.path(&stored.row, 1));
        std::fs::remove_file(fixture.path(&stored.row, 2)).unwrap();
        fixture.clock.advance(SCRUB_AGAIN_MS);
        assert_eq!(scrubbers.scan_on(1), 1);

        std::fs::write(fixture.path(&stored.row, 2), &stored.files[&2]).unwrap();
        fixture.clock.advance(REPAIR_SCAN_MS);
        assert_eq!(scrubbers.scan_on(1), 0);
        assert_eq!(check_files(&fixture, &stored), Ok(()));
    }
}

#[test]
fn a_lost_artifact_does_not_stop_the_repair_of_others() {
    let fixture = TestFixture::new(5);
    let mut scrubbers = Scrubbers::new(&fixture);
    let lost = store_on_three(&fixture, 1);
    let other = store_on_three(&fixture, 2);
    for node in [1, 2] {
        std::fs::remove_file(fixture.path(&lost.row, node)).unwrap();
    }
    flip_a_bit(&fixture.path(&other.row, 1));
    for _ in 0..2 {
        fixture.clock.advance(SCRUB_AGAIN_MS);
        assert_eq!(scrubbers.scan_on(1), 1);
    }
    assert_eq!(check_files(&fixture, &other), Ok(()));
}

#[test]
fn a_lost_artifact_is_tried_less_and_less_often_and_delays_no_other_repair() {
    let fixture = TestFixture::new(5);
    let mut scrubbers = Scrubbers::new(&fixture);
    let lost = store_on_three(&fixture, 1);
    let other = store_on_three(&fixture, 2);
    for node in [1, 2] {
        std::fs::remove_file(fixture.path(&lost.row, node)).unwrap();
    }
    let mut scan = || {
        let unrepaired = scrubbers.scan_on(1);
        fixture.clock.advance(REPAIR_SCAN_MS);
        unrepaired
    };
    // The attempts are in the scans 0, 1, 3, 7, 15, 31, 63 and 127.
    assert!((0..64).all(|_| scan() == 1));
    std::fs::write(fixture.path(&lost.row, 2), &lost.files[&2]).unwrap();
    flip_a_bit(&fixture.path(&other.row, 1));
    assert!(read_by(&fixture.nodes[&5], &other.row) == Ok(other.bytes.clone()));
    assert_eq!((scan(), check_files(&fixture, &other)), (1, Ok(())));
    assert_eq!((65..200).find(|_| scan() == 0), Some(127));
    assert_eq!(check_files(&fixture, &lost), Ok(()));
}

#[test]
fn a_file_that_cannot_be_opened_is_replaced_and_stops_no_scan() {
    let fixture = TestFixture::new(5);
    let mut scrubbers = Scrubbers::new(&fixture);
    let unreadable = store_on_three(&fixture, 1);
    let missing = store_on_three(&fixture, 2);
    for stored in [&unreadable, &missing] {
        std::fs::remove_file(fixture.path(&stored.row, 1)).unwrap();
    }
    // Even root can't open a link to itself.
    let path = fixture.path(&unreadable.row, 1);
    std::os::unix::fs::symlink(&path, &path).unwrap();
    assert_eq!(scrubbers.scan_on(1), 0);
    assert_eq!([check_files(&fixture, &unreadable), check_files(&fixture, &missing)], [Ok(()); 2]);
}

#[test]
fn a_replica_that_restarts_each_hour_still_verifies_its_files() {
    let fixture = TestFixture::new(5);
    let stored = store_on_three(&fixture, 1);
    flip_a_bit(&fixture.path(&stored.row, 1));
    let mut scrubbers = Scrubbers::new(&fixture);
    scrubbers.scan();
    assert_eq!(
        check_files(&fixture, &stored),
        Err(1),
        "a replica that has just started has other work"
    );
    fixture.clock.advance(3_600_000);
    scrubbers.scan();
    assert_eq!(check_files(&fixture, &stored), Ok(()));
}
