//! Reads the rows that the commands of a batch will look up, all at once. This changes no outcome.

use raftgrid_proto::v1::Command;

use crate::keys;
use crate::row_cache::Memo;
use crate::rows::{RowsError, Table};

/// Fewer rows are read as fast one by one.
const ROWS_MIN: usize = 4;

pub(crate) fn prefetch(rows: &Memo<'_>, commands: &[Command]) -> Result<(), RowsError> {
    let mut written = Vec::new();
    let mut requests = Vec::new();
    for command in commands {
        if !command.request_id.is_empty() {
            requests.push(keys::request(&command.principal, &command.request_id));
        }
        // With comparisons, the puts may not run.
        let txn = command.get_kv_txn().get_request();
        let puts = txn
            .success
            .iter()
            .filter(|operation| txn.compare.is_empty() && operation.has_request_put());
        written.extend(puts.map(|operation| operation.get_request_put().key.clone()));
    }
    for (table, keys) in [(Table::Kv, written), (Table::Request, requests)] {
        if keys.len() >= ROWS_MIN {
            rows.load(table, keys)?;
        }
    }
    Ok(())
}
