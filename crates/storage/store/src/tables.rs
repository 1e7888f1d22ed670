//! The state tables: a cache of the applied log entries, without a write-ahead log.
//!
//! They are one database with one column family. The first byte of a key is the number of the
//! table. The byte 0 is for the store's own records: the applied index and term, and the
//! configuration.
//!
//! One column family has one memtable, so a flush is atomic. Each commit is one batch that contains
//! the applied index. So after a crash, the tables are in the state of an earlier commit, and never
//! between two.
//!
//! The apply thread owns [`StateTables`], which is the only writer. All other threads use
//! [`TablesReader`].

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use raftgrid_base::mutant;
use raftgrid_base::rows::{Change, RowsError, StoredRows};
use raftgrid_raft_driver::{ConfState, Index, Snapshot, Term};

use crate::applied_state::{AppliedState, put_applied, read_flushed};
use crate::checkpoint::Checkpointer;
use crate::codec::normalized;
use crate::current_state::CurrentState;
use crate::disk::{Batch, Direction, Disk, StateDb, Visit};
use crate::error::StoreError;
use crate::layout::{Layout, parse_state};
use crate::limits::{UNFLUSHED_BYTES_MAX, UNFLUSHED_CHANGES_MAX};
use crate::rows::{get_row, get_rows, put_changes, scan_rows};
use crate::snapshot_store::SnapshotStore;
use crate::view::{TablesReader, TablesView};

/// The state tables for the apply thread. Reads see its last commit.
pub struct StateTables<D: Disk> {
    current: Arc<CurrentState<D>>,
    db: Arc<D::State>,
    applied_state: AppliedState,
    unflushed_bytes: u64,
    unflushed_changes: u64,
}

impl<D: Disk> StateTables<D> {
    /// Opens the tables in the state directory `name`.
    pub(crate) fn open(
        disk: D,
        layout: Layout,
        name: &str,
        snapshot_store: SnapshotStore<D>,
    ) -> Result<Self, StoreError> {
        let path = layout.entry(name);
        let db = Arc::new(disk.open_state(&path)?);
        let applied_state = AppliedState::read(&*db, &path)?;
        snapshot_store.note_applied(applied_state.applied.0, name);
        let current = Arc::new(CurrentState::new(
            disk,
            layout,
            snapshot_store,
            Arc::clone(&db),
            name.to_owned(),
        ));
        Ok(Self { current, db, applied_state, unflushed_bytes: 0, unflushed_changes: 0 })
    }

    /// Makes releases that don't know `format` refuse the directory. Call it before the tables get
    /// rows of that format.
    pub fn raise_format(&self, format: u64) -> Result<(), StoreError> {
        crate::identity::raise_format(&self.current.disk, &self.current.layout, format)
    }

    /// Returns the applied index and term. They are 0 on a joiner without a snapshot.
    pub fn applied(&self) -> (Index, Term) {
        self.applied_state.applied
    }

    /// Returns the configuration as of `applied`, or `None` on a joiner without a snapshot.
    pub fn conf(&self) -> Option<&ConfState> {
        self.applied_state.conf.as_ref()
    }

    /// Returns the highest index that would survive a power cut now. The log must not be compacted
    /// past it.
    pub fn flushed(&self) -> Result<Index, StoreError> {
        read_flushed(&*self.db, &self.current.layout.root)
    }

    /// Writes the changes of the entries up to `applied`, and their configuration if it changed, in
    /// one batch. The batch is visible at once, and durable after a later flush. This requests the
    /// flush when there are many unflushed changes.
    pub fn commit<T: Copy + Into<u8>>(
        &mut self,
        changes: &[Change<T>],
        applied: (Index, Term),
        conf: Option<&ConfState>,
    ) -> Result<(), StoreError> {
        let before = self.applied_state.applied;
        if applied.0 < before.0 || applied.1 < before.1 {
            let cause = format!("the applied position would fall from {before:?} to {applied:?}");
            return Err(StoreError::Broken { action: "write the state tables", cause });
        }
        let mut batch = Batch { ops: Vec::with_capacity(changes.len() + 2) };
        let bytes = put_changes(&mut batch, changes);
        if mutant::on("applied_in_a_batch_of_its_own") {
            self.db.write(&std::mem::take(&mut batch))?;
        }
        put_applied(&mut batch, applied, conf);
        // A database must keep the old rows for a view, so drop it before the write, too.
        self.current.forget_view();
        self.db.write(&batch)?;
        self.current.forget_view();
        self.applied_state.applied = applied;
        if let Some(conf) = conf {
            self.applied_state.conf = Some(normalized(conf));
        }
        self.current.snapshot_store.note_applied_index(applied.0);
        self.unflushed_bytes += bytes as u64;
        self.unflushed_changes += changes.len() as u64;
        if self.unflushed_bytes >= UNFLUSHED_BYTES_MAX
            || self.unflushed_changes >= UNFLUSHED_CHANGES_MAX
        {
            self.request_flush()?;
        }
        Ok(())
    }

    /// Requests a flush of all commits in the background. `flushed` shows when it has finished.
    pub fn request_flush(&mut self) -> Result<(), StoreError> {
        self.unflushed_bytes = 0;
        self.unflushed_changes = 0;
        Ok(self.db.flush(false)?)
    }

    /// Flushes all commits before it returns. For a clean stop.
    pub fn flush(&mut self) -> Result<(), StoreError> {
        self.unflushed_bytes = 0;
        self.unflushed_changes = 0;
        Ok(self.db.flush(true)?)
    }

    /// Returns a consistent view of the current state, for any thread. This is cheap.
    pub fn view(&self) -> TablesView<D> {
        TablesView::new(&self.current)
    }

    /// Returns a handle for other threads. After a `restore`, it reads the new state.
    pub fn reader(&self) -> TablesReader<D> {
        TablesReader::new(Arc::clone(&self.current))
    }

    /// Returns a handle that makes snapshots, for the thread `snapshot`.
    pub fn checkpointer(&self) -> Checkpointer<D> {
        Checkpointer::new(Arc::clone(&self.current))
    }

    /// Copies the current state to `dir`, which must not exist.
    pub(crate) fn checkpoint_to(&self, dir: &Path) -> Result<(), StoreError> {
        Ok(self.db.checkpoint(dir)?)
    }

    /// Replaces the state with that of an installed snapshot, and removes the old state. The log
    /// must already refer to the snapshot, durably. Views of the old state stay valid until they
    /// are dropped.
    pub fn restore(&mut self, snapshot: &Snapshot) -> Result<(), StoreError> {
        let CurrentState { disk, layout, snapshot_store, .. } = &*self.current;
        let broken = |cause: String| StoreError::Broken { action: "restore a snapshot", cause };
        if parse_state(&snapshot.name) != Some(snapshot.meta.index) {
            return Err(broken(format!(
                "{:?} is not the staged state of index {}",
                snapshot.name, snapshot.meta.index
            )));
        }
        let path = layout.entry(&snapshot.name);
        let old = self.current.name();
        if old == snapshot.name {
            return Ok(());
        }
        if disk.list(&path)?.is_empty() {
            return Err(broken(format!("{:?} does not exist", snapshot.name)));
        }
        let db = Arc::new(disk.open_state(&path)?);
        let applied_state = AppliedState::read(&*db, &path)?;
        let meta = &snapshot.meta;
        if applied_state.applied != (meta.index, meta.term)
            || applied_state.conf != Some(normalized(&meta.conf))
        {
            let cause = format!(
                "the staged state is at {:?}, but the snapshot is {meta:?}",
                applied_state.applied
            );
            return Err(broken(cause));
        }
        self.current.replace(Arc::clone(&db), snapshot.name.clone());
        self.db = db;
        self.applied_state = applied_state;
        self.unflushed_bytes = 0;
        self.unflushed_changes = 0;
        snapshot_store.note_applied(meta.index, &snapshot.name);
        // If this fails, the next boot removes the directories. A compaction for an old view may
        // still create files in one.
        let _ = disk.remove_dir(&layout.entry(&old));
        let _ = snapshot_store.drop_stale_states();
        Ok(())
    }
}

impl<D: Disk> StoredRows for StateTables<D> {
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(get_row(&*self.db, table, key)?.map(Cow::Owned))
    }

    fn rows(&self, table: u8, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, RowsError> {
        get_rows(&*self.db, table, keys)
    }

    fn visit(
        &self,
        table: u8,
        range: (&[u8], &[u8]),
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        scan_rows(&*self.db, table, range, direction, visit)
    }
}
