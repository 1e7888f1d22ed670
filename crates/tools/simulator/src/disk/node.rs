//! Inodes: each keeps what a process sees and what would remain after a loss of power.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use raftgrid_store::disk::{Batch, Op};
use raftgrid_store::{DiskError, DiskErrorKind};

pub(super) type Ino = u64;

pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes to a file are atomic per sector.
pub(super) const SECTOR_BYTES: usize = 512;

/// Number of synced log batches that are kept, so that `lose_log_tail` can remove them.
pub(super) const SYNCED_BATCHES_KEPT: usize = 24;

#[derive(Clone)]
pub(super) enum Inode {
    Dir(Dir),
    File(File),
}

/// A change of a directory that isn't durable yet.
#[derive(Clone)]
pub(super) enum NameOp {
    Link(String, Ino),
    Unlink(String),
    Rename(String, String, Ino),
}

#[derive(Clone, Default)]
pub(super) struct Dir {
    pub(super) visible: BTreeMap<String, Ino>,
    pub(super) durable: BTreeMap<String, Ino>,
    pub(super) pending: Vec<NameOp>,
    /// The database in this directory.
    pub(super) db: Option<Db>,
}

impl Dir {
    pub(super) fn change(&mut self, op: NameOp) {
        apply_name(&mut self.visible, &op);
        self.pending.push(op);
    }

    pub(super) fn sync(&mut self) {
        self.durable.clone_from(&self.visible);
        self.pending.clear();
    }
}

pub(super) fn apply_name(names: &mut BTreeMap<String, Ino>, op: &NameOp) {
    match op {
        NameOp::Link(name, ino) => {
            names.insert(name.clone(), *ino);
        }
        NameOp::Unlink(name) => {
            names.remove(name);
        }
        NameOp::Rename(from, to, ino) => {
            names.remove(from);
            names.insert(to.clone(), *ino);
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct File {
    pub(super) visible: Vec<u8>,
    pub(super) durable: Vec<u8>,
    pub(super) writes: Vec<(usize, Vec<u8>)>,
}

impl File {
    pub(super) fn write(&mut self, offset: usize, data: &[u8]) {
        overwrite(&mut self.visible, offset, data);
        self.writes.push((offset, data.to_vec()));
    }

    pub(super) fn sync(&mut self) {
        self.durable.clone_from(&self.visible);
        self.writes.clear();
    }
}

pub(super) fn overwrite(content: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(data);
}

#[derive(Clone)]
pub(super) enum Db {
    Log(LogRows),
    State(StateRows),
}

/// The Raft log's database.
#[derive(Clone, Default)]
pub(super) struct LogRows {
    pub(super) visible: Rows,
    /// The durable rows, without the batches in `synced`.
    pub(super) base: Rows,
    pub(super) synced: Vec<Batch>,
    pub(super) unsynced: Vec<Batch>,
    /// Number of unsynced batches that the current fsync covers.
    pub(super) syncing: Option<usize>,
    pub(super) open: bool,
    pub(super) corrupt: bool,
}

impl LogRows {
    pub(super) fn write(&mut self, batch: &Batch) {
        apply(&mut self.visible, batch);
        self.unsynced.push(batch.clone());
    }

    /// Begins an fsync. It doesn't cover later writes.
    pub(super) fn begin_sync(&mut self) {
        self.syncing = Some(self.unsynced.len());
    }

    pub(super) fn sync(&mut self) {
        let covered = self.syncing.take().unwrap_or(self.unsynced.len());
        self.synced.extend(self.unsynced.drain(..covered));
        let surplus = self.synced.len().saturating_sub(SYNCED_BATCHES_KEPT);
        for batch in self.synced.drain(..surplus) {
            apply(&mut self.base, &batch);
        }
    }

    /// Keeps the first `synced` synced batches and the first `unsynced` others. All of them become
    /// durable.
    pub(super) fn cut(&mut self, synced: usize, unsynced: usize) {
        if synced < self.synced.len() {
            self.unsynced.clear();
        }
        self.synced.truncate(synced);
        self.unsynced.truncate(unsynced);
        self.visible.clone_from(&self.base);
        for batch in self.synced.iter().chain(&self.unsynced) {
            apply(&mut self.visible, batch);
        }
        self.syncing = None;
        self.sync();
    }

    /// Returns the value that a key is certain to have after a loss of power.
    pub(super) fn durable(&self, key: &[u8]) -> Option<&[u8]> {
        for op in self.synced.iter().rev().flat_map(|batch| batch.ops.iter().rev()) {
            match op {
                Op::Put(put, value) if put == key => return Some(value),
                Op::Delete(deleted) if deleted == key => return None,
                Op::DeleteRange(from, to) if from.as_slice() <= key && key < to.as_slice() => {
                    return None;
                }
                Op::Put(..) | Op::Delete(_) | Op::DeleteRange(..) => {}
            }
        }
        self.base.get(key).map(Vec::as_slice)
    }
}

/// The state tables' database.
#[derive(Clone, Default)]
pub(super) struct StateRows {
    pub(super) visible: Arc<Rows>,
    pub(super) flushed: Rows,
    pub(super) pending: Vec<Batch>,
    /// Number of pending batches that the current background flush covers.
    pub(super) flushing: usize,
    pub(super) open: bool,
    /// It was opened from received files, and still needs them.
    pub(super) from_files: bool,
}

impl StateRows {
    pub(super) fn new(rows: Rows) -> Self {
        Self { visible: Arc::new(rows.clone()), flushed: rows, from_files: true, ..Self::default() }
    }

    pub(super) fn write(&mut self, batch: &Batch) {
        apply(Arc::make_mut(&mut self.visible), batch);
        self.pending.push(batch.clone());
    }

    /// Makes the first `count` pending batches durable.
    pub(super) fn flush(&mut self, count: usize) {
        for batch in self.pending.drain(..count.min(self.pending.len())) {
            apply(&mut self.flushed, &batch);
        }
        self.flushing = self.flushing.saturating_sub(count);
    }
}

pub(super) fn apply(rows: &mut Rows, batch: &Batch) {
    for op in &batch.ops {
        match op {
            Op::Put(key, value) => {
                rows.insert(key.clone(), value.clone());
            }
            Op::Delete(key) => {
                rows.remove(key);
            }
            Op::DeleteRange(from, to) => {
                if from < to {
                    let keys: Vec<Vec<u8>> =
                        rows.range::<Vec<u8>, _>(from..to).map(|(key, _)| key.clone()).collect();
                    for key in keys {
                        rows.remove(&key);
                    }
                }
            }
        }
    }
}

pub(super) fn failed(
    kind: DiskErrorKind,
    action: &'static str,
    path: &Path,
    cause: &str,
) -> DiskError {
    DiskError { kind, action, path: path.display().to_string(), cause: cause.to_owned() }
}
