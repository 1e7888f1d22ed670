//! The replicated state, as the embedder sees it.

use std::marker::PhantomData;
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use raftgrid_base::rows::RowsError;
use raftgrid_raft_driver::Index;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, encode};
use crate::overlay::Overlay;
use crate::tables::VALUES;
use crate::timers::Timers;

/// A sorted map from strings to values, at one position of the log. It is on disk, so it may be
/// larger than the memory.
///
/// The methods return no errors. If a value can't be read or encoded, the result of your function
/// is discarded: a read fails with [`Error::Storage`](crate::Error::Storage), and a command ends
/// the process.
pub struct State<'a, V> {
    pub(crate) rows: Overlay<'a>,
    pub(crate) index: Index,
    pub(crate) timers: Timers,
    values: PhantomData<fn() -> V>,
}

impl<'a, V: Serialize + DeserializeOwned> State<'a, V> {
    pub(crate) fn new(rows: Overlay<'a>, index: Index) -> Self {
        Self { timers: Timers::read(&rows), rows, index, values: PhantomData }
    }

    /// Returns the index of the log entry that is being applied, or that was applied last. It never
    /// falls. Concurrent commands may share an entry.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the cluster time of that entry: about how long the cluster has run.
    ///
    /// It never falls, and never runs faster than real time. It is no time of day, because it falls
    /// behind when replicas restart.
    pub fn time(&self) -> Duration {
        Duration::from_millis(self.timers.now_ms)
    }

    /// Makes all replicas call [`StateMachine::on_timer`](crate::StateMachine::on_timer) with
    /// `name` once, when `delay` has passed in cluster time. It replaces a timer with that name.
    ///
    /// The timer never fires early. It fires late while the cluster has no leader.
    pub fn set_timer(&mut self, name: &str, delay: Duration) {
        let delay_ms = u64::try_from(delay.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
        let deadline_ms = self.timers.now_ms.saturating_add(delay_ms);
        self.timers.set(&mut self.rows, name, deadline_ms);
    }

    /// Removes a timer, if it is set.
    pub fn cancel_timer(&mut self, name: &str) {
        Timers::cancel(&mut self.rows, name);
    }

    /// Returns the value of `key`, if it has one.
    pub fn get(&self, key: &str) -> Option<V> {
        self.decoded(key, &self.rows.get(VALUES, key.as_bytes())?)
    }

    /// Returns the first `limit` keys of the range with their values, sorted by the bytes of the
    /// keys. Examples: `range("a".."b", 100)`, `range(.., usize::MAX)`.
    ///
    /// Keys that were deleted in their order, as in a queue, don't make it slower. That holds for
    /// 16 queues at a time.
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
