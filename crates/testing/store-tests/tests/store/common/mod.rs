//! Machines for tests: a simulated one and a real one. Both can stop at any time, and a new process
//! can open their disk.

#![allow(dead_code, unused_imports, unreachable_pub, reason = "each test file uses its part")]

pub mod fault_disk;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use raftgrid_raft_driver::{
    ConfState, DurableWatermark, Entry, EntryKind, HardState, Index, LogBatch, LogReader, LogStore,
    NodeId, Snapshot, Syncer, Term,
};
use raftgrid_state_machine::{Change, Table};
use raftgrid_store::{BootMode, Booted, Disk, SnapshotStore, StateTables, Store, StoreError};
use raftgrid_store_rocks::RocksDisk;

pub use fault_disk::{Budget, FaultDisk};
pub use raftgrid_simulator::disk::{Crash, SimDisk};

/// A machine with a disk.
pub trait Machine: Sized {
    type D: Disk;
    fn new() -> Self;
    fn disk(&self) -> Self::D;
    fn dir(&self) -> PathBuf;
    /// Returns the machine after a crash, while the old process still has everything open. A real
    /// disk supports `Crash::Process` only.
    fn after_crash(&self, how: Crash) -> Self;
    /// Returns the kinds of crashes to test.
    fn crashes() -> Vec<Crash>;

    fn open(&self, mode: BootMode) -> Result<Booted<Self::D>, StoreError> {
        Store::open(self.disk(), &self.dir(), mode)
    }
}

pub struct SimMachine(pub SimDisk);

impl Machine for SimMachine {
    type D = SimDisk;

    fn new() -> Self {
        let disk = SimDisk::new(raftgrid_simulator::Rng::new(7));
        let root = Path::new("/machine");
        disk.create_dir(root).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        Self(disk)
    }

    fn disk(&self) -> SimDisk {
        self.0.clone()
    }

    fn dir(&self) -> PathBuf {
        PathBuf::from("/machine/data")
    }

    fn after_crash(&self, how: Crash) -> Self {
        // Each call loses other changes.
        let copy = self.0.fork(self.0.nonce() as u64);
        copy.crash(how);
        Self(copy.reopened())
    }

    fn crashes() -> Vec<Crash> {
        [Crash::Process, Crash::WorstPower].into_iter().chain([Crash::Power; 12]).collect()
    }
}

/// Most attempts to copy the files while they do not change.
const COPIES_MAX: u32 = 1_000;

pub struct RocksMachine {
    disk: RocksDisk,
    root: tempfile::TempDir,
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy_tree(&entry.path(), &target)?;
        } else {
            match fs::copy(entry.path(), &target) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => {
                    other?;
                }
            }
        }
    }
    Ok(())
}

/// Returns all files in `folder`, with their lengths.
fn listing(folder: &Path) -> io::Result<BTreeMap<PathBuf, u64>> {
    let mut found = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(at) = folders.pop() {
        for entry in fs::read_dir(at)?.flatten() {
            match entry.metadata() {
                Ok(meta) if meta.is_dir() => folders.push(entry.path()),
                Ok(meta) => {
                    found.insert(entry.path(), meta.len());
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(found)
}

impl Machine for RocksMachine {
    type D = RocksDisk;

    fn new() -> Self {
        Self { disk: RocksDisk::new(), root: tempfile::tempdir().unwrap() }
    }

    fn disk(&self) -> RocksDisk {
        self.disk.clone()
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("data")
    }

    fn after_crash(&self, _how: Crash) -> Self {
        // RocksDB may flush and compact during the copy. A killed process leaves the files of one
        // moment. So the copy is valid only if no file changed while it was made.
        for _ in 0..COPIES_MAX {
            let next = Self::new();
            let before = listing(self.root.path()).unwrap();
            copy_tree(self.root.path(), next.root.path()).unwrap();
            if listing(self.root.path()).unwrap() == before {
                return next;
            }
        }
        panic!("the files never stopped changing");
    }

    fn crashes() -> Vec<Crash> {
        vec![Crash::Process]
    }
}

pub fn bootstrap(node_id: NodeId, bootstrap_members: &[NodeId]) -> BootMode {
    BootMode::Bootstrap {
        cluster_id: "grid-1".into(),
        node_id,
        bootstrap_members: bootstrap_members.to_vec(),
    }
}

pub fn join(node_id: NodeId) -> BootMode {
    BootMode::Join { cluster_id: "grid-1".into(), node_id }
}

pub fn voters(nodes: &[NodeId]) -> ConfState {
    ConfState { voters: nodes.to_vec(), ..ConfState::default() }
}

pub fn entry(index: Index, term: Term, data: impl Into<Vec<u8>>) -> Entry {
    Entry {
        index,
        term,
        kind: EntryKind::Normal,
        data: Bytes::from(data.into()),
        context: Bytes::new(),
    }
}

pub fn append(entries: impl IntoIterator<Item = (Index, Term)>, term: Term) -> LogBatch {
    let entries: Vec<_> = entries
        .into_iter()
        .map(|(index, term)| entry(index, term, format!("{index}/{term}")))
        .collect();
    LogBatch {
        truncate_after: entries.first().map(|entry| entry.index - 1),
        entries,
        hard_state: Some(HardState { term, vote: 0, commit: 1 }),
        snapshot: None,
    }
}

/// Returns the watermark that the driver would pass.
pub fn watermark_of<L: LogStore>(
    log: &L,
    ready_number: u64,
    hard_state: HardState,
) -> DurableWatermark {
    let reader = log.reader();
    let last_index = reader.last_index();
    DurableWatermark {
        ready_number,
        last_index,
        last_term: reader.term(last_index).unwrap(),
        term: hard_state.term,
        vote: hard_state.vote,
    }
}

pub fn sync<D: Disk>(booted: &Booted<D>, number: u64) {
    let watermark = watermark_of(&booted.log, number, booted.log.hard_state());
    booted.log.syncer().sync(watermark).unwrap();
}

pub fn put(table: Table, key: &[u8], value: &[u8]) -> Change {
    Change { table, key: key.to_vec(), value: Some(value.to_vec()) }
}

/// Appends entries up to (index, term) to the log, all of that term, and applies the last one.
pub fn advance<D: Disk>(booted: &mut Booted<D>, index: Index, term: Term) {
    let first = booted.log.reader().last_index() + 1;
    booted.log.write(append((first..=index).map(|at| (at, term)), term)).unwrap();
    sync(booted, index);
    apply_to(&mut booted.tables, index, term);
}

pub fn apply_to<D: Disk>(tables: &mut StateTables<D>, index: Index, term: Term) {
    tables
        .commit(&[put(Table::Task, b"last", index.to_string().as_bytes())], (index, term), None)
        .unwrap();
}

/// Sends a snapshot from one replica to another, as the transport does. Returns it with the
/// receiver's name.
pub fn transfer<A: Disk, B: Disk>(
    from: &SnapshotStore<A>,
    snapshot: &Snapshot,
    to: &SnapshotStore<B>,
) -> Result<Snapshot, StoreError> {
    let reader = from.open(&snapshot.name)?;
    let mut staging = to.stage(snapshot.meta.index, snapshot.meta.term)?;
    for file in reader.files() {
        let mut offset = 0;
        loop {
            let chunk = reader.read(&file.name, offset, 3_000)?;
            staging.write(&file.name, offset, &chunk)?;
            offset += chunk.len() as u64;
            if offset == file.bytes {
                break;
            }
        }
    }
    staging.finish()
}

/// Returns a leader that has applied (index, term), and a snapshot of it.
pub fn donor<M: Machine>(index: Index, term: Term) -> (M, Booted<M::D>, Snapshot) {
    let machine = M::new();
    let mut booted = machine.open(bootstrap(1, &[1, 2, 3])).unwrap();
    booted.tables.commit(&[put(Table::Task, b"from", b"donor")], (index, term), None).unwrap();
    let snapshot = booted.tables.checkpointer().make().unwrap();
    (machine, booted, snapshot)
}
