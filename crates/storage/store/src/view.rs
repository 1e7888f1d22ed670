//! Read access to the tables for other threads: a handle that follows a restore, and consistent
//! views.

use std::borrow::Cow;
use std::sync::Arc;

use raftgrid_base::rows::{Change, RowsError, StoredRows};
use raftgrid_raft_driver::{Index, Term};

use crate::applied_state::{read_applied, read_flushed};
use crate::current_state::{CurrentState, SharedView};
use crate::disk::Visit;
use crate::disk::{Direction, Disk};
use crate::error::StoreError;
use crate::rows::{get_row, rows_error, scan_rows};

/// The tables for threads that do not write them. Clones are handles to the same tables.
pub struct TablesReader<D: Disk> {
    current: Arc<CurrentState<D>>,
}

impl<D: Disk> Clone for TablesReader<D> {
    fn clone(&self) -> Self {
        Self { current: Arc::clone(&self.current) }
    }
}

impl<D: Disk> TablesReader<D> {
    pub(crate) fn new(current: Arc<CurrentState<D>>) -> Self {
        Self { current }
    }

    /// Returns a consistent view of the current state. This is cheap.
    pub fn view(&self) -> TablesView<D> {
        TablesView::new(&self.current)
    }

    /// Returns the highest index that would survive a power cut now.
    pub fn flushed(&self) -> Result<Index, StoreError> {
        read_flushed(&*self.current.db(), &self.current.layout.root)
    }
}

/// The tables at one point in time. A view contains complete commits only. Drop it soon: as long as
/// it exists, the disk keeps old versions of rows.
pub struct TablesView<D: Disk> {
    inner: Arc<SharedView<D>>,
}

impl<D: Disk> Clone for TablesView<D> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<D: Disk> TablesView<D> {
    pub(crate) fn new(current: &CurrentState<D>) -> Self {
        Self { inner: current.view() }
    }

    /// Returns the applied index and term of this view.
    pub fn applied(&self) -> Result<(Index, Term), RowsError> {
        if let Some(applied) = self.inner.applied.get() {
            return Ok(*applied);
        }
        let applied = read_applied(&self.inner.rows).map_err(rows_error)?;
        let applied = applied.ok_or_else(|| RowsError("the applied position is invalid".into()))?;
        Ok(*self.inner.applied.get_or_init(|| applied))
    }
}

impl<D: Disk> StoredRows for TablesView<D> {
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(get_row(&self.inner.rows, table, key)?.map(Cow::Owned))
    }

    fn hot_row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        let hot = match self.inner.hot_row.get() {
            Some(hot) => hot,
            None => {
                let value = get_row(&self.inner.rows, table, key)?;
                self.inner.hot_row.get_or_init(|| Change { table, key: key.to_vec(), value })
            }
        };
        if hot.table == table && hot.key == key {
            Ok(hot.value.as_deref().map(Cow::Borrowed))
        } else {
            self.row(table, key)
        }
    }

    fn visit(
        &self,
        table: u8,
        range: (&[u8], &[u8]),
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        scan_rows(&self.inner.rows, table, range, direction, visit)
    }
}
