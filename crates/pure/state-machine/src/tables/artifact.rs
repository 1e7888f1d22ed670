//! Writes the rows of artifacts with their indexes, and counts what they take for each principal
//! and replica. No other module writes `Artifact`, `ArtifactByJob`, `ChunkByDigest`, `Hold` and
//! `Usage`.
//!
//! An artifact counts until its deletion starts. A derived one takes nothing.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{ArtifactRow, ArtifactState, UsageRow};

use crate::coding::Code;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::rows::{Rows, RowsError, Table};
use crate::tables::GroupTable;

pub(crate) struct ArtifactTable;

impl ArtifactTable {
    /// Creates or replaces the row, with this command's position as its revision.
    pub(crate) fn put(machine: &mut Machine<'_>, row: &ArtifactRow) -> Result<(), RowsError> {
        let old = read::artifact(&machine.rows, row.artifact_id)?;
        account(machine, old.as_ref(), Some(row))?;
        index_by_job(machine, old.as_ref(), Some(row));
        index_chunk(machine, old.as_ref(), Some(row))?;
        let row = ArtifactRow { revision: machine.position.get(), ..row.clone() };
        machine.put(Table::Artifact, keys::number(row.artifact_id), &row);
        Ok(())
    }

    pub(crate) fn delete(machine: &mut Machine<'_>, artifact_id: u64) -> Result<(), RowsError> {
        let old = read::artifact(&machine.rows, artifact_id)?;
        account(machine, old.as_ref(), None)?;
        index_by_job(machine, old.as_ref(), None);
        index_chunk(machine, old.as_ref(), None)?;
        machine.delete(Table::Artifact, keys::number(artifact_id));
        Ok(())
    }
}

/// Size of a fragment of the artifact, or of a plain copy.
pub(crate) fn fragment_bytes(row: &ArtifactRow) -> u64 {
    Code::from_id(row.code_id).map_or(row.total_bytes, |code| code.fragment_bytes(row.total_bytes))
}

/// The bytes that the artifact takes, by key of `Usage`.
fn shares(row: &ArtifactRow) -> BTreeMap<Vec<u8>, u64> {
    match row.state {
        ArtifactState::ARTIFACT_DELETING => BTreeMap::new(),
        ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED if row.has_lineage() => {
            BTreeMap::new()
        }
        ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED => {
            let each = fragment_bytes(row);
            let mut shares: BTreeMap<Vec<u8>, u64> =
                row.placement.iter().map(|node| (keys::usage_of_node(*node), each)).collect();
            if !row.is_archive {
                shares.insert(keys::usage_of_principal(&row.principal), row.total_bytes);
            }
            shares
        }
    }
}

/// The key in `ArtifactByJob`. `None` for an artifact without a job, and once its deletion has
/// started.
fn job_key(row: &ArtifactRow) -> Option<Vec<u8>> {
    let kept = row.job_sequence != 0 && row.state != ArtifactState::ARTIFACT_DELETING;
    kept.then(|| keys::pair(row.job_sequence, row.artifact_id))
}

fn index_by_job(machine: &mut Machine<'_>, old: Option<&ArtifactRow>, new: Option<&ArtifactRow>) {
    let before = old.and_then(job_key);
    let after = new.and_then(job_key);
    if before == after {
        return;
    }
    if let Some(key) = before {
        machine.delete(Table::ArtifactByJob, key);
    }
    if let Some(key) = after {
        machine.put_bytes(Table::ArtifactByJob, key, Vec::new());
    }
}

/// Updates `ChunkByDigest` and `Hold`. If several chunks have the same bytes, the one that was
/// begun or committed last is found.
fn index_chunk(
    machine: &mut Machine<'_>,
    old: Option<&ArtifactRow>,
    new: Option<&ArtifactRow>,
) -> Result<(), RowsError> {
    let is_chunk =
        |row: &&ArtifactRow| row.has_chunk() && row.state != ArtifactState::ARTIFACT_DELETING;
    let [old, new] = [old, new].map(|row| row.filter(is_chunk));
    let [old_hold, new_hold] = [old, new].map(|row| row.and_then(hold_key));
    if old_hold != new_hold {
        old_hold.into_iter().for_each(|key| machine.delete(Table::Hold, key));
        new_hold.into_iter().for_each(|key| machine.put_bytes(Table::Hold, key, Vec::new()));
    }
    let Some(row) = new.or(old).filter(|row| !row.get_chunk().is_root) else { return Ok(()) };
    let key = keys::chunk(&row.blake3, row.get_chunk().is_private, &row.principal);
    let id = keys::number(row.artifact_id);
    if new.is_none() {
        if machine.rows.get(Table::ChunkByDigest, &key)?.is_some_and(|found| *found == *id) {
            machine.delete(Table::ChunkByDigest, key);
        }
    } else if old.is_none_or(|old| old.state != row.state) {
        machine.put_bytes(Table::ChunkByDigest, key, id);
    }
    Ok(())
}

fn hold_key(row: &ArtifactRow) -> Option<Vec<u8>> {
    let holder = &row.get_chunk().holder;
    (!holder.is_empty()).then(|| [keys::holds_of(holder), keys::number(row.artifact_id)].concat())
}

/// Updates the counters for a change of an artifact's row.
fn account(
    machine: &mut Machine<'_>,
    old: Option<&ArtifactRow>,
    new: Option<&ArtifactRow>,
) -> Result<(), RowsError> {
    let before = old.map(shares).unwrap_or_default();
    let after = new.map(shares).unwrap_or_default();
    let touched = before.keys().chain(after.keys().filter(|key| !before.contains_key(*key)));
    let mut moved = Vec::new();
    for key in touched.filter(|key| before.get(*key) != after.get(*key)) {
        let mut row = read::usage(&machine.rows, key)?;
        if let Some(bytes) = before.get(key) {
            subtract(&mut row, *bytes);
        }
        if let Some(bytes) = after.get(key) {
            add(&mut row, *bytes);
        }
        moved.push((key.clone(), row));
    }
    for (key, row) in moved {
        put_usage(machine, key, &row);
    }
    GroupTable::count(&mut machine.rows, old, new)
}

fn add(row: &mut UsageRow, bytes: u64) {
    row.bytes += bytes;
    row.artifacts += 1;
}

fn subtract(row: &mut UsageRow, bytes: u64) {
    row.bytes -= bytes;
    row.artifacts -= 1;
}

/// Writes a row of `Usage`. A row without artifacts and without a limit is deleted.
pub(crate) fn put_usage(machine: &mut Machine<'_>, key: Vec<u8>, row: &UsageRow) {
    if (row.bytes, row.artifacts, row.bytes_max) == (0, 0, 0) {
        machine.delete(Table::Usage, key);
    } else {
        machine.put(Table::Usage, key, row);
    }
}

/// Counts all artifacts, by key of `Usage`. This reads all their rows.
pub(crate) fn count_all(rows: &dyn Rows) -> Result<BTreeMap<Vec<u8>, UsageRow>, RowsError> {
    let mut counted: BTreeMap<Vec<u8>, UsageRow> = BTreeMap::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        for (key, bytes) in shares(&row) {
            add(counted.entry(key).or_default(), bytes);
        }
        true
    })?;
    Ok(counted)
}
