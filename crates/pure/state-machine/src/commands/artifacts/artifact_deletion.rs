//! DeleteArtifact and RemoveArtifact: how artifacts are deleted.
//!
//! An artifact is deleted in two phases. First its row becomes DELETING, which frees its names and
//! stops reads. When the replicas have deleted their files, the leader confirms it, and the row is
//! deleted as well.
//!
//! DeleteArtifact names an artifact by its id. RemoveArtifact removes versions of a name, as people
//! call them. The names in an artifact's row are its reference count: an artifact that was begun
//! with a name is deleted with its last name.

use std::collections::VecDeque;

use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::v1::{
    ArtifactName, ArtifactRow, ArtifactState, CommandReply, DeleteArtifact, Lineage, RemoveArtifact,
};

use super::{derived_artifacts, names};
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::{NAMED_BYTES_MAX, PAGES_DELETED_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::{ambiguous, in_use, not_found, precondition};
use crate::rows::{Rows, RowsError};
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::text_limits::{check_bytes, parse_number};
use crate::views;

/// The kind of artifacts that are logs of tasks.
pub const LOG_KIND: &str = "log";
/// The kind of artifacts that contain the folder of a job. An uploaded bundle expires if no spec
/// names it.
pub const BUNDLE_KIND: &str = "bundle";
/// The kind of artifacts that are states of shards.
pub use raftgrid_proto::shard_states::SHARD_STATE_KIND;
/// The kind of artifacts that are parts of the update of a round.
pub const UPDATE_KIND: &str = "update";
/// The kinds of artifacts that tasks store under their own ids.
pub(crate) const CHECKPOINT_KIND: &str = "checkpoint";
pub(crate) use raftgrid_proto::outputs::OUTPUT_KIND;

/// The first phase, or the second one if the command says `confirmed`.
pub(crate) fn delete(machine: &mut Machine<'_>, command: &DeleteArtifact) -> Handled {
    let row = lookup::artifact(machine, command.artifact_id)?;
    let number = row.artifact_id;
    match (row.state, command.confirmed) {
        (ArtifactState::ARTIFACT_DELETING, true) => {
            ArtifactTable::delete(machine, number)?;
            Ok(machine.ok())
        }
        (ArtifactState::ARTIFACT_DELETING, false) => Ok(machine.existing(machine.position.get())),
        (ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED, true) => {
            Err(precondition(format!(
                "artifact {number} is not being deleted, and its bytes may be in use"
            )))
        }
        (ArtifactState::ARTIFACT_COMMITTED, false) if row.has_chunk() => {
            check_hold_is_over(machine, &row)?;
            end_hold(machine, row)?;
            Ok(machine.ok())
        }
        (ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED, false) => {
            check_unused(machine, &row)?;
            check_not_needed(find_reference(&machine.rows, number)?, &number.to_string())?;
            check_no_lineage_needs(machine, number)?;
            start_deleting(machine, row)?;
            Ok(machine.ok())
        }
    }
}

fn check_hold_is_over(machine: &Machine<'_>, row: &ArtifactRow) -> Result<(), Fault> {
    let chunk = row.get_chunk();
    let task = read::task(&machine.rows, chunk.task_sequence)?;
    let has_lease =
        chunk.lease_epoch != 0 && task.is_some_and(|it| it.open_epoch == chunk.lease_epoch);
    if has_lease || !(1..=machine.now_ms()).contains(&row.expires_ms) {
        return Err(precondition(format!("chunk {} is still needed", row.artifact_id)));
    }
    Ok(())
}

/// Ends the hold of a chunk's writer. The chunk is deleted unless a page keeps it.
pub(crate) fn end_hold(machine: &mut Machine<'_>, mut row: ArtifactRow) -> Result<(), Fault> {
    let chunk = row.mut_chunk();
    chunk.holder.clear();
    chunk.task_sequence = 0;
    chunk.lease_epoch = 0;
    row.expires_ms = 0;
    release(machine, row)
}

/// Lets go of the chunks of a tree or a page. The pages of a large tree are left to the leader, so
/// that no command takes long.
fn free_chunks(machine: &mut Machine<'_>, owner: u64, chunks: &[u64]) -> Result<(), Fault> {
    let mut deleted_pages = 0;
    // A writer chooses how deep its pages are, so a recursion could overflow the stack.
    let mut references = VecDeque::from_iter(chunks.iter().map(|id| (owner, *id)));
    while let Some((owner, id)) = references.pop_front() {
        let page = read::artifact(&machine.rows, id)?;
        let Some(mut page) = page.filter(|row| row.has_chunk() && !row.chunks.is_empty()) else {
            end_reference(machine, &id.to_string(), Reference::Snapshot(owner))?;
            continue;
        };
        ArtifactReferences::remove(machine, id, Reference::Snapshot(owner))?;
        let is_kept = !page.names.is_empty() || ArtifactReferences::exist(&machine.rows, id)?;
        if page.expires_ms != 0 || is_kept {
            continue;
        }
        if deleted_pages < PAGES_DELETED_MAX {
            deleted_pages += 1;
            references.extend(page.take_chunks().into_iter().map(|chunk| (id, chunk)));
            start_deleting(machine, page)?;
        } else {
            page.expires_ms = machine.now_ms();
            ArtifactTable::put(machine, &page)?;
        }
    }
    Ok(())
}

/// Refuses to delete the value of a key, and what belongs to the ledger of a job that hasn't ended.
/// Such artifacts are deleted with the key, and by the job's retention.
pub(crate) fn check_unused(machine: &Machine<'_>, row: &ArtifactRow) -> Result<(), Fault> {
    if row.is_archive {
        return Err(precondition(format!(
            "artifact {} has the ledger of a job; it is deleted with that job and its branches",
            row.artifact_id
        )));
    }
    if !row.key.is_empty() {
        return Err(precondition(format!(
            "artifact {} is the value of key {}, or was; it is deleted with the key's history",
            row.artifact_id,
            String::from_utf8_lossy(&row.key)
        )));
    }
    let Some(job_row) = read::job_by_id(&machine.rows, &row.job_id)? else { return Ok(()) };
    let job = job_row.get_job();
    let in_ledger = match row.kind.as_str() {
        "gradient" | "model" | "state" | UPDATE_KIND => true,
        // It expires as long as no contribution names it.
        SHARD_STATE_KIND => row.expires_ms == 0,
        _ => false,
    };
    if in_ledger && row.state == ArtifactState::ARTIFACT_COMMITTED && !job.phase.is_over() {
        let why = format!(
            "artifact {} belongs to the ledger of job {}; cancel the job or wait for its end",
            row.artifact_id, job.job_id
        );
        return Err(precondition(why));
    }
    Ok(())
}

fn check_no_lineage_needs(machine: &Machine<'_>, artifact_id: u64) -> Result<(), Fault> {
    let Some(derived) = ArtifactReferences::find_lineage(&machine.rows, artifact_id)? else {
        return Ok(());
    };
    Err(precondition(format!(
        "artifact {derived} is computed from artifact {artifact_id}; delete it or its job first"
    )))
}

/// The first phase of a deletion. It records its time in `expires_ms`. An input of a lineage
/// only loses its names for now.
pub(crate) fn start_deleting(machine: &mut Machine<'_>, mut row: ArtifactRow) -> Result<(), Fault> {
    names::drop_all(machine, &mut row)?;
    if ArtifactReferences::find_lineage(&machine.rows, row.artifact_id)?.is_some() {
        return release(machine, row);
    }
    free_chunks(machine, row.artifact_id, &row.take_chunks())?;
    row.state = ArtifactState::ARTIFACT_DELETING;
    row.expires_ms = machine.now_ms();
    ArtifactTable::put(machine, &row)?;
    free_inputs(machine, row.artifact_id, row.get_lineage())
}

/// Deletes an artifact that its job, key or task doesn't need any more. If people gave it a name,
/// or a spec or a lineage names it, it stays until the last of them is gone.
pub(crate) fn release(machine: &mut Machine<'_>, mut row: ArtifactRow) -> Result<(), Fault> {
    if !row.names.is_empty() || ArtifactReferences::exist(&machine.rows, row.artifact_id)? {
        row.released = true;
        return Ok(ArtifactTable::put(machine, &row)?);
    }
    start_deleting(machine, row)
}

/// Deletes the log of a task. `artifact` is its id, or "". Only artifacts of the right kind are
/// deleted, because the id comes from a worker.
pub(crate) fn release_log(machine: &mut Machine<'_>, artifact: &str) -> Result<(), Fault> {
    let Some(artifact_id) = parse_number(artifact) else { return Ok(()) };
    let row = read::artifact(&machine.rows, artifact_id)?;
    match row.filter(|row| row.kind == LOG_KIND && row.state == ArtifactState::ARTIFACT_COMMITTED) {
        Some(row) => release(machine, row),
        None => Ok(()),
    }
}

/// Removes one or all versions of a name, or an artifact with all its names. The reply has the id
/// of the last artifact, and the number of removed versions.
pub(crate) fn remove(machine: &mut Machine<'_>, command: &RemoveArtifact) -> Handled {
    let text = &command.artifact;
    check_bytes("artifact", text.len(), NAMED_BYTES_MAX)?;
    let (last, count) = match find_target(machine, text)? {
        Target::Id(id) => {
            let row = lookup::artifact(machine, id)?;
            let names = row.names.to_vec();
            if row.state == ArtifactState::ARTIFACT_DELETING {
                return Err(not_found("artifact", text));
            }
            if names.len() > 1 && !command.all {
                let list: Vec<String> =
                    names.iter().map(|it| format!("{}@{}", it.name, it.version)).collect();
                return Err(ambiguous(format!(
                    "artifact {id} has the names {}; set `all` to remove them together",
                    list.join(", ")
                )));
            }
            check_not_needed(find_reference(&machine.rows, id)?, text)?;
            check_unused(machine, &row)?;
            check_no_lineage_needs(machine, id)?;
            start_deleting(machine, row)?;
            (id, names.len().max(1))
        }
        Target::Versions(name, versions) => {
            if versions.len() > 1 && !command.all {
                let why = format!(
                    "{name} has {} versions; name one ({name}@{}), or set `all` to remove them \
                     together",
                    versions.len(),
                    versions[0]
                );
                return Err(ambiguous(why));
            }
            let mut last = 0;
            for version in &versions {
                check_not_needed(
                    needed_by(&machine.rows, &name, *version)?,
                    &format!("{name}@{version}"),
                )?;
                last = remove_version(machine, &name, *version)?;
            }
            (last, versions.len())
        }
    };
    Ok(CommandReply { id: last.to_string(), number: count as u64, ..machine.ok() })
}

/// What RemoveArtifact removes.
enum Target {
    /// These versions of a name, the oldest first.
    Versions(String, Vec<u64>),
    /// The artifact with this id.
    Id(u64),
}

/// Understands an artifact's id, a job's model, `name`, `name@version` and `name@latest`.
fn find_target(machine: &Machine<'_>, text: &str) -> Result<Target, Fault> {
    let missing = || not_found("artifact", text);
    if let Some(id) = parse_number(text) {
        return Ok(Target::Id(id));
    }
    if let Some(model) = views::find_model(&machine.rows, text)? {
        return Ok(Target::Id(model));
    }
    let (name, version) =
        text.rsplit_once('@').map_or((text, None), |(name, version)| (name, Some(version)));
    let entry = read::name(&machine.rows, name)?
        .filter(|entry| !entry.versions.is_empty())
        .ok_or_else(missing)?;
    let all: Vec<u64> = entry.versions.iter().map(|it| it.version).collect();
    let versions = match version {
        None => all,
        Some("latest") => all.last().copied().into_iter().collect(),
        Some(number) => {
            let number = parse_number(number).ok_or_else(missing)?;
            all.into_iter().filter(|it| *it == number).collect()
        }
    };
    if versions.is_empty() {
        return Err(missing());
    }
    Ok(Target::Versions(name.to_owned(), versions))
}

/// Removes one version of a name, and deletes the artifact if that was its last name. Returns the
/// artifact's id.
pub(crate) fn remove_version(
    machine: &mut Machine<'_>,
    name: &str,
    version: u64,
) -> Result<u64, Fault> {
    let Some((_, mut row)) = names::version_of(&machine.rows, name, version)? else {
        return Err(not_found("artifact", &format!("{name}@{version}")));
    };
    let left: Vec<ArtifactName> = row
        .names
        .to_vec()
        .into_iter()
        .filter(|it| (&*it.name, it.version) != (name, version))
        .collect();
    names::drop_version(machine, name, version, true)?;
    row.names = left.into();
    let artifact_id = row.artifact_id;
    if row.names.is_empty() && ends_with_last_name(&machine.rows, &row)? {
        start_deleting(machine, row)?;
    } else {
        ArtifactTable::put(machine, &row)?;
    }
    Ok(artifact_id)
}

/// Whether the artifact is deleted with its last name: it was begun with a name, or its job or task
/// has released it, and no kept round has it.
fn ends_with_last_name(rows: &dyn Rows, row: &ArtifactRow) -> Result<bool, RowsError> {
    let is_free = (row.released || !row.name.is_empty()) && row.key.is_empty();
    Ok(is_free && !ArtifactReferences::is_in_kept_round(rows, row.artifact_id)?)
}

/// Returns who needs this version's bytes, if the removal would delete them.
pub(crate) fn needed_by(
    rows: &dyn Rows,
    name: &str,
    version: u64,
) -> Result<Option<String>, RowsError> {
    let Some((_, row)) = names::version_of(rows, name, version)? else { return Ok(None) };
    if !ends_with_last_name(rows, &row)? || row.names.len() > 1 {
        return Ok(None);
    }
    find_reference(rows, row.artifact_id)
}

/// Returns who still needs this artifact: a schedule, or a job or task that hasn't ended.
fn find_reference(rows: &dyn Rows, artifact_id: u64) -> Result<Option<String>, RowsError> {
    if let Some(reference) = ArtifactReferences::find_live(rows, artifact_id)? {
        return Ok(Some(reference));
    }
    let Some(artifact) = read::artifact(rows, artifact_id)? else { return Ok(None) };
    if let Some(writer) = find_snapshot_writer(rows, &artifact)? {
        return Ok(Some(writer));
    }
    let id = artifact_id.to_string();
    let Some(owner) = read::job(rows, artifact.job_sequence)? else { return Ok(None) };
    let job = owner.get_job();
    if !job.phase.is_over() && (job.model_artifact == id || job.optimizer_state_artifact == id) {
        return Ok(Some(format!("job {}", job.job_id)));
    }
    if job.model_artifact != id {
        return Ok(None);
    }
    // `JOB/model@latest` may have meant an older model when its reference was submitted.
    ArtifactReferences::find_live(rows, ArtifactReferences::models_of(owner.sequence))
}

/// Returns the running task that builds its next snapshot from the chunks of this one.
fn find_snapshot_writer(rows: &dyn Rows, row: &ArtifactRow) -> Result<Option<String>, RowsError> {
    let is_snapshot = row.is_tree && row.kind == SNAPSHOT_KIND;
    let Some((owner, _)) = row.name.rsplit_once('/').filter(|_| is_snapshot) else {
        return Ok(None);
    };
    let Some(folder) = read::checkpoints(rows, owner)? else { return Ok(None) };
    let newest = names::newest(rows, &row.name)?;
    let is_newest = newest.is_some_and(|(_, it)| it.artifact_id == row.artifact_id);
    let task = read::task(rows, folder.task_sequence)?.filter(|it| is_newest && it.open_epoch != 0);
    Ok(task.map(|it| format!("task {}", it.get_task().task_id)))
}

fn check_not_needed(reference: Option<String>, text: &str) -> Result<(), Fault> {
    match reference {
        Some(reference) => {
            Err(in_use(reference.clone(), format!("{reference} needs artifact {text}")))
        }
        None => Ok(()),
    }
}

/// Deletes the inputs that only this lineage has kept.
pub(crate) fn free_inputs(
    machine: &mut Machine<'_>,
    artifact_id: u64,
    lineage: &Lineage,
) -> Result<(), Fault> {
    derived_artifacts::lineage_inputs(lineage).try_for_each(|input| {
        end_reference(machine, &input.to_string(), Reference::Lineage(artifact_id))
    })
}

/// Deletes the artifact if this was its last reference and nothing else keeps it.
pub(crate) fn end_reference(
    machine: &mut Machine<'_>,
    artifact: &str,
    reference: Reference<'_>,
) -> Result<(), Fault> {
    let Some(artifact_id) = parse_number(artifact) else { return Ok(()) };
    if !ArtifactReferences::remove(machine, artifact_id, reference)?
        || ArtifactReferences::exist(&machine.rows, artifact_id)?
    {
        return Ok(());
    }
    match read::artifact(&machine.rows, artifact_id)? {
        // Its writer holds it.
        Some(row) if row.has_chunk() && row.expires_ms != 0 => Ok(()),
        Some(row)
            if row.state == ArtifactState::ARTIFACT_COMMITTED
                && (row.released || row.kind == BUNDLE_KIND) =>
        {
            release(machine, row)
        }
        Some(_) | None => Ok(()),
    }
}
