//! Rows of a state database. The key of a row of table `t` is the byte `t`, followed by the row's
//! key.

use std::borrow::Cow;
use std::path::Path;

use raftgrid_base::rows::{Change, RowsError, StoredRows};
use raftgrid_raft_driver::{Index, Term};

use crate::applied_state::AppliedState;
use crate::disk::Visit;
use crate::disk::{Batch, DbRead, Direction, DiskError};
use crate::error::StoreError;

fn row_key(table: u8, key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(1 + key.len());
    out.push(table);
    out.extend_from_slice(key);
    out
}

pub(crate) fn rows_error(error: DiskError) -> RowsError {
    RowsError(error.to_string())
}

pub(crate) fn get_row(
    db: &impl DbRead,
    table: u8,
    key: &[u8],
) -> Result<Option<Vec<u8>>, RowsError> {
    db.get(&row_key(table, key)).map_err(rows_error)
}

pub(crate) fn get_rows(
    db: &impl DbRead,
    table: u8,
    keys: &[Vec<u8>],
) -> Result<Vec<Option<Vec<u8>>>, RowsError> {
    let keys: Vec<Vec<u8>> = keys.iter().map(|key| row_key(table, key)).collect();
    db.get_many(&keys).map_err(rows_error)
}

pub(crate) fn scan_rows(
    db: &impl DbRead,
    table: u8,
    range: (&[u8], &[u8]),
    direction: Direction,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
) -> Result<(), RowsError> {
    let from = row_key(table, range.0);
    let to = if range.1.is_empty() { vec![table + 1] } else { row_key(table, range.1) };
    db.scan(&from, &to, direction, &mut |key, value| visit(&key[1..], value)).map_err(rows_error)
}

/// Adds the changes to `batch`. Returns the length of their keys and values in bytes.
pub(crate) fn put_changes<T: Copy + Into<u8>>(batch: &mut Batch, changes: &[Change<T>]) -> usize {
    let mut bytes = 0;
    for change in changes {
        let key = row_key(change.table.into(), &change.key);
        bytes += key.len() + change.value.as_ref().map_or(0, Vec::len);
        match &change.value {
            Some(value) => batch.put(key, value.as_slice()),
            None => batch.delete(key),
        }
    }
    bytes
}

/// The rows of a directory that no process has open. The caller opened its database for reading.
pub struct StateRows<R: DbRead> {
    db: R,
}

impl<R: DbRead> StateRows<R> {
    pub fn new(db: R) -> Self {
        Self { db }
    }

    /// Returns the applied index and term of the rows.
    pub fn applied(&self) -> Result<(Index, Term), StoreError> {
        Ok(AppliedState::read(&self.db, Path::new("the state"))?.applied)
    }
}

impl<R: DbRead> StoredRows for StateRows<R> {
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        Ok(get_row(&self.db, table, key)?.map(Cow::Owned))
    }

    fn visit(
        &self,
        table: u8,
        range: (&[u8], &[u8]),
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        scan_rows(&self.db, table, range, direction, visit)
    }
}
