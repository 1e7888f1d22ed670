//! The state directory in use. The apply thread, the readers and the snapshot thread share it.

use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use raftgrid_base::rows::Change;
use raftgrid_raft_driver::{Index, Term};

use crate::disk::{Disk, StateDb};
use crate::layout::Layout;
use crate::snapshot_store::SnapshotStore;

struct StateDir<D: Disk> {
    db: Arc<D::State>,
    name: String,
}

/// A view that all reads between two commits share.
pub(crate) struct SharedView<D: Disk> {
    pub(crate) rows: <D::State as StateDb>::View,
    pub(crate) applied: OnceLock<(Index, Term)>,
    /// The first row that `StoredRows::hot_row` has read from `rows`.
    pub(crate) hot_row: OnceLock<Change>,
}

/// The state directory in use, and where it is. A restored snapshot replaces it.
pub(crate) struct CurrentState<D: Disk> {
    pub(crate) disk: D,
    pub(crate) layout: Layout,
    pub(crate) snapshot_store: SnapshotStore<D>,
    dir: RwLock<StateDir<D>>,
    view: Mutex<Option<Arc<SharedView<D>>>>,
}

impl<D: Disk> CurrentState<D> {
    pub(crate) fn new(
        disk: D,
        layout: Layout,
        snapshot_store: SnapshotStore<D>,
        db: Arc<D::State>,
        name: String,
    ) -> Self {
        Self {
            disk,
            layout,
            snapshot_store,
            dir: RwLock::new(StateDir { db, name }),
            view: Mutex::default(),
        }
    }

    pub(crate) fn db(&self) -> Arc<D::State> {
        Arc::clone(&self.dir.read().db)
    }

    pub(crate) fn name(&self) -> String {
        self.dir.read().name.clone()
    }

    pub(crate) fn replace(&self, db: Arc<D::State>, name: String) {
        *self.dir.write() = StateDir { db, name };
        self.forget_view();
    }

    pub(crate) fn view(&self) -> Arc<SharedView<D>> {
        let new = || {
            Arc::new(SharedView {
                rows: self.db().view(),
                applied: OnceLock::new(),
                hot_row: OnceLock::new(),
            })
        };
        Arc::clone(self.view.lock().get_or_insert_with(new))
    }

    /// Call this after each write, before the write is acknowledged.
    pub(crate) fn forget_view(&self) {
        self.view.lock().take();
    }
}
