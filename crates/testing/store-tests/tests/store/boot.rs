//! Tests which directories a boot accepts, and with which error it refuses the others.

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::{
    Machine, RocksMachine, SimMachine, advance, append, apply_to, bootstrap, join, voters,
    watermark_of,
};
use raftgrid_raft_driver::{HardState, LogBatch, LogReader, LogStore, SnapshotAnswer, Syncer};
use raftgrid_recovery::{Recovery, recover};
use raftgrid_state_machine::{Rows, Table};
use raftgrid_store::disk::{Batch, LogDb};
use raftgrid_store::{BootMode, Disk, LOST_LOG, PeerStoreStatus, Store, StoreError};

fn bootstrap_writes_the_base<M: Machine>() {
    let machine = M::new();
    let mode = bootstrap(2, &[3, 1, 2]);
    for round in 0..2 {
        let booted = machine.open(mode.clone()).unwrap();
        assert_eq!(booted.report.created, round == 0);
        let initial = booted.log.initial_state();
        assert_eq!(initial.hard_state, HardState { term: 1, vote: 0, commit: 1 });
        assert_eq!((initial.applied, initial.conf), (1, voters(&[1, 2, 3])));
        let reader = booted.log.reader();
        assert_eq!((reader.first_index(), reader.last_index(), reader.term(1).unwrap()), (2, 1, 1));
        let meta = booted.log.snapshot_meta();
        assert_eq!((meta.index, meta.term, meta.conf), (1, 1, voters(&[1, 2, 3])));
        assert_eq!(
            (booted.tables.applied(), booted.tables.conf()),
            ((1, 1), Some(&voters(&[1, 2, 3])))
        );
        assert_eq!(booted.tables.flushed().unwrap(), 1);
        // Without a snapshot, a bootstrap member orders one. It never returns the base.
        assert!(matches!(reader.snapshot(1, 2), SnapshotAnswer::Ordered));
        let again = Store::identity(&machine.disk(), &machine.dir()).unwrap().unwrap();
        assert_eq!(again, booted.identity);
        assert_eq!((again.cluster_id.as_str(), again.node_id), ("grid-1", 2));
    }
}

#[test]
fn bootstrap_members_write_the_same_base_and_open_it_again() {
    bootstrap_writes_the_base::<SimMachine>();
    bootstrap_writes_the_base::<RocksMachine>();
}

/// A power cut restores the watermark of the last fsync. A loss after that must still be noticed.
#[test]
fn a_boot_writes_the_watermark_of_the_found_log_durably() {
    let machine = SimMachine::new();
    let watermark =
        |machine: &SimMachine| machine.disk().read(&machine.dir().join("synced")).unwrap().unwrap();
    let mut booted = machine.open(bootstrap(1, &[1])).unwrap();
    booted.log.write(append([(2, 1), (3, 1)], 1)).unwrap();
    crate::common::sync(&booted, 1);
    let noted = watermark(&machine);
    let cut = machine.after_crash(crate::common::Crash::WorstPower);
    assert_ne!(watermark(&cut), noted, "the watermark was not fsynced");
    let again = cut.open(bootstrap(1, &[1])).unwrap();
    assert_eq!(again.log.reader().last_index(), 3);
    let renewed = watermark(&cut);
    assert_eq!(
        watermark(&cut.after_crash(crate::common::Crash::WorstPower)),
        renewed,
        "the boot fsynced it"
    );
    // Index and term of the last entry, and the term and vote of the hard state: everything except
    // the number of the `Ready`.
    assert_eq!(renewed[16..48], noted[16..48]);
}

#[test]
fn a_joiner_starts_empty_and_stays_empty() {
    let machine = RocksMachine::new();
    for _ in 0..2 {
        let booted = machine.open(join(4)).unwrap();
        let initial = booted.log.initial_state();
        assert_eq!((initial.hard_state, initial.applied), (HardState::default(), 0));
        assert_eq!(initial.conf, voters(&[]));
        let reader = booted.log.reader();
        assert_eq!((reader.first_index(), reader.last_index(), reader.term(0).unwrap()), (1, 0, 0));
        assert_eq!(booted.tables.conf(), None);
        assert!(booted.tables.checkpointer().make().is_err(), "nothing to make a snapshot of");
    }
    // A joiner that starts as a bootstrap member would become leader alone.
    let refused = machine.open(bootstrap(4, &[4])).map(drop);
    assert!(matches!(refused, Err(StoreError::JoinerAsBootstrapMember { .. })), "{refused:?}");
    machine.open(join(4)).unwrap();
}

#[test]
fn an_empty_log_beside_tables_with_a_configuration_is_refused() {
    let machine = SimMachine::new();
    let mut booted = machine.open(join(4)).unwrap();
    booted.tables.commit::<u8>(&[], (0, 0), Some(&voters(&[4]))).unwrap();
    booted.tables.flush().unwrap();
    drop(booted);
    assert!(matches!(machine.open(join(4)), Err(StoreError::Corrupt { .. })));

    let machine = SimMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.tables.commit::<u8>(&[], (1, 1), Some(&voters(&[2]))).unwrap();
    booted.tables.flush().unwrap();
    drop(booted);
    assert!(matches!(machine.open(bootstrap(2, &[1, 2, 3])), Err(StoreError::Corrupt { .. })));
}

#[test]
fn a_directory_of_another_cluster_or_node_is_refused_and_not_changed() {
    let machine = RocksMachine::new();
    machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    let other = |cluster: &str, node_id| BootMode::Join { cluster_id: cluster.into(), node_id };
    let cluster = machine.open(other("grid-2", 2)).map(drop).unwrap_err();
    assert!(matches!(cluster, StoreError::OtherCluster { .. }));
    let node = machine.open(other("grid-1", 3)).map(drop).unwrap_err();
    assert!(matches!(node, StoreError::OtherNode { found: 2, wanted: 3, .. }));
    for text in [cluster.to_string(), node.to_string()] {
        assert!(!text.contains('\n') && text.contains("its own data directory"), "{text}");
    }
    // A bootstrap member that starts without the list is still the same replica.
    machine.open(other("grid-1", 2)).unwrap();
}

#[test]
fn a_second_process_is_refused() {
    let machine = RocksMachine::new();
    let first = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    let second = machine.open(bootstrap(2, &[1, 2, 3])).map(drop);
    assert!(matches!(second, Err(StoreError::Busy { .. })), "{second:?}");
    drop(first);
    machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
}

#[test]
fn invalid_bootstrap_members_are_refused_before_anything_is_written() {
    let machine = RocksMachine::new();
    let empty = BootMode::Join { cluster_id: String::new(), node_id: 1 };
    for mode in [
        bootstrap(0, &[1]),
        bootstrap(4, &[1, 2, 3]),
        bootstrap(1, &[1, 1]),
        bootstrap(1, &[0, 1]),
        bootstrap(1, &[]),
        join(0),
        empty,
    ] {
        assert!(
            matches!(machine.open(mode.clone()), Err(StoreError::BootstrapMembers { .. })),
            "{mode:?}"
        );
    }
    assert!(!machine.dir().exists());
}

#[test]
fn after_a_restart_without_a_flush_the_log_has_what_the_tables_lack() {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 40, 2);
    booted.tables.flush().unwrap();
    advance(&mut booted, 90, 3);
    assert_eq!(booted.tables.applied(), (90, 3));
    assert_eq!(booted.tables.flushed().unwrap(), 40, "flushed is what a crash would leave");
    let hard_state = HardState { term: 3, vote: 1, commit: 35 };
    booted.log.write(LogBatch { hard_state: Some(hard_state), ..LogBatch::default() }).unwrap();

    let next = machine.after_crash(crate::common::Crash::Process);
    let mut again = next.open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(again.tables.applied(), (40, 2));
    assert_eq!(again.tables.get(Table::Task, b"last").unwrap().as_deref(), Some(&b"40"[..]));
    let initial = again.log.initial_state();
    // The commit index is at least the applied index.
    assert_eq!((initial.applied, initial.hard_state.commit, initial.hard_state.vote), (40, 40, 1));
    let tail = again.log.reader().entries(41, 91, u64::MAX).unwrap();
    assert_eq!(tail.len(), 50);
    for entry in tail {
        apply_to(&mut again.tables, entry.index, entry.term);
    }
    assert_eq!(again.tables.applied(), (90, 3));
    let row = |tables: &dyn Rows| tables.get(Table::Task, b"last").unwrap();
    assert_eq!(row(&again.tables), row(&booted.tables));
}

#[test]
fn tables_older_than_the_start_of_the_log_are_refused() {
    let machine = SimMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 40, 2);
    // The driver compacts only after a flush.
    booted.log.compact(30).unwrap();
    crate::common::sync(&booted, 41);
    assert!(matches!(
        machine.after_crash(crate::common::Crash::WorstPower).open(bootstrap(2, &[1, 2, 3])),
        Err(StoreError::Corrupt { .. })
    ));
}

/// Returns the newest write-ahead file of the log, which contains the entries.
fn wal(dir: &Path) -> PathBuf {
    let names = fs::read_dir(dir.join("log")).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        names.filter(|path| path.extension().is_some_and(|kind| kind == "log")).collect();
    files.sort();
    files.pop().unwrap()
}

/// Returns a killed replica with two hundred synced entries, and the content of its write-ahead
/// file.
fn killed_replica_with_a_long_log() -> (RocksMachine, PathBuf, Vec<u8>) {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    for index in 2..=200 {
        booted.log.write(append([(index, 2)], 2)).unwrap();
        if index % 20 == 0 {
            crate::common::sync(&booted, index);
        }
    }
    let next = machine.after_crash(crate::common::Crash::Process);
    let path = wal(&next.dir());
    let bytes = fs::read(&path).unwrap();
    (next, path, bytes)
}

fn refused_as_lost(machine: &RocksMachine, what: &str) {
    let error = match machine.open(bootstrap(2, &[1, 2, 3])) {
        Ok(booted) => {
            panic!("{what}: opened with the log ending at {}", booted.log.reader().last_index())
        }
        Err(error) => error,
    };
    assert!(matches!(error, StoreError::LostLog { .. }), "{what}: {error}");
    let text = error.to_string();
    assert!(text.starts_with(LOST_LOG) && !text.contains('\n'), "{text}");
}

#[test]
fn a_log_with_a_truncated_tail_is_refused() {
    for cut_tenths in 1..=9 {
        let (machine, path, bytes) = killed_replica_with_a_long_log();
        // The file may be preallocated beyond its content.
        let filled = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        fs::write(&path, &bytes[..filled * cut_tenths / 10]).unwrap();
        refused_as_lost(&machine, &format!("cut at {cut_tenths} tenths"));
    }
}

#[test]
fn a_log_with_one_bit_flipped_is_refused() {
    for at_tenths in 1..=9 {
        let (machine, path, mut bytes) = killed_replica_with_a_long_log();
        let filled = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
        bytes[filled * at_tenths / 10] ^= 4;
        fs::write(&path, &bytes).unwrap();
        refused_as_lost(&machine, &format!("flipped at {at_tenths} tenths"));
    }
}

#[test]
fn a_torn_record_that_was_never_synced_is_not_a_loss() {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 20, 2);
    booted.log.write(append([(21, 2)], 2)).unwrap();
    let next = machine.after_crash(crate::common::Crash::Process);
    let path = wal(&next.dir());
    let bytes = fs::read(&path).unwrap();
    let filled = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    fs::write(&path, &bytes[..filled - 3]).unwrap();
    let booted = next.open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(booted.log.reader().last_index(), 20);
}

/// After a power cut, the end of one write-ahead file can be missing although the next file exists.
#[test]
fn the_log_ends_before_a_gap_that_was_never_synced() {
    // Keys and values as in docs/internals/storage-format.md.
    let key = |first: u8, index: u64| [&[first][..], &index.to_be_bytes()].concat();
    let run = |index| key(0x10, index);
    let entry = |index| key(0x20, index);
    let of_term_3 = [&[0][..], &3u64.to_le_bytes(), &[0; 4], b"new"].concat();
    let mut middle = Batch::default();
    middle.delete(entry(22));
    let mut first_of_a_term = Batch::default();
    first_of_a_term.delete(entry(23));
    first_of_a_term.delete(run(23));
    // The missing batch replaced the entries from 22 on.
    let mut replacement = Batch::default();
    replacement.put(entry(23), of_term_3);
    let cases = [
        (middle, [2, 2, 2, 2], 21),
        (first_of_a_term, [2, 2, 3, 3], 22),
        (replacement, [2, 2, 2, 2], 22),
    ];
    for (lost, terms, end) in cases {
        let machine = SimMachine::new();
        let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
        advance(&mut booted, 20, 2);
        for (index, term) in (21..).zip(terms) {
            booted.log.write(append([(index, term)], term)).unwrap();
        }
        let hard_state = HardState { term: 3, vote: 1, commit: 24 };
        booted.log.write(LogBatch { hard_state: Some(hard_state), ..LogBatch::default() }).unwrap();
        drop(booted);
        machine.disk().open_log(&machine.dir().join("log")).unwrap().write(&lost).unwrap();
        for _ in 0..2 {
            let booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
            assert_eq!(booted.log.reader().last_index(), end, "{lost:?}");
            assert_eq!(
                booted.log.reader().entries(2, end + 1, u64::MAX).unwrap().len() as u64,
                end - 1
            );
            assert_eq!(
                booted.log.initial_state().hard_state,
                HardState { commit: end, ..hard_state }
            );
        }
        let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
        booted.log.write(append([(end + 1, 3)], 3)).unwrap();
    }
}

#[test]
fn writes_during_an_fsync_may_be_lost_without_an_error() {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 20, 2);
    let before = machine.after_crash(crate::common::Crash::Process);
    let mut syncer = booted.log.syncer();
    let watermark = watermark_of(&booted.log, 5, booted.log.hard_state());
    syncer.begin();
    booted.log.write(append([(21, 2)], 2)).unwrap();
    syncer.sync(watermark).unwrap();
    let noted = fs::read(machine.dir().join("synced")).unwrap();
    fs::write(before.dir().join("synced"), noted).unwrap();
    let booted = before.open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(
        booted.log.reader().last_index(),
        20,
        "the watermark describes the start of the fsync"
    );
}

#[test]
fn a_missing_log_and_a_missing_or_corrupt_watermark_are_refused() {
    let (machine, _, _) = killed_replica_with_a_long_log();
    fs::remove_dir_all(machine.dir().join("log")).unwrap();
    refused_as_lost(&machine, "no log");

    let (machine, _, _) = killed_replica_with_a_long_log();
    fs::remove_file(machine.dir().join("synced")).unwrap();
    refused_as_lost(&machine, "no watermark");

    let (machine, _, _) = killed_replica_with_a_long_log();
    let mut watermark = fs::read(machine.dir().join("synced")).unwrap();
    watermark[20] ^= 1;
    fs::write(machine.dir().join("synced"), watermark).unwrap();
    refused_as_lost(&machine, "corrupt watermark");
}

#[test]
fn an_older_copy_of_the_log_is_refused() {
    // With a log from before a vote, the replica could vote twice in one term.
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 20, 2);
    let old = machine.after_crash(crate::common::Crash::Process);
    let hard_state = HardState { term: 3, vote: 1, commit: 20 };
    booted.log.write(LogBatch { hard_state: Some(hard_state), ..LogBatch::default() }).unwrap();
    booted.log.syncer().sync(watermark_of(&booted.log, 5, hard_state)).unwrap();
    let watermark = fs::read(machine.dir().join("synced")).unwrap();
    fs::write(old.dir().join("synced"), watermark).unwrap();
    refused_as_lost(&old, "older hard state");
}

#[test]
fn a_log_without_an_identity_or_without_its_tables_is_refused() {
    let machine = RocksMachine::new();
    let booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    let state = booted.log.state_dir();
    drop(booted);
    let spoiled = machine.after_crash(crate::common::Crash::Process);
    fs::remove_file(spoiled.dir().join("identity")).unwrap();
    assert!(matches!(spoiled.open(bootstrap(2, &[1, 2, 3])), Err(StoreError::Corrupt { .. })));
    let spoiled = machine.after_crash(crate::common::Crash::Process);
    fs::remove_dir_all(spoiled.dir().join(state)).unwrap();
    assert!(matches!(spoiled.open(bootstrap(2, &[1, 2, 3])), Err(StoreError::Corrupt { .. })));
    for text in ["", "{", "{\"format\":1}", "{}", "[]"] {
        let spoiled = machine.after_crash(crate::common::Crash::Process);
        fs::write(spoiled.dir().join("identity"), text).unwrap();
        assert!(
            matches!(spoiled.open(bootstrap(2, &[1, 2, 3])), Err(StoreError::Corrupt { .. })),
            "{text:?}"
        );
    }
    let newer = machine.after_crash(crate::common::Crash::Process);
    fs::write(newer.dir().join("identity"), "{\"format\":99,\"shape\":\"unknown\"}").unwrap();
    assert!(matches!(
        newer.open(bootstrap(2, &[1, 2, 3])),
        Err(StoreError::UnknownFormat { found: 99, .. })
    ));
}

#[test]
fn leftovers_are_removed_and_other_files_stay() {
    let machine = RocksMachine::new();
    drop(machine.open(bootstrap(2, &[1, 2, 3])).unwrap());
    let dir = machine.dir();
    for name in [
        "state-9-0123456789abcdef",
        "staging-0123456789abcdef",
        "snapshots/making-0123456789abcdef",
        "blobs",
    ] {
        machine.disk().create_dir(&dir.join(name)).unwrap();
        fs::write(dir.join(name).join("x"), "x").unwrap();
    }
    let booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(booted.report.removed.len(), 3, "{:?}", booted.report);
    assert!(dir.join("blobs/x").exists() && dir.join(booted.log.state_dir()).exists());
    assert!(!dir.join("snapshots/making-0123456789abcdef").exists());
}

#[test]
fn invalid_batches_are_refused_and_change_nothing() {
    let machine = SimMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    advance(&mut booted, 10, 3);
    let entries = |list: &[(u64, u64)]| {
        let entries =
            list.iter().map(|(index, term)| crate::common::entry(*index, *term, "x")).collect();
        LogBatch { entries, ..LogBatch::default() }
    };
    let fallen = HardState { term: 2, vote: 0, commit: 1 };
    let cut = LogBatch { truncate_after: Some(0), ..LogBatch::default() };
    let old = LogBatch { hard_state: Some(fallen), ..LogBatch::default() };
    for bad in [
        entries(&[(12, 3)]),
        entries(&[(11, 3), (13, 3)]),
        entries(&[(11, 2)]),
        entries(&[(1, 1)]),
        cut,
        old,
    ] {
        assert!(booted.log.write(bad.clone()).is_err(), "{bad:?}");
    }
    assert!(booted.log.compact(11).is_err());
    let reader = booted.log.reader();
    assert_eq!(
        (reader.first_index(), reader.last_index(), booted.log.hard_state().term),
        (2, 10, 3)
    );
    booted.log.write(entries(&[(11, 3)])).unwrap();
}

#[test]
fn recorded_peer_stores_survive_a_restart_and_learned_ones_are_not_replaced() {
    let machine = SimMachine::new();
    let booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.peer_stores.learn(3, [3; 16]);
    assert_eq!(booted.peer_stores.meet(3, [9; 16]).unwrap(), PeerStoreStatus::Other);
    assert_eq!(booted.peer_stores.meet(1, [1; 16]).unwrap(), PeerStoreStatus::Known);
    booted.peer_stores.learn(1, [8; 16]);
    drop(booted);
    let booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(booted.peer_stores.meet(1, [8; 16]).unwrap(), PeerStoreStatus::Other);
    assert_eq!(booted.peer_stores.meet(1, [1; 16]).unwrap(), PeerStoreStatus::Known);
}

#[test]
fn a_cluster_is_created_only_with_permission_and_a_refusal_leaves_the_directory_usable() {
    let machine = RocksMachine::new();
    let mode = bootstrap(1, &[1, 2, 3]);
    let mut asked = Vec::new();
    let refused = Store::open_with(machine.disk(), &machine.dir(), mode.clone(), |store| {
        asked.push(store);
        Err("replica 2 knows another data directory".into())
    });
    assert!(matches!(refused.map(drop), Err(StoreError::ClusterExists { .. })));
    assert_eq!(asked, [None]);
    machine.open(join(4)).expect("it can join under another id");

    let machine = RocksMachine::new();
    drop(
        Store::open_with(machine.disk(), &machine.dir(), mode.clone(), |_| Ok(()))
            .expect("created"),
    );
    let again = Store::open_with(machine.disk(), &machine.dir(), mode, |_| panic!("it exists"));
    assert!(!again.expect("opened").report.created);
}

#[test]
fn a_superseded_directory_is_refused_until_it_is_recovered() {
    let machine = RocksMachine::new();
    let open = || Store::open_with(machine.disk(), &machine.dir(), bootstrap(1, &[1]), |_| Ok(()));
    let booted = open().expect("created");
    booted.peer_stores.set(1, [9; 16]).expect("written");
    drop(booted);
    for _ in 0..2 {
        assert!(matches!(open().map(drop), Err(StoreError::Superseded { node: 1, .. })));
    }
    let recovery = Recovery { node_id: 1, unix_s: 1_800_000_000, dry_run: false };
    let done = recover(machine.disk(), &machine.dir(), recovery).expect("recovered");
    assert_ne!(done.cluster_id, done.old_cluster_id, "the other members can't meet it again");
    open().expect("it starts as usual");
}
