//! Starts a new cluster from the state of another one: from a replica after a majority was lost
//! (`recover`), or from a backup (`restore`).
//!
//! The new cluster starts from its own snapshot, with a new cluster id. The index and term of the
//! snapshot are above all that the old cluster can have reached. So no position that the old
//! cluster assigned (a lease epoch or an artifact id) is assigned again, and old replicas are
//! ignored.
//!
//! A [`Draft`] is this snapshot while it is being made. It is installed like any other, by one
//! batch of the log.

use std::path::PathBuf;
use std::sync::Arc;

use raftgrid_raft_driver::{
    ConfState, DurableWatermark, HardState, Index, LogBatch, LogStore, Snapshot, SnapshotMeta, Syncer, Term,
};
use raftgrid_state_machine::{Change, Rows, RowsError, Table, apply};

use crate::applied_state::{AppliedState, put_applied};
use crate::boot::Booted;
use crate::disk::Visit;
use crate::disk::{Batch, Direction, Disk, StateDb};
use crate::error::StoreError;
use crate::layout::{Layout, staging_name, state_name};
use crate::limits::{BASE_EPOCH_UNIX_S, BASE_GAP, BASE_INDEX_MAX, BASE_STEP_PER_SECOND};
use crate::rows::{get_row, put_changes, scan_rows};

/// Returns the id of a cluster that continues another one. It contains the original id, and differs
/// each time.
pub fn new_cluster_id(bootstrap_id: &str, nonce: u128) -> String {
    format!("{bootstrap_id}+{:016x}", (nonce >> 64) as u64 ^ nonce as u64)
}

/// Returns the index at which the log of a new cluster starts, if its state comes from index
/// `last`. The distance to `last` is large, because the lost replicas may have continued. It also
/// grows with the time, because two clusters made from the same state must not assign the same
/// positions. Returns `None` if no positions are left.
pub fn next_base_index(last: Index, unix_s: u64) -> Option<Index> {
    let later = unix_s.saturating_sub(BASE_EPOCH_UNIX_S).checked_mul(BASE_STEP_PER_SECOND)?;
    let index = last.checked_add(BASE_GAP)?.checked_add(later)?;
    (index <= BASE_INDEX_MAX).then_some(index)
}

/// Tables in a directory of their own that become a snapshot. If it is dropped before `finish`, its
/// files are removed.
pub struct Draft<D: Disk> {
    disk: D,
    layout: Layout,
    path: PathBuf,
    nonce: u128,
    /// `None` once it is closed.
    db: Option<Arc<D::State>>,
    applied: (Index, Term),
    finished: bool,
}

impl<D: Disk> Draft<D> {
    /// Copies the current tables.
    pub(crate) fn from_tables(booted: &Booted<D>, disk: &D, layout: &Layout) -> Result<Self, StoreError> {
        let nonce = disk.nonce();
        let path = layout.entry(&staging_name(nonce));
        let copied = booted.tables.checkpoint_to(&path);
        let draft = Self::create(disk, layout, path, nonce)?;
        copied?;
        draft.open()
    }

    /// Takes over the files in `path`.
    pub(crate) fn from_files(disk: &D, layout: &Layout, path: PathBuf, nonce: u128) -> Result<Self, StoreError> {
        Self::create(disk, layout, path, nonce)?.open()
    }

    fn create(disk: &D, layout: &Layout, path: PathBuf, nonce: u128) -> Result<Self, StoreError> {
        let (disk, layout) = (disk.clone(), layout.clone());
        Ok(Self { disk, layout, path, nonce, db: None, applied: (0, 0), finished: false })
    }

    fn open(mut self) -> Result<Self, StoreError> {
        let db = self.disk.open_state(&self.path)?;
        self.applied = AppliedState::read(&db, &self.path)?.applied;
        self.db = Some(Arc::new(db));
        Ok(self)
    }

    fn db(&self) -> &Arc<D::State> {
        self.db.as_ref().expect("a draft is open until it is finished")
    }

    /// Returns the last applied index and its term.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    /// Applies an entry to the rows, as every replica would.
    pub fn apply(&mut self, index: Index, payloads: &[impl AsRef<[u8]>]) -> Result<(), StoreError> {
        let failed =
            |cause: String| StoreError::NewCluster { action: "apply the log of", dir: self.layout.show(), cause };
        let applied = apply(self, index, payloads).map_err(|error| failed(error.to_string()))?;
        self.write(&applied.changes)?;
        self.applied.0 = index;
        Ok(())
    }

    pub fn write(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        put_changes(&mut batch, changes);
        Ok(self.db().write(&batch)?)
    }

    /// Makes the tables durable as the state of `meta`, and gives the directory its name. No log
    /// refers to it yet.
    pub(crate) fn finish(mut self, meta: SnapshotMeta) -> Result<Snapshot, StoreError> {
        let mut batch = Batch::default();
        put_applied(&mut batch, (meta.index, meta.term), Some(&meta.conf));
        self.db().write(&batch)?;
        self.db().flush(true)?;
        self.db = None;
        for entry in self.disk.list(&self.path)? {
            self.disk.sync_file(&self.path.join(entry.name))?;
        }
        self.disk.sync_dir(&self.path)?;
        let name = state_name(meta.index, self.nonce);
        self.disk.rename(&self.path, &self.layout.entry(&name))?;
        self.finished = true;
        self.disk.sync_dir(&self.layout.root)?;
        Ok(Snapshot { meta, name })
    }
}

impl<D: Disk> Drop for Draft<D> {
    fn drop(&mut self) {
        self.db = None;
        if !self.finished {
            // If this fails, the next boot removes the directory.
            let _ = self.disk.remove_dir(&self.path);
        }
    }
}

impl<D: Disk> Rows for Draft<D> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        get_row(&**self.db(), table, key)
    }

    fn scan(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), RowsError> {
        scan_rows(&**self.db(), table, (from, to), Direction::Up, visit)
    }

    fn scan_back(&self, table: Table, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), RowsError> {
        scan_rows(&**self.db(), table, (from, to), Direction::Down, visit)
    }
}

pub(crate) fn conf_with_voters(voters: &[u64]) -> ConfState {
    ConfState { voters: voters.to_vec(), ..ConfState::default() }
}

/// Makes `draft` the start of the log, durably. The same batch deletes the whole old log.
pub(crate) fn install<D: Disk>(booted: &mut Booted<D>, draft: Draft<D>, meta: SnapshotMeta) -> Result<(), StoreError> {
    let broken = |error: raftgrid_raft_driver::LogError| StoreError::Broken {
        action: "install a base",
        cause: error.to_string(),
    };
    let hard_state = HardState { term: meta.term, vote: 0, commit: meta.index };
    let watermark =
        DurableWatermark { ready_number: 0, last_index: meta.index, last_term: meta.term, term: meta.term, vote: 0 };
    let snapshot = draft.finish(meta)?;
    let batch = LogBatch { snapshot: Some(snapshot.clone()), hard_state: Some(hard_state), ..LogBatch::default() };
    booted.log.write(batch).map_err(broken)?;
    booted.log.syncer().sync(watermark).map_err(broken)?;
    booted.tables.restore(&snapshot)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bases_of_one_state_never_meet_and_positions_are_never_used_up_by_them() {
        let now = BASE_EPOCH_UNIX_S + 40_000_000;
        let first = next_base_index(1_000, now).unwrap();
        assert!(first > 1_000 + BASE_GAP);
        // Made an hour later from the same state: above everything that the first cluster can have
        // written by then.
        let second = next_base_index(1_000, now + 3_600).unwrap();
        assert_eq!(second - first, 3_600 * BASE_STEP_PER_SECOND);
        assert_eq!(next_base_index(1_000, 0), Some(1_000 + BASE_GAP), "a clock before 2026 still leaves the gap");
        assert_eq!(next_base_index(BASE_INDEX_MAX, now), None);
        assert_ne!(new_cluster_id("a", 1), new_cluster_id("a", 2));
    }
}
