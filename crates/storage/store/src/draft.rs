//! A snapshot that a tool makes offline. It is installed like any other, by one batch of the log.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_base::rows::{Change, RowsError, StoredRows};
use raftgrid_raft_driver::{
    ConfState, DurableWatermark, HardState, Index, LogBatch, LogStore, Snapshot, SnapshotMeta,
    Syncer, Term,
};

use crate::applied_state::{AppliedState, put_applied};
use crate::boot::Booted;
use crate::disk::Visit;
use crate::disk::{Batch, Direction, Disk, StateDb};
use crate::error::StoreError;
use crate::layout::{Layout, staging_name, state_name};
use crate::rows::{get_row, put_changes, scan_rows};

/// Tables in a directory of their own that become a snapshot. If it is dropped before `install`,
/// its files are removed.
pub struct Draft<D: Disk> {
    disk: D,
    layout: Layout,
    path: PathBuf,
    nonce: u128,
    /// `None` once it is closed.
    db: Option<Arc<D::State>>,
    applied: (Index, Term),
    conf: Option<ConfState>,
    finished: bool,
}

impl<D: Disk> Draft<D> {
    /// Copies the current tables of `booted` into the store in `dir`.
    pub fn from_tables(booted: &Booted<D>, disk: &D, dir: &Path) -> Result<Self, StoreError> {
        let layout = &Layout::new(dir);
        let nonce = disk.nonce();
        let path = layout.entry(&staging_name(nonce));
        let copied = booted.tables.checkpoint_to(&path);
        let draft = Self::create(disk, layout, path, nonce)?;
        copied?;
        draft.open()
    }

    /// Creates a folder in the store in `dir`, lets `fill` write the files of a snapshot into it,
    /// and verifies them.
    pub fn from_files(
        disk: &D,
        dir: &Path,
        fill: impl FnOnce(&Path) -> Result<(), StoreError>,
    ) -> Result<Self, StoreError> {
        let layout = &Layout::new(dir);
        let nonce = disk.nonce();
        let path = layout.entry(&staging_name(nonce));
        disk.create_dir(&path)?;
        fill(&path)?;
        disk.verify_state(&path)?;
        Self::create(disk, layout, path, nonce)?.open()
    }

    fn create(disk: &D, layout: &Layout, path: PathBuf, nonce: u128) -> Result<Self, StoreError> {
        let disk = disk.clone();
        let layout = layout.clone();
        Ok(Self {
            disk,
            layout,
            path,
            nonce,
            db: None,
            applied: (0, 0),
            conf: None,
            finished: false,
        })
    }

    fn open(mut self) -> Result<Self, StoreError> {
        let db = self.disk.open_state(&self.path)?;
        let state = AppliedState::read(&db, &self.path)?;
        self.applied = state.applied;
        self.conf = state.conf;
        self.db = Some(Arc::new(db));
        Ok(self)
    }

    fn db(&self) -> &Arc<D::State> {
        self.db.as_ref().expect("a draft is open until it is finished")
    }

    /// Returns the applied index and term of the tables that it was made from.
    pub fn applied(&self) -> (Index, Term) {
        self.applied
    }

    /// Returns the configuration of those tables, or `None` if they never had a snapshot.
    pub fn conf(&self) -> Option<&ConfState> {
        self.conf.as_ref()
    }

    /// Returns the data directory in which it is.
    pub fn dir(&self) -> &Path {
        &self.layout.root
    }

    pub fn write<T: Copy + Into<u8>>(&mut self, changes: &[Change<T>]) -> Result<(), StoreError> {
        let mut batch = Batch::default();
        put_changes(&mut batch, changes);
        Ok(self.db().write(&batch)?)
    }

    /// Makes this the start of the log, durably. The same batch deletes the whole old log.
    pub fn install(self, booted: &mut Booted<D>, meta: SnapshotMeta) -> Result<(), StoreError> {
        let broken = |error: raftgrid_raft_driver::LogError| StoreError::Broken {
            action: "install a base",
            cause: error.to_string(),
        };
        let hard_state = HardState { term: meta.term, vote: 0, commit: meta.index };
        let watermark = DurableWatermark {
            ready_number: 0,
            last_index: meta.index,
            last_term: meta.term,
            term: meta.term,
            vote: 0,
        };
        let snapshot = self.finish(meta)?;
        let batch = LogBatch {
            snapshot: Some(snapshot.clone()),
            hard_state: Some(hard_state),
            ..LogBatch::default()
        };
        booted.log.write(batch).map_err(broken)?;
        booted.log.syncer().sync(watermark).map_err(broken)?;
        booted.tables.restore(&snapshot)
    }

    /// Makes the tables durable as the state of `meta`, and gives the directory its name. No log
    /// refers to it yet.
    fn finish(mut self, meta: SnapshotMeta) -> Result<Snapshot, StoreError> {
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

impl<D: Disk> StoredRows for Draft<D> {
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(get_row(&**self.db(), table, key)?.map(Cow::Owned))
    }

    fn visit(
        &self,
        table: u8,
        range: (&[u8], &[u8]),
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        scan_rows(&**self.db(), table, range, direction, visit)
    }
}
