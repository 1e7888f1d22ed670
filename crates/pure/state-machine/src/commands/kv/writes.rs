//! KvPut, KvDelete and KvCompareAndSet: replicated keys.
//!
//! Each write gives a key a higher revision. So if a client finds the revision unchanged, there was no
//! other write.
//!
//! Large values are stored out of line, as artifacts. They are deleted with the version of the key.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{KV_INLINE_BYTES_MAX, KV_VALUE_BYTES_MAX};
use raftgrid_proto::v1::{
    ArtifactState, CommandReply, KvCompareAndSet, KvDelete, KvPut, KvRefusal, KvRow, KvWriter, Outcome, Receipt,
};

use super::txn::refused;
use crate::commands::access::groups;
use crate::commands::artifacts::uploads;
use crate::commands::jobs::job_phase;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::{KV_BYTES_MAX, KV_JOB_ROWS_MAX, KV_KEY_SHOWN_BYTES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found, precondition, refuse};
use crate::tables::{ArtifactTable, KvTable};
use crate::text::check_bytes;
use crate::usage::key_group;

/// Sets the key, whatever its revision is.
pub(crate) fn put(machine: &mut Machine<'_>, command: &KvPut) -> Handled {
    let old = read_as(machine, &command.key, command.get_writer())?;
    let value = Value { bytes: &command.value, artifact_id: command.artifact_id, receipts: &command.receipts };
    set(machine, old, &command.key, &value, command.get_writer())
}

/// Sets the key if it has the expected revision. Otherwise the reply is MISMATCH, with the current
/// revision.
pub(crate) fn compare_and_set(machine: &mut Machine<'_>, command: &KvCompareAndSet) -> Handled {
    let old = read_as(machine, &command.key, command.get_writer())?;
    let revision = old.as_ref().map_or(0, |row| row.revision);
    if revision != command.expected {
        return Err(mismatch(&command.key, revision, command.expected));
    }
    let value = Value { bytes: &command.value, artifact_id: command.artifact_id, receipts: &command.receipts };
    set(machine, old, &command.key, &value, command.get_writer())
}

/// Deletes the key, if it has the expected revision. 0 means any revision.
pub(crate) fn delete(machine: &mut Machine<'_>, command: &KvDelete) -> Handled {
    let Some(old) = read_as(machine, &command.key, command.get_writer())? else {
        if command.expected != 0 {
            return Err(mismatch(&command.key, 0, command.expected));
        }
        return Err(not_found("key", &shown(&command.key)));
    };
    if command.expected != 0 && old.revision != command.expected {
        return Err(mismatch(&command.key, old.revision, command.expected));
    }
    KvTable::delete(machine, &old)?;
    Ok(machine.ok())
}

/// Deletes the keys that belong to a job that has ended.
pub(crate) fn delete_keys_of_job(machine: &mut Machine<'_>, job_sequence: u64) -> Result<(), Fault> {
    for key in read::kv_of_job(&machine.rows, job_sequence, KV_JOB_ROWS_MAX)? {
        delete_if_present(machine, &key)?;
    }
    Ok(())
}

pub(crate) fn delete_if_present(machine: &mut Machine<'_>, key: &[u8]) -> Result<(), Fault> {
    match read::kv(&machine.rows, key)? {
        Some(row) => KvTable::delete(machine, &row),
        None => Ok(()),
    }
}

/// The kind of artifacts that are out-of-line values.
const VALUE_KIND: &str = "value";

/// A value: `bytes`, or an artifact if it is stored out of line.
pub(crate) struct Value<'a> {
    pub(crate) bytes: &'a [u8],
    pub(crate) artifact_id: u64,
    pub(crate) receipts: &'a [Receipt],
}

/// Commits the artifact of an out-of-line value. Returns its size.
pub(crate) fn commit_value(machine: &mut Machine<'_>, key: &[u8], value: &Value<'_>) -> Result<u64, Fault> {
    if !value.bytes.is_empty() {
        return Err(invalid("value", "must be empty, because the value is an artifact"));
    }
    let row = lookup::artifact(machine, value.artifact_id)?;
    let id = row.artifact_id;
    if row.state != ArtifactState::ARTIFACT_BEGUN
        || row.kind != VALUE_KIND
        || !row.name.is_empty()
        || !row.job_id.is_empty()
    {
        return Err(precondition(format!("artifact {id} was not begun as the value of a key")));
    }
    if row.total_bytes > KV_VALUE_BYTES_MAX as u64 {
        return Err(invalid("value", format!("must be at most {KV_VALUE_BYTES_MAX} bytes, is {}", row.total_bytes)));
    }
    let mut row = uploads::commit_by_receipts(machine, row, value.receipts)?;
    row.key = key.to_vec();
    // An operator can write the keys of all groups. Only the key's group may read the value.
    if group_of(&row.principal) != key_group(key) {
        row.principal = format!("{}/", key_group(key));
    }
    ArtifactTable::put(machine, &row)?;
    Ok(row.total_bytes)
}

fn mismatch(key: &[u8], revision: u64, expected: u64) -> Fault {
    let has = if revision == 0 { "does not exist".to_owned() } else { format!("has revision {revision}") };
    let wanted = if expected == 0 { "but it must not exist".to_owned() } else { format!("expected {expected}") };
    Fault::Refused(CommandReply {
        outcome: Outcome::MISMATCH,
        message: format!("key {} {has}, {wanted}; read it again", shown(key)),
        number: revision,
        ..CommandReply::default()
    })
}

fn shown(key: &[u8]) -> String {
    let (start, rest) = key.split_at(key.len().min(KV_KEY_SHOWN_BYTES_MAX));
    format!("{}{}", String::from_utf8_lossy(start), if rest.is_empty() { "" } else { "..." })
}

/// Like `read_for_write`, for a writer that may need a lease.
fn read_as(machine: &Machine<'_>, key: &[u8], writer: &KvWriter) -> Result<Option<KvRow>, Fault> {
    let row = read_for_write(machine, key)?;
    groups::check_job(machine, key_group(key), &writer.job_id)?;
    groups::check_task(machine, key_group(key), &writer.task_id)?;
    if !writer.task_id.is_empty() {
        lookup::leased_task(machine, &writer.task_id, writer.epoch)?;
    }
    Ok(row)
}

/// Returns the current version of the key, after the checks that all writes share.
pub(crate) fn read_for_write(machine: &Machine<'_>, key: &[u8]) -> Result<Option<KvRow>, Fault> {
    if key.is_empty() {
        return Err(invalid("key", "must not be empty"));
    }
    check_bytes("key", key.len(), crate::next_version::key_bytes_max(machine.meta.cluster_version))?;
    Ok(read::kv(&machine.rows, key)?)
}

/// Returns the job that the key belongs to: the one that the writer names, or the current one.
fn owning_job(machine: &Machine<'_>, old: Option<&KvRow>, writer: &KvWriter) -> Result<u64, Fault> {
    let before = old.map_or(0, |row| row.job_sequence);
    if writer.job_id.is_empty() {
        return Ok(before);
    }
    let job = lookup::job(machine, &writer.job_id)?;
    if job_phase::is_over(job.get_job().phase) {
        return Err(precondition(format!("job {} is over, and its keys are deleted", writer.job_id)));
    }
    if job.sequence != before && read::kv_of_job(&machine.rows, job.sequence, KV_JOB_ROWS_MAX)?.len() >= KV_JOB_ROWS_MAX
    {
        return Err(refuse(
            Outcome::EXHAUSTED,
            format!("job {} has {KV_JOB_ROWS_MAX} keys, and no more are allowed; delete some", writer.job_id),
        ));
    }
    Ok(job.sequence)
}

fn set(machine: &mut Machine<'_>, old: Option<KvRow>, key: &[u8], value: &Value<'_>, writer: &KvWriter) -> Handled {
    check_bytes("value", value.bytes.len(), KV_INLINE_BYTES_MAX)?;
    let job_sequence = owning_job(machine, old.as_ref(), writer)?;
    if read::kv_state(&machine.rows)?.bytes > KV_BYTES_MAX {
        return Err(refused(
            KvRefusal::KV_NO_SPACE,
            "the space for keys is used up; delete some, and compact the history",
        ));
    }
    let mut row = KvRow { key: key.to_vec(), value: value.bytes.to_vec(), job_sequence, ..KvRow::default() };
    if value.artifact_id != 0 {
        row.value_bytes = commit_value(machine, key, value)?;
        row.artifact_id = value.artifact_id;
    }
    let row = KvTable::put(machine, old.as_ref(), row)?;
    Ok(CommandReply { number: row.revision, ..machine.ok() })
}
