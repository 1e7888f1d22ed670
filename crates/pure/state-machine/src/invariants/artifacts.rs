//! Checks the receipts, names and counters of artifacts.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, KvRow, NameRow};

use crate::coding::Code;
use crate::commands::artifacts::derived_artifacts::lineage_inputs;
use crate::keys;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::count_all;

/// Invariant 13: each fragment of an erasure-coded artifact has a receipt, and all are from
/// different replicas.
pub(super) fn check_fragments(
    rows: &dyn Rows,
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        if let (ArtifactState::ARTIFACT_COMMITTED, Some(code)) =
            (row.state, Code::from_id(row.code_id))
        {
            let nodes: BTreeSet<u64> = row.receipts.iter().map(|receipt| receipt.node_id).collect();
            let fragments: BTreeSet<u32> =
                row.receipts.iter().map(|receipt| receipt.fragment).collect();
            if fragments.len() != code.fragments() || nodes.len() != row.receipts.len() {
                violations.push(format!(
                    "13: artifact {} has receipts {:?}",
                    row.artifact_id, row.receipts
                ));
            }
        }
        true
    })
}

/// Invariant 13 for artifacts that are made of others: each input of a lineage is committed, and so
/// is each chunk of a tree.
pub(super) fn check_lineages(
    rows: &dyn Rows,
    violations: &mut Vec<String>,
) -> Result<(), RowsError> {
    let mut committed = BTreeSet::new();
    let mut needed = Vec::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        if row.state == ArtifactState::ARTIFACT_COMMITTED {
            committed.insert(row.artifact_id);
            needed.extend(lineage_inputs(row.get_lineage()).map(|input| (row.artifact_id, input)));
            needed.extend(row.chunks.iter().map(|chunk| (row.artifact_id, *chunk)));
        }
        true
    })?;
    for (derived, input) in needed.into_iter().filter(|(_, input)| !committed.contains(input)) {
        violations.push(format!(
            "13: artifact {derived} is derived from artifact {input}, which is not committed"
        ));
    }
    Ok(())
}

/// Invariant 18: names and artifacts refer to each other, version numbers rise, and the index has
/// the newest version.
pub(super) fn check_names(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let mut named: BTreeSet<(String, u64, u64)> = BTreeSet::new();
    let mut newest: BTreeSet<(Vec<u8>, Vec<u8>)> = BTreeSet::new();
    read::each(rows, Table::Name, &[], &[], |row: NameRow| {
        let mut before = 0;
        for it in row.versions.iter() {
            if it.version <= before || it.version > row.newest {
                violations.push(format!(
                    "18: {} has version {} after {before}, of {}",
                    row.name, it.version, row.newest
                ));
            }
            before = it.version;
            named.insert((row.name.clone(), it.version, it.artifact_id));
        }
        if let Some(last) = row.versions.last() {
            newest.insert((row.name.clone().into_bytes(), keys::number(last.artifact_id)));
        }
        true
    })?;
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        let id = row.artifact_id;
        if row.state != ArtifactState::ARTIFACT_COMMITTED && !row.names.is_empty() {
            violations.push(format!("18: artifact {id} is {:?} and has names", row.state));
        }
        for it in row.names.iter() {
            if !named.remove(&(it.name.clone(), it.version, id)) {
                violations.push(format!(
                    "18: artifact {id} has the name {}@{}, which isn't its",
                    it.name, it.version
                ));
            }
        }
        true
    })?;
    for (name, version, id) in named {
        violations
            .push(format!("18: {name}@{version} is artifact {id}, which doesn't have this name"));
    }
    let mut indexed = BTreeSet::new();
    rows.scan(Table::ArtifactByName, &[], &[], &mut |name, id| {
        indexed.insert((name.to_vec(), id.to_vec()));
        true
    })?;
    if indexed != newest {
        violations.push("18: ArtifactByName doesn't have the newest versions".to_owned());
    }
    Ok(())
}

/// Invariant 20: an out-of-line value is a committed artifact that belongs to its key.
pub(super) fn check_values(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let mut held = BTreeSet::new();
    for table in [Table::Kv, Table::KvOld] {
        read::each(rows, table, &[], &[], |row: KvRow| {
            if row.artifact_id != 0 {
                held.insert((row.key.clone(), row.artifact_id, row.value_bytes));
            }
            if row.artifact_id != 0 && !row.value.is_empty() {
                violations.push(format!("20: key {:?} has its value twice", row.key));
            }
            true
        })?;
    }
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        let known = held.remove(&(row.key.clone(), row.artifact_id, row.total_bytes));
        if !row.key.is_empty() && (!known || row.state != ArtifactState::ARTIFACT_COMMITTED) {
            violations.push(format!(
                "20: artifact {} is {:?} and belongs to key {:?}, which has it: {known}",
                row.artifact_id, row.state, row.key
            ));
        }
        true
    })?;
    for (key, id, _) in held {
        violations.push(format!("20: key {key:?} has artifact {id}, which doesn't belong to it"));
    }
    Ok(())
}

/// Invariant 19: the bytes counted for a principal or a replica are the sum of its artifacts.
pub(super) fn check_usage(rows: &dyn Rows, violations: &mut Vec<String>) -> Result<(), RowsError> {
    let counted = count_all(rows)?;
    let mut keys = BTreeSet::new();
    rows.scan(Table::Usage, &[], &[], &mut |key, _| {
        keys.insert(key.to_vec());
        true
    })?;
    keys.extend(counted.keys().cloned());
    for key in keys {
        let stored = read::usage(rows, &key)?;
        let sum = counted.get(&key).cloned().unwrap_or_default();
        if (stored.bytes, stored.artifacts) != (sum.bytes, sum.artifacts) {
            let owner = String::from_utf8_lossy(&key).into_owned();
            violations
                .push(format!("19: {owner:?} counts {stored:?}, its artifacts add up to {sum:?}"));
        }
    }
    Ok(())
}
