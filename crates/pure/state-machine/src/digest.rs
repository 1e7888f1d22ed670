//! The digest of the replicated state, updated with each changed row.
//!
//! It is the sum of a 128-bit XXH3 of each row except its own, modulo 2¹²⁸. The order of writes
//! doesn't matter, so a snapshot and a replay of the log give the same digest. It finds bugs and
//! damage, not forgery.

use twox_hash::{XxHash3_64, XxHash3_128};

use crate::rows::Table;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StateDigest(u128);

impl StateDigest {
    /// Reads 16 little-endian bytes. Returns `None` for another length.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(u128::from_le_bytes(bytes.try_into().ok()?)))
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        self.0.to_le_bytes().to_vec()
    }

    pub(crate) fn add_row(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(row_hash(table, key, value));
    }

    pub(crate) fn subtract_row(&mut self, table: Table, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(row_hash(table, key, value));
    }
}

fn row_hash(table: Table, key: &[u8], value: &[u8]) -> u128 {
    // The seed is a hash of the table, because similar seeds can collide on short keys.
    let place = XxHash3_64::oneshot_with_seed(XxHash3_64::oneshot(&[table as u8]), key);
    let content = XxHash3_128::oneshot(value);
    let mut both = [0; 24];
    both[..8].copy_from_slice(&place.to_le_bytes());
    both[8..].copy_from_slice(&content.to_le_bytes());
    XxHash3_128::oneshot(&both)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_and_subtracting_the_same_rows_gives_zero_in_any_order() {
        let rows: Vec<(Vec<u8>, Vec<u8>)> =
            (0..200_u32).map(|i| (i.to_be_bytes().to_vec(), vec![i as u8; 9])).collect();
        let mut sum = StateDigest::default();
        rows.iter().for_each(|(key, value)| sum.add_row(Table::Task, key, value));
        assert_ne!(sum, StateDigest::default());
        assert_eq!(StateDigest::from_bytes(&sum.to_bytes()), Some(sum));
        rows.iter().rev().for_each(|(key, value)| sum.subtract_row(Table::Task, key, value));
        assert_eq!(sum, StateDigest::default());
    }

    #[test]
    fn rows_that_swap_their_values_change_the_digest() {
        let digest = |values: [&[u8]; 2]| {
            let mut sum = StateDigest::default();
            [b"a", b"b"]
                .iter()
                .zip(values)
                .for_each(|(key, value)| sum.add_row(Table::Kv, *key, value));
            sum
        };
        assert_ne!(digest([b"1", b"2"]), digest([b"2", b"1"]));
    }

    #[test]
    fn table_key_and_value_all_count() {
        let base = row_hash(Table::Task, b"ab", b"c");
        for other in [
            row_hash(Table::Node, b"ab", b"c"),
            row_hash(Table::Task, b"a", b"bc"),
            row_hash(Table::Task, b"ab", b"d"),
        ] {
            assert_ne!(base, other);
        }
    }
}
