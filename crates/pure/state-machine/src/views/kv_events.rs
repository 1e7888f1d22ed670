//! Reads the changes of keys in order, for watches.

use raftgrid_proto::v1::{KvEventRow, KvRow};

use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// A change of a key.
#[derive(Debug, Clone, PartialEq)]
pub struct KvEvent {
    pub revision: u64,
    pub key: Vec<u8>,
    /// The new version. `None`: the key was deleted.
    pub row: Option<KvRow>,
    /// Revision of the version before. 0: there was none.
    pub previous: u64,
}

/// Returns the changes from a revision on, and the revision where the next ones begin. All changes
/// of a revision are returned together. Once there are `events_max` of them or `bytes_max` bytes,
/// the others are left out.
pub fn kv_events(
    rows: &dyn Rows,
    from: u64,
    events_max: usize,
    bytes_max: usize,
) -> Result<(Vec<KvEvent>, u64), RowsError> {
    let mut changes: Vec<(u64, KvEventRow)> = Vec::new();
    let mut failed = None;
    let mut complete = true;
    rows.scan(Table::KvEvent, &keys::kv_event(from, 0), &[], &mut |key, value| {
        let revision = keys::first_number(key).unwrap_or_default();
        if changes.len() >= events_max && changes.last().is_some_and(|(last, _)| *last != revision)
        {
            complete = false;
            return false;
        }
        match read::decode(Table::KvEvent, value) {
            Ok(row) => changes.push((revision, row)),
            Err(error) => failed = Some(error),
        }
        failed.is_none()
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    let mut events = Vec::with_capacity(changes.len());
    let mut bytes = 0;
    let mut next = from;
    for (revision, change) in changes {
        if bytes >= bytes_max && revision >= next {
            complete = false;
            break;
        }
        let row = match change.deleted {
            true => None,
            false => kv_version(rows, &change.key, revision)?,
        };
        bytes += change.key.len()
            + row.as_ref().map_or(0, |row| row.value.len() + row.value_bytes as usize);
        next = revision + 1;
        if row.is_some() || change.deleted {
            events.push(KvEvent { revision, key: change.key, row, previous: change.previous });
        }
    }
    if complete || raftgrid_base::mutant::on("kv_watch_skips_rest") {
        next = next.max(read::kv_state(rows)?.revision + 1);
    }
    Ok((events, next))
}

/// Returns the version of a key that a write with this revision made. `None`: its history was
/// deleted.
pub fn kv_version(rows: &dyn Rows, key: &[u8], revision: u64) -> Result<Option<KvRow>, RowsError> {
    match read::kv(rows, key)? {
        Some(row) if row.revision == revision => Ok(Some(row)),
        _ => read::kv_old(rows, key, revision),
    }
}

/// Returns the first change of one key after `revision`, as its revision and the new version
/// (`None`: a deletion). The history from `revision` on must not be deleted.
pub fn kv_change_after(
    rows: &dyn Rows,
    key: &[u8],
    revision: u64,
) -> Result<Option<(u64, Option<KvRow>)>, RowsError> {
    let after = keys::kv_old(key, revision.saturating_add(1));
    let mut before = None;
    let mut later = None;
    let take = |found: &mut Option<Result<KvRow, RowsError>>, value: &[u8]| {
        *found = Some(read::decode(Table::KvOld, value));
        false
    };
    rows.scan_back(Table::KvOld, &keys::kv_old(key, 0), &after, &mut |_, value| {
        take(&mut before, value)
    })?;
    if let Some(known) = before.transpose()?.filter(|row| row.replaced > revision) {
        return Ok(Some((known.replaced, kv_version(rows, key, known.replaced)?)));
    }
    rows.scan(Table::KvOld, &after, &keys::kv_old(key, u64::MAX), &mut |_, value| {
        take(&mut later, value)
    })?;
    let next = match later {
        Some(row) => Some(row?),
        None => read::kv(rows, key)?.filter(|row| row.revision > revision),
    };
    Ok(next.map(|row| (row.revision, Some(row))))
}
