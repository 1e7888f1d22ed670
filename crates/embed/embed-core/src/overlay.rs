//! Stored rows together with changes that are not written yet.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use raftgrid_base::rows::{Change, Direction, RowsError, StoredRows};

use crate::gaps::Gaps;
use crate::tables::{GAPS, VALUES};

/// Its reads see its changes. A failed read finds nothing, and `finish` returns the error.
pub(crate) struct Overlay<'a> {
    stored: &'a dyn StoredRows,
    /// By table and key. `None`: the row is deleted.
    changes: BTreeMap<(u8, Vec<u8>), Option<Vec<u8>>>,
    /// Those of the stored rows.
    gaps: OnceCell<Gaps>,
    error: OnceCell<RowsError>,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(stored: &'a dyn StoredRows) -> Self {
        Self { stored, changes: BTreeMap::new(), gaps: OnceCell::new(), error: OnceCell::new() }
    }

    pub(crate) fn get(&self, table: u8, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        match self.changes.get(&(table, key.to_vec())) {
            Some(value) => value.as_deref().map(Cow::Borrowed),
            None => self.stored.row(table, key).map_err(|error| self.fail(error)).ok()?,
        }
    }

    /// Returns the first `limit` rows of `from..to`.
    pub(crate) fn range(
        &self,
        table: u8,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        if from >= to {
            return Vec::new();
        }
        let changed = self.changes.range((table, from.to_vec())..(table, to.to_vec()));
        let put = changed.filter_map(|((_, key), value)| Some((key.clone(), value.clone()?)));
        let mut rows: Vec<_> = put.take(limit).collect();
        let enough = rows.len().saturating_add(limit);
        let parts = if table == VALUES { self.gaps().around(from, to) } else { vec![(from, to)] };
        for part in parts {
            if rows.len() >= enough {
                break;
            }
            let visited = self.stored.visit(table, part, Direction::Up, &mut |key, value| {
                if !self.changes.contains_key(&(table, key.to_vec())) {
                    rows.push((key.to_vec(), value.to_vec()));
                }
                rows.len() < enough
            });
            visited.unwrap_or_else(|error| self.fail(error));
        }
        rows.sort();
        rows.truncate(limit);
        rows
    }

    fn gaps(&self) -> &Gaps {
        self.gaps.get_or_init(|| {
            let gaps = self.get(GAPS, &[]).map(|row| Gaps::decode(&row)).transpose();
            gaps.map_err(|error| self.fail(error)).ok().flatten().unwrap_or_default()
        })
    }

    /// Brings the gaps up to date. Call it after the last change of a value.
    pub(crate) fn record_gaps(&mut self, index: u64) {
        let changed = self.changes.range((VALUES, Vec::new())..(VALUES + 1, Vec::new()));
        let first_key = |from: &str, to: &str| {
            let (key, _) = self.range(VALUES, from.as_bytes(), to.as_bytes(), 1).pop()?;
            Some(String::from_utf8_lossy(&key).into_owned())
        };
        let mut gaps = self.gaps().clone();
        for ((_, key), _) in changed.clone().filter(|(_, value)| value.is_some()) {
            gaps.note_put(&String::from_utf8_lossy(key));
        }
        for ((_, key), _) in changed.filter(|(_, value)| value.is_none()) {
            gaps.note_deletion(&String::from_utf8_lossy(key), index, first_key);
        }
        if gaps != *self.gaps() {
            gaps.trim();
            self.set(GAPS, &[], Some(gaps.encode()));
        }
    }

    /// `None` deletes the row.
    pub(crate) fn set(&mut self, table: u8, key: &[u8], value: Option<Vec<u8>>) {
        self.changes.insert((table, key.to_vec()), value);
    }

    /// Makes `finish` fail. Only the first error is kept.
    pub(crate) fn fail(&self, error: RowsError) {
        self.error.get_or_init(|| error);
    }

    pub(crate) fn error(&self) -> Option<&RowsError> {
        self.error.get()
    }

    pub(crate) fn finish(self) -> Result<Vec<Change>, RowsError> {
        match self.error.into_inner() {
            Some(error) => Err(error),
            None => Ok(self
                .changes
                .into_iter()
                .map(|((table, key), value)| Change { table, key, value })
                .collect()),
        }
    }
}

#[cfg(test)]
mod tests;
