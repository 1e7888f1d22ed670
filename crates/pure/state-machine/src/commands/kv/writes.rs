//! What raftgrid adds to the keys of etcd: writes for a task or job, and out-of-line values.
//!
//! An out-of-line value is an artifact. It is deleted with the version of the key.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::KV_VALUE_BYTES_MAX;
use raftgrid_proto::v1::{ArtifactState, KvRow, KvStoredValue, KvWriter, Outcome};

use crate::commands::access::groups;
use crate::commands::artifacts::uploads;
use crate::commands::lookup;
use crate::error::Fault;
use crate::limits::KV_JOB_ROWS_MAX;
use crate::machine::Machine;
use crate::quota_usage::key_group;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::tables::{ArtifactTable, KvTable};

/// Deletes the keys that belong to a job that has ended.
pub(crate) fn delete_keys_of_job(
    machine: &mut Machine<'_>,
    job_sequence: u64,
) -> Result<(), Fault> {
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

/// Commits the artifact of an out-of-line value. Returns its size.
pub(super) fn commit_value(
    machine: &mut Machine<'_>,
    key: &[u8],
    value: &KvStoredValue,
) -> Result<u64, Fault> {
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
        return Err(invalid(
            "value",
            format!("must be at most {KV_VALUE_BYTES_MAX} bytes, is {}", row.total_bytes),
        ));
    }
    let mut row = uploads::commit_by_receipts(machine, row, &value.receipts)?;
    row.key = key.to_vec();
    // An operator can write the keys of all groups. Only the key's group may read the value.
    if group_of(&row.principal) != key_group(key) {
        row.principal = format!("{}/", key_group(key));
    }
    ArtifactTable::put(machine, &row)?;
    Ok(row.total_bytes)
}

/// Checks that the writer's task and job belong to the group of each key, and that the task's lease
/// is open.
pub(super) fn check_writer(
    machine: &Machine<'_>,
    writer: &KvWriter,
    keys: &[&[u8]],
) -> Result<(), Fault> {
    for key in keys {
        groups::check_job(machine, key_group(key), &writer.job_id)?;
        groups::check_task(machine, key_group(key), &writer.task_id)?;
    }
    if !writer.task_id.is_empty() {
        lookup::leased_task(machine, &writer.task_id, writer.epoch)?;
    }
    Ok(())
}

/// Returns the job that the key belongs to: the one that the writer names, or the current one.
pub(super) fn owning_job(
    machine: &Machine<'_>,
    old: Option<&KvRow>,
    writer: &KvWriter,
) -> Result<u64, Fault> {
    let before = old.map_or(0, |row| row.job_sequence);
    if writer.job_id.is_empty() {
        return Ok(before);
    }
    let job = lookup::job(machine, &writer.job_id)?;
    if job.get_job().phase.is_over() {
        return Err(precondition(format!(
            "job {} is over, and its keys are deleted",
            writer.job_id
        )));
    }
    if job.sequence != before
        && read::kv_of_job(&machine.rows, job.sequence, KV_JOB_ROWS_MAX)?.len() >= KV_JOB_ROWS_MAX
    {
        return Err(refuse(
            Outcome::EXHAUSTED,
            format!(
                "job {} has {KV_JOB_ROWS_MAX} keys, and no more are allowed; delete some",
                writer.job_id
            ),
        ));
    }
    Ok(job.sequence)
}
