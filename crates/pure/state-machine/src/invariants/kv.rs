//! Invariants of replicated keys.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{KvEventRow, KvRow};

use crate::invariants::keys_of;
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::kv_bytes;

/// Keys are counted, indexed by their owners, and deleted when these end. The history leads to each
/// version that can still be read.
pub(super) fn check(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let versions = |table| {
        let mut all: Vec<KvRow> = Vec::new();
        read::each(rows, table, &[], &[], |row| {
            all.push(row);
            true
        })?;
        Ok::<_, RowsError>(all)
    };
    let current = versions(Table::Kv)?;
    let old = versions(Table::KvOld)?;
    let state = read::kv_state(rows)?;
    let bytes = current.iter().chain(&old).map(kv_bytes).sum::<u64>();
    if (state.rows, state.bytes) != (current.len() as u64, bytes) {
        violations.push(format!(
            "0: there are {} keys with {bytes} bytes, counted are {state:?}",
            current.len()
        ));
    }
    let old_bytes = old.iter().map(|row| kv_bytes(row) + row.value_bytes).sum::<u64>();
    let leases = keys_of(rows, Table::KvLease)?.len() as u64;
    if (state.old_bytes, state.leases) != (old_bytes, leases) {
        violations.push(format!(
            "0: {old_bytes} bytes are old, and there are {leases} leases, counted are {state:?}"
        ));
    }
    let of_job = |row: &&KvRow| row.job_sequence != 0;
    let by_job =
        current.iter().filter(of_job).map(|row| keys::kv_by_job(row.job_sequence, &row.key));
    let of_lease = |row: &&KvRow| row.lease != 0;
    let by_lease =
        current.iter().filter(of_lease).map(|row| keys::kv_by_lease(row.lease, &row.key));
    for (table, wanted) in
        [(Table::KvByJob, by_job.collect()), (Table::KvByLease, by_lease.collect::<BTreeSet<_>>())]
    {
        if wanted != keys_of(rows, table)? {
            violations.push(format!("0: {table:?} doesn't match the keys"));
        }
    }
    for row in &current {
        let key = String::from_utf8_lossy(&row.key);
        if row.job_sequence != 0 {
            let job = read::job(rows, row.job_sequence)?;
            if job.is_none_or(|job| job.get_job().phase.is_over()) {
                violations.push(format!("0: key {key} outlives its job"));
            }
        }
        if row.lease != 0 && read::kv_lease(rows, row.lease)?.is_none() {
            violations.push(format!("0: key {key} outlives its lease"));
        }
    }
    check_history(rows, state.compacted, &current, &old, violations)
}

/// Each version has the change that made it, unless that is compacted, and each old version the
/// change that replaced it.
fn check_history(
    rows: &dyn Rows,
    compacted: u64,
    current: &[KvRow],
    old: &[KvRow],
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut made = BTreeSet::new();
    let mut replaced = BTreeMap::new();
    let mut failed = None;
    rows.scan(Table::KvEvent, &[], &[], &mut |key, value| {
        match read::decode::<KvEventRow>(Table::KvEvent, value) {
            Ok(change) => {
                let revision = keys::first_number(key).unwrap_or_default();
                if change.previous != 0 {
                    replaced.insert((change.key.clone(), change.previous), revision);
                }
                if !change.deleted {
                    made.insert((change.key, revision));
                }
            }
            Err(error) => failed = Some(error),
        }
        failed.is_none()
    })?;
    if let Some(error) = failed {
        return Err(error);
    }
    for row in current.iter().chain(old).filter(|row| row.revision >= compacted) {
        if !made.remove(&(row.key.clone(), row.revision)) {
            violations.push(format!(
                "0: revision {} of key {:?} isn't in the history",
                row.revision, row.key
            ));
        }
    }
    if let Some((key, revision)) = made.iter().find(|(_, revision)| *revision >= compacted) {
        violations.push(format!("0: revision {revision} of key {key:?} has no version"));
    }
    for row in old {
        if replaced.get(&(row.key.clone(), row.revision)) != Some(&row.replaced) {
            violations.push(format!(
                "0: nothing replaced revision {} of key {:?}",
                row.revision, row.key
            ));
        }
    }
    Ok(())
}
