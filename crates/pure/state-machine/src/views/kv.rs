//! Replicated keys.

use raftgrid_proto::groups::{KEYS_OF_GROUPS, SHARED, key_prefix};
use raftgrid_proto::v1::{KeyValue, KvLeaseRow, KvRow, KvStateRow};

use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::views::{PageSize, job_row_by_sequence, page_rows};

/// The row of the key, or `None` if it doesn't exist. An out-of-line value isn't in it.
pub fn kv(rows: &dyn Rows, key: &str) -> Result<Option<KvRow>, RowsError> {
    read::kv(rows, key.as_bytes())
}

/// Like `kv`, for a key that may not be text.
pub fn kv_bytes(rows: &dyn Rows, key: &[u8]) -> Result<Option<KvRow>, RowsError> {
    read::kv(rows, key)
}

/// The number and size of all keys, and the newest revision.
pub fn kv_state(rows: &dyn Rows) -> Result<KvStateRow, RowsError> {
    read::kv_state(rows)
}

/// The lease, or `None` if it has ended.
pub fn kv_lease(rows: &dyn Rows, lease: i64) -> Result<Option<KvLeaseRow>, RowsError> {
    Ok(read::kv_lease(rows, lease)?.filter(|row| !row.ended))
}

/// All leases that haven't ended.
pub fn kv_leases(rows: &dyn Rows) -> Result<Vec<i64>, RowsError> {
    let mut leases = Vec::new();
    read::each(rows, Table::KvLease, &[], &[], |row: KvLeaseRow| {
        leases.extend((!row.ended).then_some(row.lease));
        true
    })?;
    Ok(leases)
}

/// The keys of a lease.
pub fn kv_of_lease(rows: &dyn Rows, lease: i64) -> Result<Vec<Vec<u8>>, RowsError> {
    read::kv_of_lease(rows, lease, usize::MAX)
}

/// A page of the current versions, beginning at the key `from`. It is empty after the last key.
pub fn kv_rows(rows: &dyn Rows, from: &[u8]) -> Result<Vec<KvRow>, RowsError> {
    let mut found = Vec::new();
    let mut size = PageSize::default();
    read::each(rows, Table::Kv, from, &[], |row: KvRow| {
        let fits =
            size.add(row.key.len() + row.value.len() + row.value_bytes as usize, page_rows(0));
        found.extend(fits.then_some(row));
        fits
    })?;
    Ok(found)
}

/// A page of keys.
pub struct KvPage {
    /// Sorted by their bytes.
    pub keys: Vec<KeyValue>,
    /// For each key, the artifact id of its out-of-line value, or 0.
    pub out_of_line: Vec<u64>,
    /// Token of the next page. Empty: this is the last page.
    pub next_page_token: Vec<u8>,
}

/// Returns the ranges with the keys of a group, in order. An empty end is the end of the table.
fn ranges_of(group: Option<&str>) -> Vec<(Vec<u8>, Vec<u8>)> {
    let below = |prefix: &str| (prefix.as_bytes().to_vec(), keys::after_prefix(prefix.as_bytes()));
    match group {
        None => vec![below("")],
        Some(SHARED) => {
            let (start, end) = below(KEYS_OF_GROUPS);
            vec![(Vec::new(), start), (end, Vec::new())]
        }
        Some(group) => vec![below(&key_prefix(group))],
    }
}

/// A page of at most `limit` keys that begin with `prefix`. 0 means the maximum.
pub fn list_kv(
    rows: &dyn Rows,
    group: Option<&str>,
    prefix: &str,
    token: &[u8],
    limit: usize,
    with_data: bool,
) -> Result<KvPage, RowsError> {
    let after = [token, &[0]].concat();
    let from = if token.is_empty() || after.as_slice() < prefix.as_bytes() {
        prefix.as_bytes()
    } else {
        &after
    };
    let end = keys::after_prefix(prefix.as_bytes());
    let mut found = Vec::new();
    let mut size = PageSize::default();
    let mut more = false;
    for (low, high) in ranges_of(group) {
        let start = from.max(low.as_slice());
        let stop = if end.is_empty() || (!high.is_empty() && high < end) {
            high.as_slice()
        } else {
            end.as_slice()
        };
        if more || (!stop.is_empty() && start >= stop) {
            continue;
        }
        read::each(rows, Table::Kv, start, stop, |row: KvRow| {
            let next = row.key.len()
                + if with_data { row.value.len() + row.value_bytes as usize } else { 0 };
            if !size.add(next, page_rows(limit)) {
                more = true;
                return false;
            }
            found.push(row);
            true
        })?;
    }
    let next_page_token = match found.last() {
        Some(last) if more => last.key.clone(),
        _ => Vec::new(),
    };
    let mut keys = Vec::with_capacity(found.len());
    let mut out_of_line = Vec::with_capacity(found.len());
    for row in found {
        let job =
            if row.job_sequence == 0 { None } else { job_row_by_sequence(rows, row.job_sequence)? };
        out_of_line.push(row.artifact_id);
        keys.push(KeyValue {
            bytes: row.value.len() as u64 + row.value_bytes,
            revision: row.revision,
            // Keys that aren't text can only come from clients of etcd.
            key: String::from_utf8(row.key)
                .unwrap_or_else(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()),
            data: if with_data { row.value } else { Vec::new() },
            job_id: job.map(|mut row| row.take_job().job_id).unwrap_or_default(),
            ..KeyValue::default()
        });
    }
    Ok(KvPage { keys, out_of_line, next_page_token })
}
