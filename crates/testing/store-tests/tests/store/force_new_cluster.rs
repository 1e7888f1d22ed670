//! Tests starting a new cluster from the state of another one, also if it stops after any change of
//! the disk. No data is lost, no position is assigned twice, and the replicas of the old cluster
//! are refused.

use std::path::Path;

use crate::common::{Budget, FaultDisk, Machine, RocksMachine, SimMachine, bootstrap};
use bytes::Bytes;
use raftgrid_proto::v1::{
    Assign, Assignment, Command, Command_oneof_kind as Kind, MemberRow, PutMember, RegisterNode,
    SubmitTask, TaskStatus,
};
use raftgrid_raft_driver::pack::pack_front;
use raftgrid_raft_driver::{Entry, EntryKind, HardState, LogBatch, LogReader, LogStore};
use raftgrid_recovery::{Recovery, Restoration, RestoreFile, new_cluster_id, recover, restore};
use raftgrid_state_machine::{
    apply, check_invariants, command, encode_batch, force_new_cluster, views,
};
use raftgrid_store::limits::{BASE_EPOCH_UNIX_S, BASE_GAP};
use raftgrid_store::{BootMode, Booted, Disk, Store, StoreError};

const PLENTY: i64 = 1 << 40;
const NOW: u64 = BASE_EPOCH_UNIX_S + 1_000;
const MEMBERS: [u64; 3] = [1, 2, 3];

fn submit(id: &str) -> Command {
    command(Kind::submit_task(SubmitTask {
        task_id: id.to_owned(),
        task_type: "command".to_owned(),
        task_data: b"{}".to_vec(),
        ..SubmitTask::default()
    }))
}

fn member(node_id: u64) -> Command {
    command(Kind::put_member(PutMember {
        node_id,
        raft_address: format!("{node_id}:1"),
        ..PutMember::default()
    }))
}

fn node(id: &str) -> Command {
    let mut register = RegisterNode { boot_nonce: 1, ..RegisterNode::default() };
    register.mut_node().node_id = id.to_owned();
    command(Kind::register_node(register))
}

fn assign(task: &str, node: &str) -> Command {
    let one =
        Assignment { task_id: task.to_owned(), node_id: node.to_owned(), ..Assignment::default() };
    command(Kind::assign(Assign { assignments: vec![one].into(), ..Assign::default() }))
}

fn entry(index: u64, term: u64, commands: Vec<Command>) -> Entry {
    let payload = Bytes::from(encode_batch(1_700_000_000_000, commands));
    let (data, _) = pack_front(std::iter::once(&payload));
    Entry { index, term, kind: EntryKind::Normal, data, context: Bytes::new() }
}

fn change(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        kind: EntryKind::ConfChangeV2,
        data: Bytes::from_static(b"a change"),
        context: Bytes::new(),
    }
}

fn write<D: Disk>(booted: &mut Booted<D>, entries: Vec<Entry>, commit: u64) {
    let term = entries.last().expect("some").term;
    let hard_state = Some(HardState { term, vote: 2, commit });
    booted.log.write(LogBatch { entries, hard_state, ..LogBatch::default() }).expect("written");
    crate::common::sync(booted, commit);
}

/// Applies entries up to 4 and commits up to 5. The log ends at 9, with membership changes among
/// the uncommitted entries.
fn member_of_three<D: Disk>(booted: &mut Booted<D>) {
    let first = vec![
        entry(2, 1, vec![member(1), member(2), member(3), node("worker")]),
        entry(3, 1, vec![submit("applied"), submit("leased")]),
        entry(4, 1, vec![assign("leased", "worker")]),
    ];
    for each in &first {
        let payloads = raftgrid_raft_driver::pack::unpack(&each.data).expect("packed above");
        let applied = apply(&booted.tables, each.index, &payloads).expect("they apply");
        booted.tables.commit(&applied.changes, (each.index, each.term), None).expect("written");
    }
    write(booted, first, 4);
    let tail = vec![
        entry(5, 2, vec![submit("committed")]),
        entry(6, 2, vec![submit("perhaps")]),
        change(7, 2),
        Entry { data: Bytes::new(), ..change(8, 2) },
        entry(9, 3, vec![member(4), submit("last")]),
    ];
    write(booted, tail, 5);
}

fn recovery_settings() -> Recovery {
    Recovery { node_id: 1, unix_s: NOW, dry_run: false }
}

/// Checks the state after a recovery: all data is there, the replica is alone, and its index and
/// term are above all old ones.
fn check_recovered<D: Disk>(booted: &Booted<D>) {
    for task in ["applied", "leased", "committed", "perhaps", "last"] {
        assert!(
            views::get_task(&booted.tables, task).expect("readable").is_some(),
            "{task} is lost"
        );
    }
    assert_eq!(booted.tables.conf().expect("a configuration").voters, [1]);
    let (index, term) = booted.tables.applied();
    assert!(index >= 9 + BASE_GAP && term == 4, "{index} {term}");
    assert_eq!(
        (booted.log.reader().first_index(), booted.log.reader().last_index()),
        (index + 1, index)
    );
    assert_eq!(booted.log.initial_state().hard_state, HardState { term, vote: 0, commit: index });
    let ever = views::members_with_removed(&booted.tables).expect("readable");
    let closed: Vec<u64> = ever.iter().filter(|row| row.removed).map(|row| row.node_id).collect();
    assert_eq!(closed, [2, 3, 4]);
    let lease = views::task_row(&booted.tables, "leased").expect("readable").expect("there");
    assert_eq!(lease.open_epoch, 4 << 16, "known leases continue");
    assert_eq!(check_invariants(&booted.tables).expect("readable"), Vec::<String>::new());
}

fn a_recovered_replica_keeps_all_data<M: Machine>() {
    let machine = M::new();
    member_of_three(&mut machine.open(bootstrap(1, &MEMBERS)).expect("founded"));
    let dry =
        recover(machine.disk(), &machine.dir(), Recovery { dry_run: true, ..recovery_settings() })
            .expect("looked at");
    assert_eq!((dry.committed, dry.last, dry.changes_dropped), (5, (9, 3), 2));
    assert_eq!(dry.voters, MEMBERS);
    assert_eq!(
        machine.open(bootstrap(1, &MEMBERS)).expect("untouched").log.reader().last_index(),
        9
    );
    let done = recover(machine.disk(), &machine.dir(), recovery_settings()).expect("recovered");
    assert_eq!(done.old_cluster_id, "grid-1");
    // Both the usual settings and the new cluster id open it. Its identity has the new id.
    let mode = BootMode::Join { cluster_id: done.cluster_id.clone(), node_id: 1 };
    check_recovered(&machine.open(mode).expect("the new id opens it"));
    let booted = machine.open(bootstrap(1, &MEMBERS)).expect("its usual start opens it");
    check_recovered(&booted);
    assert_eq!(booted.identity.cluster_id, done.cluster_id);
    assert_ne!(done.cluster_id, done.old_cluster_id);
    drop(booted);
    let again = recover(machine.disk(), &machine.dir(), recovery_settings()).expect_err("refused");
    assert!(again.to_string().contains("the only member already"), "{again}");
}

#[test]
fn a_recovered_replica_keeps_all_data_on_both_disks() {
    a_recovered_replica_keeps_all_data::<SimMachine>();
    a_recovered_replica_keeps_all_data::<RocksMachine>();
}

#[test]
fn a_directory_in_use_or_of_another_node_or_without_state_is_not_recovered() {
    let machine = RocksMachine::new();
    let mut booted = machine.open(bootstrap(1, &MEMBERS)).expect("founded");
    member_of_three(&mut booted);
    let refused = |recovery, expected: &str| {
        let error =
            recover(machine.disk(), &machine.dir(), recovery).expect_err("refused").to_string();
        assert!(error.contains(expected), "{error}");
    };
    refused(recovery_settings(), "another process has it open");
    drop(booted);
    refused(Recovery { node_id: 2, ..recovery_settings() }, "belongs to replica 1");
    let empty = RocksMachine::new();
    let error =
        recover(empty.disk(), &empty.dir(), recovery_settings()).expect_err("refused").to_string();
    assert!(error.contains("no replica's data"), "{error}");
    drop(empty.open(crate::common::join(1)).expect("joined"));
    let error =
        recover(empty.disk(), &empty.dir(), recovery_settings()).expect_err("refused").to_string();
    assert!(error.contains("never got any state"), "{error}");
}

#[test]
fn an_interrupted_recovery_can_be_repeated_and_loses_nothing() {
    let mut ended = Vec::new();
    for changes in 0.. {
        let machine = SimMachine::new();
        let disk = FaultDisk { inner: machine.disk(), budget: Budget::new(PLENTY) };
        member_of_three(
            &mut Store::open(disk.clone(), &machine.dir(), bootstrap(1, &MEMBERS))
                .expect("founded"),
        );
        disk.budget.set(changes);
        let first = recover(disk.clone(), &machine.dir(), recovery_settings());
        let done = !disk.budget.is_spent();
        assert!(first.is_ok() || !done, "{first:?}");
        for crash in SimMachine::crashes() {
            let next = machine.after_crash(crash);
            match recover(next.disk(), &next.dir(), recovery_settings()) {
                Ok(_) => ended.push(false),
                Err(StoreError::NewCluster { cause, .. })
                    if cause.contains("the only member already") =>
                {
                    ended.push(true)
                }
                Err(error) => panic!("after {changes} changes and {crash:?}: {error}"),
            }
            let booted = next.open(bootstrap(1, &MEMBERS)).expect("it opens");
            check_recovered(&booted);
            assert_ne!(
                booted.identity.cluster_id, "grid-1",
                "a recovered replica must not use the old cluster id"
            );
        }
        if done {
            break;
        }
    }
    assert!(
        ended.contains(&false) && ended.contains(&true),
        "the recovery was stopped before and after its last step"
    );
}

/// Names and contents of a snapshot's files.
type Files = Vec<(String, Vec<u8>)>;

/// Makes a snapshot. Returns its last applied index and term, and its files.
fn files<D: Disk>(booted: &Booted<D>) -> ((u64, u64), Files) {
    let made = booted.tables.checkpointer().make().expect("made");
    let reader = booted.snapshots.open(&made.name).expect("there");
    let read = |name: &str, bytes: u64| {
        let mut data = Vec::new();
        while (data.len() as u64) < bytes {
            data.extend(reader.read(name, data.len() as u64, 1 << 20).expect("readable"));
        }
        data
    };
    let all = reader
        .files()
        .iter()
        .map(|file| (file.name.clone(), read(&file.name, file.bytes)))
        .collect();
    ((made.meta.index, made.meta.term), all)
}

fn bootstrap_members() -> Vec<MemberRow> {
    let row = |node_id| MemberRow {
        node_id,
        raft_address: format!("new-{node_id}:1"),
        ..MemberRow::default()
    };
    [1, 2].map(row).to_vec()
}

fn restore_to<D: Disk>(
    disk: D,
    dir: &Path,
    node_id: u64,
    applied: (u64, u64),
    files: &[(String, Vec<u8>)],
) -> Result<raftgrid_recovery::Restored, StoreError> {
    let members = bootstrap_members();
    let plan = Restoration {
        cluster_id: new_cluster_id("grid-2", 77),
        bootstrap_id: "grid-2".to_owned(),
        node_id,
        bootstrap_members: &[1, 2],
        applied,
        unix_s: NOW,
        settle: &|rows| force_new_cluster::replace_members(rows, &members, &|_| vec![1, 2]),
    };
    let each = |(name, data): &(String, Vec<u8>)| {
        Ok(RestoreFile {
            name: name.clone(),
            content: Box::new(std::io::Cursor::new(data.clone())),
        })
    };
    restore(disk, dir, &plan, files.iter().map(each), || Ok(()))
}

fn a_restored_cluster_has_the_rows<M: Machine>() {
    let donor = M::new();
    let mut booted = donor.open(bootstrap(1, &MEMBERS)).expect("founded");
    member_of_three(&mut booted);
    let (applied, files) = files(&booted);
    assert_eq!(applied, (4, 1));
    let mut seen = Vec::new();
    for node_id in [1, 2] {
        let machine = M::new();
        let done =
            restore_to(machine.disk(), &machine.dir(), node_id, applied, &files).expect("restored");
        assert_eq!(done.leases_ended, 1);
        let mode = BootMode::Bootstrap {
            cluster_id: "grid-2".to_owned(),
            node_id,
            bootstrap_members: vec![1, 2],
        };
        let booted = machine.open(mode).expect("a bootstrap member's start opens it");
        assert_eq!(booted.identity.cluster_id, new_cluster_id("grid-2", 77));
        assert_eq!(booted.tables.conf().expect("a configuration").voters, [1, 2]);
        assert_eq!(
            (booted.tables.applied(), booted.log.reader().last_index()),
            (done.base, done.base.0)
        );
        assert!(done.base.0 >= 4 + BASE_GAP && done.base.1 == 2, "{:?}", done.base);
        let leased = views::task_row(&booted.tables, "leased").expect("readable").expect("there");
        assert_eq!(
            (leased.open_epoch, leased.get_task().status),
            (0, TaskStatus::PENDING),
            "tried again"
        );
        assert!(views::get_task(&booted.tables, "applied").expect("readable").is_some());
        let members = views::members_with_removed(&booted.tables).expect("readable");
        assert_eq!(members, bootstrap_members(), "the members of the old cluster are gone");
        assert_eq!(check_invariants(&booted.tables).expect("readable"), Vec::<String>::new());
        assert_eq!(views::digest(&booted.tables).expect("readable"), done.digest);
        seen.push((done.base, done.digest));
    }
    assert_eq!(seen[0], seen[1], "all bootstrap members start from the same state");
}

#[test]
fn a_restored_cluster_has_the_rows_and_its_own_log_on_both_disks() {
    a_restored_cluster_has_the_rows::<SimMachine>();
    a_restored_cluster_has_the_rows::<RocksMachine>();
}

#[test]
fn an_invalid_backup_is_refused_and_an_incomplete_restore_does_not_start() {
    let donor = RocksMachine::new();
    let mut booted = donor.open(bootstrap(1, &MEMBERS)).expect("founded");
    member_of_three(&mut booted);
    let (applied, files) = files(&booted);
    let bootstrap_member = BootMode::Bootstrap {
        cluster_id: "grid-2".to_owned(),
        node_id: 1,
        bootstrap_members: vec![1, 2],
    };
    let refused = |applied, files: &[(String, Vec<u8>)], expected: &str| {
        let machine = RocksMachine::new();
        let error = restore_to(machine.disk(), &machine.dir(), 1, applied, files)
            .expect_err("refused")
            .to_string();
        assert!(error.contains(expected), "{error}");
        assert!(
            matches!(machine.open(bootstrap_member.clone()), Err(StoreError::OtherCluster { .. })),
            "an incomplete restore starts"
        );
    };
    refused((5, 1), &files, "are at (4, 1)");
    let mut bent = files.clone();
    bent[0].0 = "../escape".to_owned();
    refused(applied, &bent, "plain file name");
    let mut rotten = files.clone();
    let table = rotten.iter_mut().find(|(name, _)| name.ends_with(".sst")).expect("a table file");
    table.1[20] ^= 1;
    refused(applied, &rotten, "failed to");
    let machine = RocksMachine::new();
    restore_to(machine.disk(), &machine.dir(), 1, applied, &files).expect("restored");
    let again = restore_to(machine.disk(), &machine.dir(), 1, applied, &files)
        .expect_err("refused")
        .to_string();
    assert!(again.contains("not empty"), "{again}");
}
