//! Stored rows together with changes that are not written yet.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use raftgrid_base::rows::{Change, Direction, RowsError, StoredRows};

/// Its reads see its changes. A failed read finds nothing, and `finish` returns the error.
pub(crate) struct Overlay<'a> {
    stored: &'a dyn StoredRows,
    /// By table and key. `None`: the row is deleted.
    changes: BTreeMap<(u8, Vec<u8>), Option<Vec<u8>>>,
    error: OnceCell<RowsError>,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(stored: &'a dyn StoredRows) -> Self {
        Self { stored, changes: BTreeMap::new(), error: OnceCell::new() }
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
        let visited = self.stored.visit(table, (from, to), Direction::Up, &mut |key, value| {
            if !self.changes.contains_key(&(table, key.to_vec())) {
                rows.push((key.to_vec(), value.to_vec()));
            }
            rows.len() < enough
        });
        visited.unwrap_or_else(|error| self.fail(error));
        rows.sort();
        rows.truncate(limit);
        rows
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
mod tests {
    use proptest::prelude::*;
    use raftgrid_base::rows::Visit;

    use super::*;

    struct Stored(BTreeMap<Vec<u8>, Vec<u8>>);

    impl StoredRows for Stored {
        fn row(&self, _table: u8, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
            Ok(self.0.get(key).map(Cow::from))
        }

        fn visit(
            &self,
            _: u8,
            range: (&[u8], &[u8]),
            _: Direction,
            visit: Visit<'_>,
        ) -> Result<(), RowsError> {
            self.0.range(range.0.to_vec()..range.1.to_vec()).all(|(key, value)| visit(key, value));
            Ok(())
        }
    }

    proptest! {
        #[test]
        fn it_reads_like_a_map_with_the_same_changes(
            stored in prop::collection::btree_set(0..12_u8, 0..12),
            changes in prop::collection::vec((0..12_u8, any::<bool>()), 0..12),
            (from, to, limit) in (0..13_u8, 0..13_u8, 0..8_usize),
        ) {
            let stored = Stored(stored.into_iter().map(|key| (vec![key], vec![0])).collect());
            let mut overlay = Overlay::new(&stored);
            let mut map = stored.0.clone();
            for (key, exists) in changes {
                overlay.set(1, &[key], exists.then(|| vec![1]));
                if exists {
                    map.insert(vec![key], vec![1])
                } else {
                    map.remove(&vec![key])
                };
            }
            prop_assert_eq!(
                overlay.get(1, &[from]).map(Cow::into_owned),
                map.get(&vec![from]).cloned()
            );
            let expected: Vec<_> = map
                .into_iter()
                .filter(|(key, _)| (from..to).contains(&key[0]))
                .take(limit)
                .collect();
            prop_assert_eq!(overlay.range(1, &[from], &[to], limit), expected);
        }
    }
}
