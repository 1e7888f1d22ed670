//! Stops a snapshot install, and the first start of a replica, after each change of the disk. The
//! next boot must find the old log with the old tables, or the new log with the new tables.

use crate::common::{
    Budget, Crash, FaultDisk, Machine, RocksMachine, SimMachine, advance, append, bootstrap, donor,
    join, transfer, watermark_of,
};
use raftgrid_raft_driver::{HardState, LogBatch, LogReader, LogStore, Snapshot, Syncer};
use raftgrid_state_machine::{Rows, Table};
use raftgrid_store::{BootMode, Booted, Disk, Store, StoreError};

const PLENTY: i64 = 1 << 40;

fn fault<M: Machine>(machine: &M) -> FaultDisk<M::D> {
    FaultDisk { inner: machine.disk(), budget: Budget::new(PLENTY) }
}

/// How far an install had come when the machine stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Reached {
    Nothing,
    Staged,
    Written,
    Synced,
    Restored,
}

fn install<A: Disk, D: Disk>(donor: &Booted<A>, made: &Snapshot, to: &mut Booted<D>) -> Reached {
    let Ok(snapshot) = transfer(&donor.snapshots, made, &to.snapshots) else {
        return Reached::Nothing;
    };
    let hard_state = HardState { term: 4, vote: 0, commit: 20 };
    let batch = LogBatch {
        snapshot: Some(snapshot.clone()),
        hard_state: Some(hard_state),
        ..LogBatch::default()
    };
    if to.log.write(batch).is_err() {
        return Reached::Staged;
    }
    let watermark = watermark_of(&to.log, 9, hard_state);
    if to.log.syncer().sync(watermark).is_err() {
        return Reached::Written;
    }
    match to.tables.restore(&snapshot) {
        Ok(()) => Reached::Restored,
        Err(_) => Reached::Synced,
    }
}

fn check_pair<D: Disk>(booted: &Booted<D>, reached: Reached, mode: &BootMode) {
    let reader = booted.log.reader();
    let initial = booted.log.initial_state();
    let (applied, _) = booted.tables.applied();
    let row = booted.tables.get(Table::Task, b"from").unwrap();
    assert_eq!(initial.applied, applied);
    if reader.first_index() == 21 {
        assert!(reached >= Reached::Staged, "new log before the log was written");
        assert_eq!((applied, reader.last_index(), initial.hard_state.commit), (20, 20, 20));
        assert_eq!(row.as_deref(), Some(&b"donor"[..]));
        assert_eq!(initial.conf.voters, [1, 2, 3]);
    } else {
        assert!(reached <= Reached::Written, "old log after the install was durable");
        assert_eq!(row, None);
        match mode {
            BootMode::Bootstrap { .. } => {
                assert_eq!((reader.first_index(), reader.last_index()), (2, 10));
                assert!((1..=5).contains(&applied));
            }
            BootMode::Join { .. } => {
                assert_eq!((reader.first_index(), reader.last_index(), applied), (1, 0, 0));
                assert_eq!(initial.conf.voters.len(), 0);
            }
        }
    }
}

fn leftovers<M: Machine>(machine: &M, booted: &Booted<M::D>) -> Vec<String> {
    let names = machine.disk().list(&machine.dir()).unwrap().into_iter().map(|entry| entry.name);
    let extra = |name: &String| name.starts_with("state-") || name.starts_with("staging-");
    names.filter(extra).filter(|name| *name != booted.log.state_dir()).collect()
}

type Faulty<M> = FaultDisk<<M as Machine>::D>;

fn prepared<M: Machine>(mode: &BootMode) -> (M, Faulty<M>, Booted<Faulty<M>>) {
    let machine = M::new();
    let disk = fault(&machine);
    let mut booted = Store::open(disk.clone(), &machine.dir(), mode.clone()).unwrap();
    if let BootMode::Bootstrap { .. } = mode {
        advance(&mut booted, 5, 2);
        booted.log.write(append((6..=10).map(|index| (index, 3)), 3)).unwrap();
        crate::common::sync(&booted, 2);
    }
    (machine, disk, booted)
}

fn stop_after_each_change_of_an_install<M: Machine>(mode: BootMode) {
    let (_machine, donor, made) = donor::<M>(20, 4);
    let mut seen = Vec::new();
    for changes in 0.. {
        let (machine, disk, mut booted) = prepared::<M>(&mode);
        disk.budget.set(changes);
        let reached = install(&donor, &made, &mut booted);
        let done = !disk.budget.is_spent();
        seen.push(reached);
        for crash in M::crashes() {
            let next = machine.after_crash(crash);
            let booted = next.open(mode.clone()).unwrap_or_else(|error| {
                panic!("after {changes} changes ({reached:?}) and {crash:?}: {error}");
            });
            check_pair(&booted, reached, &mode);
            assert_eq!(leftovers(&next, &booted), Vec::<String>::new());
        }
        if done {
            break;
        }
    }
    seen.dedup();
    // The budget has stopped the install at every stage.
    assert_eq!(
        seen,
        [Reached::Nothing, Reached::Staged, Reached::Written, Reached::Synced, Reached::Restored]
    );
}

#[test]
fn a_crash_during_an_install_leaves_the_old_or_the_new_state_simulated() {
    stop_after_each_change_of_an_install::<SimMachine>(bootstrap(2, &[1, 2, 3]));
}

#[test]
fn a_crash_during_an_install_leaves_the_old_or_the_new_state_on_rocksdb() {
    stop_after_each_change_of_an_install::<RocksMachine>(bootstrap(2, &[1, 2, 3]));
}

#[test]
fn a_crash_during_the_first_install_of_a_joiner_leaves_the_old_or_the_new_state() {
    stop_after_each_change_of_an_install::<SimMachine>(join(4));
}

#[test]
fn an_install_succeeds_even_if_the_old_state_cannot_be_removed() {
    let (_machine, donor, made) = donor::<SimMachine>(20, 4);
    let mode = bootstrap(2, &[1, 2, 3]);
    for changes in 0.. {
        let (_machine, disk, mut booted) = prepared::<SimMachine>(&mode);
        disk.budget.set(changes);
        if install(&donor, &made, &mut booted) == Reached::Restored {
            // The removal comes last, so it was the change that failed.
            assert!(disk.budget.is_spent());
            assert_eq!(
                booted.tables.get(Table::Task, b"from").unwrap().as_deref(),
                Some(&b"donor"[..])
            );
            break;
        }
    }
}

fn stop_after_each_change_of_a_first_start<M: Machine>(mode: BootMode) {
    for changes in 0.. {
        let machine = M::new();
        let disk = fault(&machine);
        disk.budget.set(changes);
        let first = Store::open(disk.clone(), &machine.dir(), mode.clone());
        let done = !disk.budget.is_spent();
        assert_eq!(first.is_ok(), done);
        let uuid = first.as_ref().ok().map(|booted| booted.identity.store_uuid);
        for crash in M::crashes() {
            let next = machine.after_crash(crash);
            let booted = next.open(mode.clone()).unwrap_or_else(|error| {
                panic!("after {changes} changes and {crash:?}: {error}");
            });
            let reader = booted.log.reader();
            let expected = if matches!(mode, BootMode::Bootstrap { .. }) {
                (2, 1, (1, 1))
            } else {
                (1, 0, (0, 0))
            };
            assert_eq!(
                (reader.first_index(), reader.last_index(), booted.tables.applied()),
                expected
            );
            // Once the replica was open, others may know it. So it must keep its identity.
            if let Some(uuid) = uuid {
                assert_eq!(uuid, booted.identity.store_uuid);
                assert!(!booted.report.created);
            }
            assert_eq!(leftovers(&next, &booted), Vec::<String>::new());
        }
        if done {
            break;
        }
    }
}

#[test]
fn a_bootstrap_member_starts_after_a_crash_during_its_first_start() {
    stop_after_each_change_of_a_first_start::<SimMachine>(bootstrap(2, &[1, 2, 3]));
    stop_after_each_change_of_a_first_start::<RocksMachine>(bootstrap(2, &[1, 2, 3]));
}

#[test]
fn a_joiner_starts_empty_after_a_crash_during_its_first_start() {
    stop_after_each_change_of_a_first_start::<SimMachine>(join(4));
}

/// A new leader replaces five entries of term 3 by two of term 2, so the last index and the last
/// term fall.
#[test]
fn a_crash_while_the_log_is_shortened_is_not_taken_for_a_loss() {
    let mode = bootstrap(2, &[1, 2, 3]);
    for changes in 0.. {
        let machine = SimMachine::new();
        let disk = fault(&machine);
        let mut booted = Store::open(disk.clone(), &machine.dir(), mode.clone()).unwrap();
        advance(&mut booted, 4, 2);
        booted.log.write(append((5..=9).map(|index| (index, 3)), 3)).unwrap();
        crate::common::sync(&booted, 2);
        disk.budget.set(changes);
        let written = booted.log.write(append([(5, 2), (6, 2)], 4)).is_ok();
        let hard_state = booted.log.hard_state();
        let synced =
            written && booted.log.syncer().sync(watermark_of(&booted.log, 3, hard_state)).is_ok();
        for crash in SimMachine::crashes() {
            let next = machine.after_crash(crash);
            let booted = next
                .open(mode.clone())
                .unwrap_or_else(|error| panic!("{changes} changes, {crash:?}: {error}"));
            let last = booted.log.reader().last_index();
            assert!(if synced { last == 6 } else { last == 9 || last == 6 }, "{last}");
        }
        if !disk.budget.is_spent() {
            break;
        }
    }
}

#[test]
fn a_missing_staged_state_is_never_installed() {
    let (_machine, _disk, mut booted) = prepared::<SimMachine>(&bootstrap(2, &[1, 2, 3]));
    for name in ["state-20-0123456789abcdef", "../../etc", ""] {
        let mut snapshot = Snapshot { name: name.into(), ..Snapshot::default() };
        snapshot.meta.index = 20;
        snapshot.meta.term = 4;
        assert!(
            booted.log.write(LogBatch { snapshot: Some(snapshot), ..LogBatch::default() }).is_err(),
            "{name}"
        );
    }
    assert_eq!(booted.log.reader().last_index(), 10);
}

fn corrupt_transfers_are_refused<M: Machine>() {
    let (_donor_machine, donor, made) = donor::<M>(20, 4);
    let (machine, _disk, booted) = prepared::<M>(&bootstrap(2, &[1, 2, 3]));
    let reader = donor.snapshots.open(&made.name).unwrap();
    let full =
        |name: &str| reader.files().iter().find(|file| file.bytes > 0 && file.name.ends_with(name));
    let data = full(".sst").expect("a file with rows").name.clone();
    for damage in ["flip", "leave out", "other index"] {
        let index = if damage == "other index" { 21 } else { 20 };
        let mut staging = booted.snapshots.stage(index, 4).unwrap();
        for file in reader.files() {
            if damage == "leave out" && file.name == data {
                continue;
            }
            let mut bytes = reader.read(&file.name, 0, 1 << 20).unwrap();
            if damage == "flip" && file.name == data {
                // Inside the first row. In a small state, the rows are at the start of the file.
                bytes[10] ^= 0x10;
            }
            staging.write(&file.name, 0, &bytes).unwrap();
        }
        let refused = staging.finish();
        assert!(matches!(refused, Err(StoreError::Staged { .. })), "{damage}: {refused:?}");
    }
    let mut staging = booted.snapshots.stage(20, 4).unwrap();
    staging.write("a", 0, b"123").unwrap();
    for (file, offset) in
        [("a", 0), ("a", 4), ("../a", 0), (".a", 0), ("b/c", 0), ("b", 1), ("SNAPSHOT", 0)]
    {
        assert!(staging.write(file, offset, b"x").is_err(), "{file} at {offset}");
    }
    drop(staging);
    let names = machine.disk().list(&machine.dir()).unwrap();
    assert!(!names.iter().any(|entry| entry.name.starts_with("staging-")), "{names:?}");
}

#[test]
fn a_corrupt_transfer_is_refused_and_leaves_no_files() {
    corrupt_transfers_are_refused::<SimMachine>();
    corrupt_transfers_are_refused::<RocksMachine>();
}

#[test]
fn visible_writes_survive_a_killed_process() {
    let machine = SimMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.log.write(append([(2, 2)], 2)).unwrap();
    let killed = machine.after_crash(Crash::Process).open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(killed.log.reader().last_index(), 2);
    // A power cut may lose what was not fsynced. The simulated disk must be able to show that.
    let cut = machine.after_crash(Crash::WorstPower).open(bootstrap(2, &[1, 2, 3])).unwrap();
    assert_eq!(cut.log.reader().last_index(), 1);
}
