//! Finds the waiters that a change concerns.
//!
//! Each waits for keys with a certain prefix. A change is looked up by the prefixes of its key, so
//! its cost doesn't depend on the number of waiters. There can be one for each of thousands of
//! workers.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_state_machine::watched::Watched;
use raftgrid_state_machine::{Change, Table};

/// Waiters by table, length of the prefix, and prefix.
type Prefixes = BTreeMap<Table, BTreeMap<usize, BTreeMap<Vec<u8>, BTreeSet<u64>>>>;

/// The ids of waiters. `None`: the waiter waits for any change.
#[derive(Debug, Default)]
pub(crate) struct WatchIndex {
    by_waiter: BTreeMap<u64, Option<Watched>>,
    any_change: BTreeSet<u64>,
    prefixes: Prefixes,
}

impl WatchIndex {
    pub(crate) fn insert(&mut self, waiter: u64, watched: Option<Watched>) {
        self.remove(waiter);
        match &watched {
            None => {
                self.any_change.insert(waiter);
            }
            Some(list) => {
                for (table, prefix) in list {
                    let lengths = self.prefixes.entry(*table).or_default();
                    lengths
                        .entry(prefix.len())
                        .or_default()
                        .entry(prefix.clone())
                        .or_default()
                        .insert(waiter);
                }
            }
        }
        self.by_waiter.insert(waiter, watched);
    }

    pub(crate) fn remove(&mut self, waiter: u64) {
        match self.by_waiter.remove(&waiter) {
            None => {}
            Some(None) => {
                self.any_change.remove(&waiter);
            }
            Some(Some(list)) => {
                list.iter().for_each(|(table, prefix)| self.remove_prefix(*table, prefix, waiter))
            }
        }
    }

    /// Removes the entries that become empty, too.
    fn remove_prefix(&mut self, table: Table, prefix: &[u8], waiter: u64) {
        let Some(lengths) = self.prefixes.get_mut(&table) else { return };
        let Some(prefixes) = lengths.get_mut(&prefix.len()) else { return };
        if let Some(waiters) = prefixes.get_mut(prefix) {
            waiters.remove(&waiter);
            if waiters.is_empty() {
                prefixes.remove(prefix);
            }
        }
        if prefixes.is_empty() {
            lengths.remove(&prefix.len());
        }
        if lengths.is_empty() {
            self.prefixes.remove(&table);
        }
    }

    /// Returns the waiters that name a table.
    pub(crate) fn watchers_of(&self, table: Table) -> BTreeSet<u64> {
        let lengths = self.prefixes.get(&table).into_iter().flat_map(BTreeMap::values);
        lengths.flat_map(BTreeMap::values).flatten().copied().collect()
    }

    /// Removes and returns the waiters that one of the changes concerns.
    pub(crate) fn take_affected(&mut self, changes: &[Change]) -> BTreeSet<u64> {
        let mut affected = std::mem::take(&mut self.any_change);
        for change in changes {
            let Some(lengths) = self.prefixes.get(&change.table) else { continue };
            for (length, prefixes) in lengths {
                let waiters = change.key.get(..*length).and_then(|prefix| prefixes.get(prefix));
                affected.extend(waiters.into_iter().flatten());
            }
        }
        affected.iter().for_each(|waiter| self.remove(*waiter));
        affected
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::watched::touches;

    use super::*;

    fn change(table: Table, key: &[u8]) -> Change {
        Change { table, key: key.to_vec(), value: None }
    }

    #[test]
    fn the_index_finds_the_same_waiters_as_a_linear_search() {
        let tables = [Table::Task, Table::Kv];
        let prefixes = [&b""[..], b"a", b"ab", b"abc", b"b", b"bc"];
        let mut draw = 1_u64;
        let mut next = |most: usize| {
            draw = draw
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (draw >> 33) as usize % most
        };
        let mut index = WatchIndex::default();
        let mut reference: BTreeMap<u64, Option<Watched>> = BTreeMap::new();
        for waiter in 0..3_000 {
            let mut one = || (tables[next(2)], prefixes[next(6)].to_vec());
            let watched = match waiter % 7 {
                0 => None,
                1 => Some(vec![one(), one()]),
                _ => Some(vec![one()]),
            };
            index.insert(waiter, watched.clone());
            reference.insert(waiter, watched);
            if waiter % 5 == 0 {
                let gone = next(waiter as usize + 1) as u64;
                index.remove(gone);
                reference.remove(&gone);
            }
            if waiter % 3 == 0 {
                let changes =
                    [change(tables[next(2)], prefixes[next(6)]), change(tables[next(2)], b"abcd")];
                let expected: BTreeSet<u64> = reference
                    .iter()
                    .filter(|(_, it)| it.as_ref().is_none_or(|watched| touches(watched, &changes)))
                    .map(|(waiter, _)| *waiter)
                    .collect();
                assert_eq!(index.take_affected(&changes), expected);
                reference.retain(|waiter, _| !expected.contains(waiter));
            }
        }
        reference.keys().for_each(|waiter| index.remove(*waiter));
        assert!(
            index.prefixes.is_empty() && index.by_waiter.is_empty() && index.any_change.is_empty()
        );
    }
}
