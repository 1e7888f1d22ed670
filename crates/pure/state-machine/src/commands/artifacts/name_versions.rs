//! NameArtifact, and how an artifact becomes the next version of a name.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{
    ArtifactName, ArtifactRow, CommandReply, NameArtifact, NameVersion, Outcome,
};

use super::{artifact_deletion, names};
use crate::commands::access::groups;
use crate::error::{Fault, Handled};
use crate::limits::{ARTIFACT_NAMES_MAX, NAME_VERSIONS_MAX, NAMED_BYTES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::refuse;
use crate::tables::ArtifactTable;
use crate::text_limits::check_bytes;
use crate::views;

/// Gives an existing artifact another name. The reply has the artifact's id and the version. If the
/// newest version has the same bytes, no new one is made.
pub(crate) fn name(machine: &mut Machine<'_>, command: &NameArtifact) -> Handled {
    names::check(&command.name)?;
    check_bytes("from", command.from.len(), NAMED_BYTES_MAX)?;
    groups::check_artifact(machine, group_of(machine.principal), &command.from)?;
    let Some(row) = views::find_artifact(&machine.rows, &command.from)? else {
        return Err(refuse(
            Outcome::NOT_FOUND,
            views::explain_missing_artifact(&machine.rows, &command.from)?,
        ));
    };
    groups::check_name(machine, group_of(&row.principal), &command.name)?;
    if let Some((version, newest)) = names::newest(&machine.rows, &command.name)?
        && newest.has_bytes_of(&row)
    {
        let id = newest.artifact_id;
        return Ok(CommandReply { id: id.to_string(), number: version, ..machine.existing(id) });
    }
    let id = row.artifact_id;
    let version = add_version(machine, &command.name, row, true, command.keep)?;
    Ok(CommandReply { id: id.to_string(), number: version, ..machine.ok() })
}

/// Makes the artifact of `row` the next version of `name`, and returns the version. Writes `row`.
///
/// Only the newest `keep` versions stay, or all if it is 0. An older version stays as well while a
/// job needs it. `numbered` says that a caller may refer to versions by number.
pub(crate) fn add_version(
    machine: &mut Machine<'_>,
    name: &str,
    row: ArtifactRow,
    numbered: bool,
    keep: u32,
) -> Result<u64, Fault> {
    names::check_not_fixed(&machine.rows, name)?;
    let entry = read::name(&machine.rows, name)?.unwrap_or_default();
    if keep == 0 && entry.versions.len() >= NAME_VERSIONS_MAX {
        let why = format!(
            "{name} has {NAME_VERSIONS_MAX} versions, and no more are allowed; remove some, or \
             set how many to keep"
        );
        return Err(refuse(Outcome::EXHAUSTED, why));
    }
    if row.names.len() >= ARTIFACT_NAMES_MAX {
        let why = format!(
            "artifact {} has {ARTIFACT_NAMES_MAX} names, and no more are allowed; remove some",
            row.artifact_id
        );
        return Err(refuse(Outcome::EXHAUSTED, why));
    }
    push_version(machine, name, row, numbered, keep)
}

/// Makes the artifact of `row` the only version of a name that the cluster has chosen. Writes
/// `row`. No limit refuses it, because that would keep a task from ending.
pub(crate) fn replace(
    machine: &mut Machine<'_>,
    name: &str,
    row: ArtifactRow,
) -> Result<(), Fault> {
    push_version(machine, name, row, true, 1)?;
    Ok(())
}

/// Deletes a name with all its versions. An artifact stays if it has another name or a reference.
pub(crate) fn delete(machine: &mut Machine<'_>, name: &str) -> Result<(), Fault> {
    while let Some((version, mut row)) = names::newest(&machine.rows, name)? {
        names::drop_version(machine, name, version, false)?;
        row.names.retain(|it| it.name != name || it.version != version);
        // A model that a user has tagged still belongs to its job.
        if row.name.is_empty() && !row.released {
            ArtifactTable::put(machine, &row)?;
        } else {
            artifact_deletion::release(machine, row)?;
        }
    }
    names::forget(machine, name)
}

fn push_version(
    machine: &mut Machine<'_>,
    name: &str,
    mut row: ArtifactRow,
    numbered: bool,
    keep: u32,
) -> Result<u64, Fault> {
    let mut entry = read::name(&machine.rows, name)?.unwrap_or_default();
    entry.name = name.to_owned();
    entry.numbered |= numbered;
    entry.newest += 1;
    let version = entry.newest;
    entry.versions.push(NameVersion {
        version,
        artifact_id: row.artifact_id,
        created_ms: machine.now_ms(),
        ..NameVersion::default()
    });
    row.names.push(ArtifactName { name: name.to_owned(), version, ..ArtifactName::default() });
    ArtifactTable::put(machine, &row)?;
    names::put(machine, &entry);
    // This also removes the versions that were added before `keep` was set.
    let kept = if keep == 0 { NAME_VERSIONS_MAX } else { (keep as usize).min(NAME_VERSIONS_MAX) };
    let excess = entry.versions.len().saturating_sub(kept);
    for old in entry.versions.iter().take(excess) {
        if artifact_deletion::needed_by(&machine.rows, name, old.version)?.is_none() {
            artifact_deletion::remove_version(machine, name, old.version)?;
        }
    }
    Ok(version)
}
