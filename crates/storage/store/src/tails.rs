//! The last rows of some tables, in the memory of the apply thread.
//!
//! If the keys of a table rise, commands mostly read its end. A tail has all rows above some key.
//! So it also answers scans, and knows which rows don't exist. A cache of recent rows can't.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use raftgrid_base::rows::{Change, RowsError};

use crate::disk::{DbRead, Direction, Visit};
use crate::limits::TAIL_ROW_OVERHEAD_BYTES;
use crate::rows::scan_rows;

/// The tails of one database. They must get each change that it gets.
#[derive(Default)]
pub(crate) struct Tails(BTreeMap<u8, Tail>);

impl Tails {
    /// A table that can't be read gets no tail. The error comes again when a command needs the row.
    pub(crate) fn load(db: &impl DbRead, limits: impl Iterator<Item = (u8, usize)>) -> Self {
        Self(
            limits
                .filter_map(|(table, bytes_max)| {
                    Some((table, Tail::load(db, table, bytes_max).ok()?))
                })
                .collect(),
        )
    }

    /// Returns the tails of the same tables in another database.
    pub(crate) fn reloaded(&self, db: &impl DbRead) -> Self {
        Self::load(db, self.0.iter().map(|(table, tail)| (*table, tail.bytes_max)))
    }

    /// Returns the tail of `table` if it has all rows from `key` on.
    pub(crate) fn covering(&self, table: u8, key: &[u8]) -> Option<&Tail> {
        self.0.get(&table).filter(|tail| tail.covers(key))
    }

    pub(crate) fn write<T: Copy + Into<u8>>(&mut self, changes: &[Change<T>]) {
        for change in changes {
            if let Some(tail) = self.0.get_mut(&change.table.into()) {
                tail.set(&change.key, change.value.as_deref());
            }
        }
    }
}

/// All rows of a table with keys above `floor`.
pub(crate) struct Tail {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The highest key that was dropped for lack of space. `None`: the tail is the whole table.
    floor: Option<Vec<u8>>,
    bytes: usize,
    bytes_max: usize,
}

fn row_bytes(key: &[u8], value: &[u8]) -> usize {
    key.len() + value.len() + TAIL_ROW_OVERHEAD_BYTES
}

impl Tail {
    fn new(bytes_max: usize) -> Self {
        Self { rows: BTreeMap::new(), floor: None, bytes: 0, bytes_max }
    }

    fn load(db: &impl DbRead, table: u8, bytes_max: usize) -> Result<Self, RowsError> {
        let mut tail = Self::new(bytes_max);
        let open: &[u8] = &[];
        scan_rows(db, table, (open, open), Direction::Down, &mut |key, value| {
            tail.set(key, Some(value));
            tail.floor.is_none()
        })?;
        Ok(tail)
    }

    fn covers(&self, key: &[u8]) -> bool {
        self.floor.as_deref().is_none_or(|floor| key > floor)
    }

    fn set(&mut self, key: &[u8], value: Option<&[u8]>) {
        if !self.covers(key) {
            return;
        }
        let old = match value {
            Some(value) => self.rows.insert(key.to_vec(), value.to_vec()),
            None => self.rows.remove(key),
        };
        self.bytes += value.map_or(0, |value| row_bytes(key, value));
        self.bytes -= old.map_or(0, |old| row_bytes(key, &old));
        while self.bytes > self.bytes_max {
            let Some((lowest, dropped)) = self.rows.pop_first() else { break };
            self.bytes -= row_bytes(&lowest, &dropped);
            self.floor = Some(lowest);
        }
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.rows.get(key).map(Vec::as_slice)
    }

    /// Visits the rows of `from..to`. An empty `to` is the end of the table.
    pub(crate) fn scan(&self, (from, to): (&[u8], &[u8]), direction: Direction, visit: Visit<'_>) {
        if !to.is_empty() && from >= to {
            return;
        }
        let high = if to.is_empty() { Unbounded } else { Excluded(to) };
        let mut rows = self.rows.range::<[u8], _>((Included(from), high));
        while let Some((key, value)) =
            if direction == Direction::Up { rows.next() } else { rows.next_back() }
        {
            if !visit(key.as_slice(), value.as_slice()) {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_tail_drops_its_lowest_keys() {
        let value: &[u8] = b"value";
        let mut tail = Tail::new(2 * row_bytes(b"a", value));
        for key in [b"b", b"b", b"d", b"b"] {
            tail.set(key, Some(value));
        }
        tail.set(b"d", None);
        tail.set(b"e", Some(value));
        assert!(tail.covers(b""), "replaced and deleted rows don't count");
        tail.set(b"c", Some(value));
        tail.set(b"a", Some(value));
        assert_eq!((tail.covers(b"b"), tail.covers(b"b\0"), tail.rows.len()), (false, true, 2));
        tail.set(b"z", Some([0_u8; 1_000].as_slice()));
        assert_eq!(
            (tail.covers(b"z"), tail.bytes),
            (false, 0),
            "a row that is larger than the limit"
        );
    }
}
