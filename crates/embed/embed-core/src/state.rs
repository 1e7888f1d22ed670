//! The replicated state, as the embedder sees it.

use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};

use raftgrid_base::rows::RowsError;
use raftgrid_raft_driver::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, encode};
use crate::overlay::Overlay;
use crate::tables::VALUES;

/// A sorted map from strings to values, at one position of the log. It is on disk, so it may be
/// larger than the memory.
///
/// The methods return no errors. If a value can't be read or encoded, the result of your function
/// is discarded: a read fails with [`Error::Storage`](crate::Error::Storage), and a command ends
/// the process.
pub struct State<'a, V> {
    pub(crate) rows: Overlay<'a>,
    pub(crate) index: Index,
    values: PhantomData<fn() -> V>,
}

impl<'a, V: Serialize + DeserializeOwned> State<'a, V> {
    pub(crate) fn new(rows: Overlay<'a>, index: Index) -> Self {
        Self { rows, index, values: PhantomData }
    }

    /// Returns the index of the log entry that is being applied, or that was applied last. It never
    /// falls. Concurrent commands may share an entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the value of `key`, if it has one.
    pub fn get(&self, key: &str) -> Option<V> {
        self.decoded(key, &self.rows.get(VALUES, key.as_bytes())?)
    }

    /// Returns the first `limit` keys of the range with their values, sorted by the bytes of the
    /// keys. Examples: `range("a".."b", 100)`, `range(.., usize::MAX)`.
    pub fn range<'k>(&self, keys: impl RangeBounds<&'k str>, limit: usize) -> Vec<(String, V)> {
        let successor = |key: &str| [key.as_bytes(), &[0]].concat();
        let from = match keys.start_bound() {
            Bound::Included(key) => key.as_bytes().to_vec(),
            Bound::Excluded(key) => successor(key),
            Bound::Unbounded => Vec::new(),
        };
        let to = match keys.end_bound() {
            Bound::Included(key) => successor(key),
            Bound::Excluded(key) => key.as_bytes().to_vec(),
            // No byte of UTF-8 has this value.
            Bound::Unbounded => vec![u8::MAX],
        };
        let entry = |(key, value): (Vec<u8>, Vec<u8>)| {
            let key = String::from_utf8_lossy(&key).into_owned();
            self.decoded(&key, &value).map(|value| (key, value))
        };
        self.rows.range(VALUES, &from, &to, limit).into_iter().filter_map(entry).collect()
    }

    /// Sets the value of `key`.
    pub fn put(&mut self, key: &str, value: &V) {
        match encode(value) {
            Ok(value) => self.rows.set(VALUES, key.as_bytes(), Some(value)),
            Err(error) => {
                self.rows.fail(RowsError(format!("the value of {key:?} can't be encoded: {error}")))
            }
        }
    }

    /// Removes `key`, if it exists.
    pub fn delete(&mut self, key: &str) {
        self.rows.set(VALUES, key.as_bytes(), None);
    }

    fn decoded(&self, key: &str, value: &[u8]) -> Option<V> {
        let failed = |error| {
            RowsError(format!("the value of {key:?} doesn't have this program's type: {error}"))
        };
        decode(value).map_err(|error| self.rows.fail(failed(error))).ok()
    }
}
