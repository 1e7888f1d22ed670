//! Makes snapshots of the tables on the thread `snapshot`, while the apply thread continues.

use std::path::Path;
use std::sync::Arc;

use raftgrid_raft_driver::{Snapshot, SnapshotMeta};

use crate::applied_state::AppliedState;
use crate::current_state::CurrentState;
use crate::disk::{Disk, StateDb};
use crate::error::StoreError;
use crate::layout::{making_name, snapshot_name};

/// Makes snapshots of the tables. The apply thread can continue during that.
pub struct Checkpointer<D: Disk> {
    current: Arc<CurrentState<D>>,
}

impl<D: Disk> Clone for Checkpointer<D> {
    fn clone(&self) -> Self {
        Self { current: Arc::clone(&self.current) }
    }
}

impl<D: Disk> Checkpointer<D> {
    pub(crate) fn new(current: Arc<CurrentState<D>>) -> Self {
        Self { current }
    }

    /// Makes a checkpoint and adds it to the snapshot store. If nothing was applied since the
    /// newest snapshot, returns that one. Blocks for a flush, so call it on the thread `snapshot`.
    pub fn make(&self) -> Result<Snapshot, StoreError> {
        let CurrentState { disk, layout, snapshot_store, .. } = &*self.current;
        let db = self.current.db();
        let applied_state = AppliedState::read(&*db, &layout.root)?;
        if let Some(newest) =
            snapshot_store.newest().filter(|newest| newest.meta.index == applied_state.applied.0)
        {
            return Ok(newest);
        }
        disk.create_dir(&layout.snapshots())?;
        let nonce = disk.nonce();
        let making = layout.snapshot(&making_name(nonce));
        let made = self.fill(&db, &making, nonce);
        if made.is_err() {
            // If this fails, the next boot removes the directory. The first error is the one to
            // report.
            let _ = disk.remove_dir(&making);
        }
        made
    }

    /// Copies the current tables to `dir`, which must not exist. It blocks, too.
    pub fn copy_to(&self, dir: &Path) -> Result<(), StoreError> {
        Ok(self.current.db().checkpoint(dir)?)
    }

    fn fill(&self, db: &Arc<D::State>, making: &Path, nonce: u128) -> Result<Snapshot, StoreError> {
        let CurrentState { disk, snapshot_store, .. } = &*self.current;
        db.checkpoint(making)?;
        let Some(applied_state) = AppliedState::peek(disk, making)? else {
            return Err(AppliedState::invalid(making));
        };
        let Some(conf) = applied_state.conf else {
            let cause = "the tables have no configuration yet".to_owned();
            return Err(StoreError::Broken { action: "make a snapshot", cause });
        };
        let meta =
            SnapshotMeta { index: applied_state.applied.0, term: applied_state.applied.1, conf };
        let name = snapshot_name(meta.index, meta.term, nonce);
        snapshot_store.put(Snapshot { meta, name }, making)
    }
}
