//! Ranges of the embedder's keys that are known to be empty.
//!
//! A database keeps a deleted key for some time, and each scan passes it. So the first key of a
//! queue would cost more with each job that was taken. A scan skips these ranges instead. They are
//! a row of the state, so each view and each snapshot has those that are true for it.

use raftgrid_base::rows::RowsError;
use serde::{Deserialize, Serialize};

use crate::codec::{decode, encode};
use crate::limits::{GAP_KEY_BYTES_MAX, GAPS_KEPT_MAX, LARGE_GAP_DELETIONS};

/// No key is in `from..to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Gap {
    from: String,
    to: String,
    deletions: u64,
    /// The index at which it last grew.
    grown_at: u64,
}

/// The gaps in ascending order. They don't overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Gaps(Vec<Gap>);

fn successor(key: &str) -> String {
    format!("{key}\0")
}

impl Gaps {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, RowsError> {
        decode(row).map(Self).map_err(|error| RowsError(format!("the gaps are invalid: {error}")))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        encode(&self.0).expect("texts and numbers can be encoded")
    }

    /// Returns the parts of `from..to` that may have keys, in ascending order.
    pub(crate) fn around<'a>(&'a self, from: &'a [u8], to: &'a [u8]) -> Vec<(&'a [u8], &'a [u8])> {
        let mut parts = Vec::new();
        let mut start = from;
        for gap in &self.0 {
            parts.push((start, to.min(gap.from.as_bytes())));
            start = start.max(gap.to.as_bytes());
        }
        parts.push((start, to));
        parts.retain(|(start, end)| start < end);
        parts
    }

    /// Splits the gap that has the key, if there is one.
    pub(crate) fn note_put(&mut self, key: &str) {
        let at = self.0.partition_point(|gap| *gap.to <= *key);
        if self.0.get(at).is_none_or(|gap| *key < *gap.from) {
            return;
        }
        let gap = self.0[at].clone();
        let parts =
            [Gap { to: key.to_owned(), ..gap.clone() }, Gap { from: successor(key), ..gap }];
        self.0.splice(at..=at, parts.into_iter().filter(|part| part.from < part.to));
    }

    /// Extends the gap before the key, or begins a new one. `first_key` returns the first key that
    /// is left in a range.
    pub(crate) fn note_deletion(
        &mut self,
        key: &str,
        index: u64,
        first_key: impl FnOnce(&str, &str) -> Option<String>,
    ) {
        let at = self.0.partition_point(|gap| *gap.from <= *key);
        let mut new =
            Gap { from: key.to_owned(), to: successor(key), deletions: 1, grown_at: index };
        let mut replaced = at..at;
        if let Some(before) = self.0[..at].last_mut() {
            if *key < *before.to {
                return;
            }
            match first_key(&before.to, key) {
                // So the next deletion doesn't scan this part again.
                Some(first) => before.to = first,
                None => {
                    new.from.clone_from(&before.from);
                    new.deletions += before.deletions;
                    replaced.start -= 1;
                }
            }
        }
        if let Some(after) = self.0.get(at).filter(|after| after.from == new.to) {
            new.to.clone_from(&after.to);
            new.deletions = new.deletions.max(after.deletions);
            replaced.end += 1;
        }
        self.0.splice(replaced, [new]);
    }

    /// Keeps the large gaps that have grown last, and as many small ones, which may become large.
    pub(crate) fn trim(&mut self) {
        self.0.retain(|gap| gap.from.len().max(gap.to.len()) <= GAP_KEY_BYTES_MAX);
        self.0.sort_by_key(|gap| std::cmp::Reverse((gap.grown_at, gap.deletions)));
        let is_large = |gap: &Gap| gap.deletions >= LARGE_GAP_DELETIONS;
        let (large, small): (Vec<Gap>, Vec<Gap>) = self.0.drain(..).partition(is_large);
        self.0.extend(large.into_iter().take(GAPS_KEPT_MAX));
        self.0.extend(small.into_iter().take(GAPS_KEPT_MAX));
        self.0.sort_by(|one, other| one.from.cmp(&other.from));
    }
}
