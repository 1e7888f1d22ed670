//! Numbered tables of sorted rows. A store offers them, and a state machine reads and changes them.
//! So neither has to know the other.

use std::borrow::Cow;

/// The tables can't be read: the disk failed or a row is corrupt. The replica must stop.
#[derive(Debug, Clone, thiserror::Error)]
#[error("failed to read the state tables; this replica must stop: {0}")]
pub struct RowsError(pub String);

/// The order in which a scan visits keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Ascending.
    Up,
    /// Descending.
    Down,
}

/// Gets the key and the value of each row of a scan. False ends the scan.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

/// One row's new value, or its deletion. `T` converts to the number of a table, 1 to 254.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change<T = u8> {
    pub table: T,
    /// The key in the table.
    pub key: Vec<u8>,
    /// `None` deletes the row.
    pub value: Option<Vec<u8>>,
}

/// Reads the rows of one applied position.
pub trait StoredRows {
    /// Returns the value of the row, or `None` if it doesn't exist. It doesn't copy a row that is
    /// in memory.
    fn row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError>;
    /// Like `row`, for the one row that most readers need. It may be kept in memory.
    fn hot_row(&self, table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        self.row(table, key)
    }
    /// Like `row` for each key. A database looks up many rows at once much faster.
    fn rows(&self, table: u8, keys: &[Vec<u8>]) -> Result<Vec<Option<Vec<u8>>>, RowsError> {
        keys.iter().map(|key| Ok(self.row(table, key)?.map(Cow::into_owned))).collect()
    }
    /// Calls `visit` with the rows of `range.0..range.1` until it returns false. An empty `range.1`
    /// is the end of the table.
    fn visit(
        &self,
        table: u8,
        range: (&[u8], &[u8]),
        direction: Direction,
        visit: Visit<'_>,
    ) -> Result<(), RowsError>;
}
