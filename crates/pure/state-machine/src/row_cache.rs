//! A cache for the rows that the commands of one entry read. They often read the same rows, and so
//! does the digest afterwards.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;

use crate::rows::Visit;
use crate::rows::{Rows, RowsError, Table};

type Known = BTreeMap<Table, BTreeMap<Vec<u8>, Option<Vec<u8>>>>;

/// Remembers single rows, also absent ones, but not those that `base` lends from its memory. Scans
/// go to `base`.
pub(crate) struct Memo<'a> {
    base: &'a dyn Rows,
    known: RefCell<Known>,
}

impl<'a> Memo<'a> {
    pub(crate) fn new(base: &'a dyn Rows) -> Self {
        Self { base, known: RefCell::default() }
    }

    /// Reads these rows at once, so that later reads find them.
    pub(crate) fn load(&self, table: Table, keys: Vec<Vec<u8>>) -> Result<(), RowsError> {
        let values = self.base.get_many(table, &keys)?;
        self.known.borrow_mut().entry(table).or_default().extend(keys.into_iter().zip(values));
        Ok(())
    }
}

impl Rows for Memo<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
        Ok(self.get_ref(table, key)?.map(Cow::into_owned))
    }

    fn get_ref(&self, table: Table, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, RowsError> {
        if let Some(value) = self.known.borrow().get(&table).and_then(|rows| rows.get(key)) {
            return Ok(value.clone().map(Cow::Owned));
        }
        let value = self.base.get_ref(table, key)?;
        if !matches!(value, Some(Cow::Borrowed(_))) {
            let copy = value.as_deref().map(<[u8]>::to_vec);
            self.known.borrow_mut().entry(table).or_default().insert(key.to_vec(), copy);
        }
        Ok(value)
    }

    fn scan(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        self.base.scan(table, from, to, visit)
    }

    fn scan_back(
        &self,
        table: Table,
        from: &[u8],
        to: &[u8],
        visit: Visit<'_>,
    ) -> Result<(), RowsError> {
        self.base.scan_back(table, from, to, visit)
    }

    fn note_absent(&self, table: Table, key: &[u8]) {
        self.known.borrow_mut().entry(table).or_default().entry(key.to_vec()).or_default();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::overlay::Layer;
    use crate::rows::{Change, MemRows};

    struct Counted(MemRows, Cell<u32>);

    impl Rows for Counted {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, RowsError> {
            self.1.set(self.1.get() + 1);
            self.0.get(table, key)
        }
        fn scan(
            &self,
            table: Table,
            from: &[u8],
            to: &[u8],
            visit: Visit<'_>,
        ) -> Result<(), RowsError> {
            self.0.scan(table, from, to, visit)
        }
        fn scan_back(
            &self,
            table: Table,
            from: &[u8],
            to: &[u8],
            visit: Visit<'_>,
        ) -> Result<(), RowsError> {
            self.0.scan_back(table, from, to, visit)
        }
    }

    #[test]
    fn a_row_is_read_once_whether_it_is_there_or_not() {
        let mut rows = MemRows::default();
        rows.write(&[Change {
            table: Table::Task,
            key: b"a".to_vec(),
            value: Some(b"1".to_vec()),
        }]);
        let counted = Counted(rows, Cell::new(0));
        let memo = Memo::new(&counted);
        for _ in 0..3 {
            assert_eq!(memo.get(Table::Task, b"a").expect("memory"), Some(b"1".to_vec()));
            assert_eq!(memo.get(Table::Task, b"b").expect("memory"), None);
            assert_eq!(
                memo.get(Table::Node, b"a").expect("memory"),
                None,
                "another table is another row"
            );
        }
        assert_eq!(counted.1.get(), 3);
        memo.note_absent(Table::Task, b"new");
        memo.note_absent(Table::Task, b"a");
        assert_eq!(memo.get(Table::Task, b"new").expect("memory"), None);
        assert_eq!(
            memo.get(Table::Task, b"a").expect("memory"),
            Some(b"1".to_vec()),
            "a cached row stays"
        );
        assert_eq!(counted.1.get(), 3);
    }

    #[test]
    fn a_row_that_is_in_memory_is_never_copied() {
        let rows = MemRows::default();
        let mut in_memory = Layer::new(&rows);
        in_memory.set(Table::Task, b"a".to_vec(), Some(b"1".to_vec()));
        let memo = Memo::new(&in_memory);
        let above = Layer::new(&memo);
        for _ in 0..2 {
            assert!(matches!(above.get_ref(Table::Task, b"a"), Ok(Some(Cow::Borrowed([b'1'])))));
        }
    }

    #[test]
    fn loaded_rows_are_not_read_again() {
        let mut rows = MemRows::default();
        rows.write(&[Change { table: Table::Kv, key: b"b".to_vec(), value: Some(b"1".to_vec()) }]);
        let counted = Counted(rows, Cell::new(0));
        let memo = Memo::new(&counted);
        memo.load(Table::Kv, vec![b"b".to_vec(), b"a".to_vec()]).expect("memory");
        assert_eq!(memo.get(Table::Kv, b"a").expect("memory"), None);
        assert_eq!(memo.get(Table::Kv, b"b").expect("memory"), Some(b"1".to_vec()));
        assert_eq!(counted.1.get(), 2);
    }
}
