//! Writes the versions of replicated keys with their history, counters and indexes. No other module
//! writes the tables `Kv`, `KvOld`, `KvEvent`, `KvState`, `KvByJob` and `KvByLease`.

use raftgrid_proto::v1::{KvEventRow, KvRow, KvStateRow};

use crate::commands::access::group_quotas;
use crate::error::Fault;
use crate::keys;
use crate::limits::KV_VERSION_BYTES;
use crate::machine::Machine;
use crate::quota_usage::{Counted as _, Resource};
use crate::read;
use crate::rows::{Rows as _, RowsError, Table};
use crate::tables::GroupTable;

const COUNTED: &str = "every version was counted";

pub(crate) struct KvTable;

/// The bytes that a version counts towards `KV_BYTES_MAX`.
pub(crate) fn kv_bytes(row: &KvRow) -> u64 {
    (row.key.len() + row.value.len()) as u64 + KV_VERSION_BYTES
}

impl KvTable {
    /// Writes a new version of a key. `old` is the current one. The caller has set
    /// the key, its value and who owns it. Refuses a version that exceeds the quota of its group.
    pub(crate) fn put(
        machine: &mut Machine<'_>,
        old: Option<&KvRow>,
        mut row: KvRow,
    ) -> Result<(), Fault> {
        let added =
            row.usage().key_bytes.saturating_sub(old.map_or(0, |old| old.usage().key_bytes));
        group_quotas::check(machine, row.group(), Resource::KeyBytes, added)?;
        GroupTable::count(&mut machine.rows, old, Some(&row))?;
        let mut state = read::kv_state(&machine.rows)?;
        row.revision = add_event(machine, &mut state, &row.key, old, false);
        row.position = machine.position.get();
        (row.created, row.version) =
            old.map_or((row.revision, 1), |old| (old.created, old.version + 1));
        match old {
            Some(old) => archive(machine, &mut state, old, row.revision),
            None => state.rows += 1,
        }
        state.bytes += kv_bytes(&row);
        machine.put(Table::KvState, keys::ONLY.to_vec(), &state);
        if row.job_sequence != 0 {
            machine.put_bytes(
                Table::KvByJob,
                keys::kv_by_job(row.job_sequence, &row.key),
                Vec::new(),
            );
        }
        if row.lease != 0 {
            machine.put_bytes(Table::KvByLease, keys::kv_by_lease(row.lease, &row.key), Vec::new());
        }
        machine.put(Table::Kv, row.key.clone(), &row);
        Ok(())
    }

    /// Deletes the current version of a key.
    pub(crate) fn delete(machine: &mut Machine<'_>, old: &KvRow) -> Result<(), Fault> {
        GroupTable::count(&mut machine.rows, Some(old), None)?;
        let mut state = read::kv_state(&machine.rows)?;
        let revision = add_event(machine, &mut state, &old.key, Some(old), true);
        archive(machine, &mut state, old, revision);
        state.rows = state.rows.checked_sub(1).expect(COUNTED);
        machine.put(Table::KvState, keys::ONLY.to_vec(), &state);
        machine.delete(Table::Kv, old.key.clone());
        Ok(())
    }

    /// Deletes an old version, and returns it if it existed.
    pub(crate) fn forget(
        machine: &mut Machine<'_>,
        key: &[u8],
        revision: u64,
    ) -> Result<Option<KvRow>, RowsError> {
        let Some(old) = read::kv_old(&machine.rows, key, revision)? else { return Ok(None) };
        let mut state = read::kv_state(&machine.rows)?;
        state.bytes = state.bytes.checked_sub(kv_bytes(&old)).expect(COUNTED);
        state.old_bytes =
            state.old_bytes.checked_sub(kv_bytes(&old) + old.value_bytes).expect(COUNTED);
        machine.put(Table::KvState, keys::ONLY.to_vec(), &state);
        machine.delete(Table::KvOld, keys::kv_old(key, revision));
        Ok(Some(old))
    }

    pub(crate) fn forget_event(machine: &mut Machine<'_>, key: Vec<u8>) {
        machine.delete(Table::KvEvent, key);
    }

    /// Marks the newest revision for the next automatic compaction, unless an older one still waits
    /// for it.
    pub(crate) fn mark(state: &mut KvStateRow, now_ms: u64) {
        if state.marked <= state.compacted {
            state.marked = state.revision;
            state.marked_at_ms = now_ms;
        }
    }

    pub(crate) fn put_state(machine: &mut Machine<'_>, state: &KvStateRow) {
        machine.put(Table::KvState, keys::ONLY.to_vec(), state);
    }
}

/// Adds a change to the history and returns its revision, which all changes of a command share.
fn add_event(
    machine: &mut Machine<'_>,
    state: &mut KvStateRow,
    key: &[u8],
    old: Option<&KvRow>,
    deleted: bool,
) -> u64 {
    if machine.kv_events == 0 {
        state.revision += 1;
        KvTable::mark(state, machine.now_ms());
    }
    let previous = old.map_or(0, |old| old.revision);
    assert!(previous < state.revision, "a command changes a key only once");
    let event = KvEventRow { key: key.to_vec(), deleted, previous, ..KvEventRow::default() };
    let at = keys::kv_event(state.revision, machine.kv_events);
    machine.kv_events += 1;
    machine.rows.note_absent(Table::KvEvent, &at);
    machine.put(Table::KvEvent, at, &event);
    state.revision
}

/// Moves the current version of a key to the old ones.
fn archive(machine: &mut Machine<'_>, state: &mut KvStateRow, old: &KvRow, replaced: u64) {
    state.old_bytes += kv_bytes(old) + old.value_bytes;
    if old.job_sequence != 0 {
        machine.delete(Table::KvByJob, keys::kv_by_job(old.job_sequence, &old.key));
    }
    if old.lease != 0 {
        machine.delete(Table::KvByLease, keys::kv_by_lease(old.lease, &old.key));
    }
    let at = keys::kv_old(&old.key, old.revision);
    machine.rows.note_absent(Table::KvOld, &at);
    machine.put(Table::KvOld, at, &KvRow { replaced, ..old.clone() });
}
