//! The changes of an entry as its readers see them: command by command.
//!
//! The tables need only the last value of each row. Watches and controllers also need the values
//! before it. Otherwise they miss a key that one entry creates and deletes, and take a lease that
//! one entry deletes and creates for the old lease.

use crate::overlay::Changes;
use crate::rows::{Change, Rows, RowsError, Table};

#[derive(Default)]
pub(crate) struct Feed(Vec<Change>);

impl Feed {
    /// Adds the changes of a command that have an effect on `before`.
    pub(crate) fn add(&mut self, before: &dyn Rows, changes: &Changes) -> Result<(), RowsError> {
        for (table, rows) in changes {
            for (key, value) in rows {
                if before.get_ref(*table, key)?.as_deref() != value.as_deref() {
                    self.0.push(Change { table: *table, key: key.clone(), value: value.clone() });
                }
            }
        }
        Ok(())
    }

    /// Returns the feed. `net` has the last values of the entry, among them the `Meta` row.
    pub(crate) fn finish(mut self, net: &[Change]) -> Vec<Change> {
        self.extend_from(net, Table::Meta);
        for (mutant, table) in
            [("watch_sees_last_row", Table::Kv), ("lease_timer_sees_last_row", Table::KvLease)]
        {
            if raftgrid_base::mutant::on(mutant) {
                self.0.retain(|change| change.table != table);
                self.extend_from(net, table);
            }
        }
        self.0
    }

    fn extend_from(&mut self, changes: &[Change], table: Table) {
        self.0.extend(changes.iter().filter(|change| change.table == table).cloned());
    }
}
