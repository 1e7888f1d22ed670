//! The apply thread reads the last rows of some tables from memory. It must see the same rows as a
//! view, which reads the database.

use std::borrow::Cow;

use crate::common::{
    Budget, FaultDisk, Machine, RocksMachine, SimMachine, advance, bootstrap, donor, put, sync,
    transfer,
};
use raftgrid_raft_driver::{HardState, LogBatch, LogStore};
use raftgrid_state_machine::rows::TAIL_BYTES_MAX;
use raftgrid_state_machine::{Change, Rows, TAILS, Table};
use raftgrid_store::{Disk, StateTables, Store};

const KEYS: u8 = 24;

fn scanned(rows: &dyn Rows, from: &[u8], to: &[u8], back: bool, most: usize) -> Vec<(Vec<u8>, u8)> {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value[0]));
        found.len() < most
    };
    if back {
        rows.scan_back(Table::Round, from, to, &mut visit).unwrap();
    } else {
        rows.scan(Table::Round, from, to, &mut visit).unwrap();
    }
    found
}

fn compare<D: Disk>(tables: &StateTables<D>) {
    let view = tables.view();
    for number in 0..KEYS {
        let from = [number];
        assert!(
            tables.get(Table::Round, &from).unwrap() == view.get(Table::Round, &from).unwrap(),
            "row {number}"
        );
        for to in [Vec::new(), vec![number], vec![number + 3]] {
            for (back, most) in [(false, 2), (true, 2), (false, 99), (true, 99)] {
                let expected = scanned(&view, &from, &to, back, most);
                assert_eq!(scanned(tables, &from, &to, back, most), expected, "{from:?}..{to:?}");
            }
        }
    }
}

fn is_in_memory(rows: &dyn Rows, key: u8) -> bool {
    matches!(rows.get_ref(Table::Round, &[key]).unwrap().unwrap(), Cow::Borrowed(_))
}

#[test]
fn a_table_that_outgrows_its_tail_is_read_correctly_before_and_after_a_restart() {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.tables.keep_tails(&TAILS);
    // The steps write each key several times, in a mixed order. They end with the last key.
    for step in 2..=55_u8 {
        let key = vec![(u32::from(step) * 17 % u32::from(KEYS)) as u8];
        let value = (!step.is_multiple_of(7)).then(|| vec![step; TAIL_BYTES_MAX / 8]);
        advance(&mut booted, step.into(), 1);
        booted
            .tables
            .commit(&[Change { table: Table::Round, key, value }], (step.into(), 1), None)
            .unwrap();
        compare(&booted.tables);
    }
    assert!(is_in_memory(&booted.tables, KEYS - 1) && !is_in_memory(&booted.tables, 0));
    booted.tables.flush().unwrap();
    drop(booted);
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.tables.keep_tails(&TAILS);
    compare(&booted.tables);
    assert!(is_in_memory(&booted.tables, KEYS - 1) && !is_in_memory(&booted.tables, 0));
}

#[test]
fn a_restore_replaces_the_rows_in_memory() {
    let (_machine, donor, made) = donor::<SimMachine>(50, 4);
    let machine = SimMachine::new();
    let mut booted = machine.open(bootstrap(2, &[1, 2, 3])).unwrap();
    booted.tables.keep_tails(&TAILS);
    advance(&mut booted, 10, 2);
    assert!(booted.tables.get(Table::Task, b"last").unwrap().is_some());
    let received = transfer(&donor.snapshots, &made, &booted.snapshots).unwrap();
    let hard_state = HardState { term: 4, vote: 0, commit: 50 };
    let batch = LogBatch {
        snapshot: Some(received.clone()),
        hard_state: Some(hard_state),
        ..LogBatch::default()
    };
    booted.log.write(batch).unwrap();
    sync(&booted, 11);
    booted.tables.restore(&received).unwrap();
    assert_eq!(booted.tables.get(Table::Task, b"last").unwrap(), None);
    assert_eq!(booted.tables.get(Table::Task, b"from").unwrap(), Some(b"donor".to_vec()));
}

#[test]
fn a_failed_commit_does_not_change_the_rows_in_memory() {
    let machine = SimMachine::new();
    let budget = Budget::new(1 << 40);
    let disk = FaultDisk { inner: machine.disk(), budget: budget.clone() };
    let mut booted = Store::open(disk, &machine.dir(), bootstrap(2, &[1, 2, 3])).unwrap();
    booted.tables.keep_tails(&TAILS);
    budget.set(-1);
    assert!(booted.tables.commit(&[put(Table::Round, b"a", b"1")], (2, 1), None).is_err());
    assert_eq!(booted.tables.get(Table::Round, b"a").unwrap(), None);
}
