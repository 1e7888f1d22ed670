//! Names of artifacts: the rows of the table `Name`. Each version of a name is an artifact, and an
//! artifact may have several names.
//!
//! A version number that people may know is never used again. So the row of a name stays when its
//! last version is removed.

use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::outputs;
use raftgrid_proto::v1::{ArtifactRow, NameRow, NameVersion, TaskStatus};

use crate::error::Fault;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::rows::{Rows, RowsError, Table};
use crate::text_limits::check_name;

/// Checks a new name. It can't be a number, because numbers are ids.
pub(crate) fn check(name: &str) -> Result<(), Fault> {
    check_name("name", name, ID_BYTES_MAX, b"/")?;
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(invalid("name", "must not be a number: numbers are artifact ids"));
    }
    Ok(())
}

/// Refuses a new version of an output that is final, or that only the end of its job may set.
pub(crate) fn check_not_fixed(rows: &dyn Rows, name: &str) -> Result<(), Fault> {
    let Some((owner, _)) = outputs::split(name) else { return Ok(()) };
    let task = read::task_by_id(rows, owner)?;
    let has_completed = task.is_some_and(|row| row.get_task().status == TaskStatus::COMPLETED);
    let is_set_by_job = read::job_by_id(rows, owner)?.is_some_and(|row| {
        let spec = row.get_job().get_spec();
        spec.has_train() || spec.has_gang()
    });
    if has_completed || is_set_by_job {
        return Err(precondition(format!(
            "{name} can't be stored, because the outputs of {owner} are fixed when it completes; \
             choose another name"
        )));
    }
    Ok(())
}

/// Returns the newest version of a name, and its artifact.
pub(crate) fn newest(rows: &dyn Rows, name: &str) -> Result<Option<(u64, ArtifactRow)>, RowsError> {
    let Some(last) = read::name(rows, name)?.and_then(|row| row.versions.last().cloned()) else {
        return Ok(None);
    };
    Ok(read::artifact(rows, last.artifact_id)?.map(|row| (last.version, row)))
}

/// Writes the row of a name, and its entry in the index of newest versions.
pub(crate) fn put(machine: &mut Machine<'_>, entry: &NameRow) {
    let key = entry.name.clone().into_bytes();
    match entry.versions.last() {
        Some(newest) => {
            machine.put_bytes(Table::ArtifactByName, key.clone(), keys::number(newest.artifact_id));
        }
        None => machine.delete(Table::ArtifactByName, key.clone()),
    }
    // Another group may take a name without versions.
    let readers =
        if entry.versions.is_empty() { Default::default() } else { entry.readers.clone() };
    machine.put(Table::Name, key, &NameRow { readers, ..entry.clone() });
}

/// Deletes the row of a name that has no versions. Its numbers may then be used again.
pub(crate) fn forget(machine: &mut Machine<'_>, name: &str) -> Result<(), Fault> {
    if read::name(&machine.rows, name)?.is_some_and(|entry| entry.versions.is_empty()) {
        machine.delete(Table::Name, name.as_bytes().to_vec());
    }
    Ok(())
}

/// Removes a version from the row of its name.
///
/// The row is deleted with the last version, unless a caller may refer to versions by number. So
/// names that programs use once leave nothing behind.
pub(crate) fn drop_version(
    machine: &mut Machine<'_>,
    name: &str,
    version: u64,
    numbered: bool,
) -> Result<(), Fault> {
    let Some(mut entry) = read::name(&machine.rows, name)? else { return Ok(()) };
    let left: Vec<NameVersion> =
        entry.versions.iter().filter(|it| it.version != version).cloned().collect();
    entry.versions = left.into();
    entry.numbered |= numbered;
    put(machine, &entry);
    if entry.versions.is_empty() && !entry.numbered {
        machine.delete(Table::Name, name.as_bytes().to_vec());
    }
    Ok(())
}

/// Frees all names of an artifact that is being deleted.
pub(crate) fn drop_all(machine: &mut Machine<'_>, row: &mut ArtifactRow) -> Result<(), Fault> {
    for name in row.names.to_vec() {
        drop_version(machine, &name.name, name.version, false)?;
    }
    row.names.clear();
    Ok(())
}

/// Returns a version of a name, and its artifact.
pub(crate) fn version_of(
    rows: &dyn Rows,
    name: &str,
    version: u64,
) -> Result<Option<(u64, ArtifactRow)>, RowsError> {
    let entry = read::name(rows, name)?;
    let found =
        entry.and_then(|entry| entry.versions.iter().find(|it| it.version == version).cloned());
    match found {
        Some(found) => Ok(read::artifact(rows, found.artifact_id)?.map(|row| (found.version, row))),
        None => Ok(None),
    }
}
