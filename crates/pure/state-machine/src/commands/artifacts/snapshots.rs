//! The artifacts of a checkpoint folder (decision 0080).
//!
//! A snapshot is a tree. The snapshots of a folder are the versions of one name. Before format 5, a
//! snapshot was a manifest, and its chunks had names. The log and the rows may still have those.

use raftgrid_proto::checkpoints::{
    CHUNK_KIND, SNAPSHOT_KIND, chunk_name, kept_name, snapshots_name,
};
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::SNAPSHOT_CHUNKS_MAX;
use raftgrid_proto::v1::{ArtifactRow, NameVersion, SnapshotCommit};

use super::{holds, name_versions, names, trees};
use crate::commands::access::groups;
use crate::commands::lookup;
use crate::error::Fault;
use crate::keys;
use crate::limits::{CHUNKS_SWEPT_MAX, NAME_VERSIONS_MAX, SNAPSHOTS_KEPT};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::{Rows as _, Table};
use crate::tables::{ArtifactReferences, Reference};
use crate::versions::{TREE_SIZES, TREES};

/// Returns the snapshots that exist, the newest first. A user may have deleted some, or added one
/// of another job.
pub(crate) fn list(machine: &Machine<'_>, owner: &str) -> Result<Vec<NameVersion>, Fault> {
    let entry = read::name(&machine.rows, &snapshots_name(owner))?.unwrap_or_default();
    let mut snapshots = Vec::new();
    for version in entry.versions.into_iter().rev() {
        if lookup::artifact(machine, version.artifact_id)?.kind == SNAPSHOT_KIND {
            snapshots.push(version);
        }
    }
    Ok(snapshots)
}

/// Makes an uploaded root the newest snapshot, and returns its version. Deletes the oldest
/// snapshot, and the chunks that none needs any more.
pub(crate) fn add(
    machine: &mut Machine<'_>,
    owner: &str,
    principal: &str,
    commit: &SnapshotCommit,
) -> Result<u64, Fault> {
    let name = snapshots_name(owner);
    groups::check_name(machine, group_of(principal), &name)?;
    let mut row = match commit.is_tree && machine.has_version(TREES) {
        true => {
            trees::check_size(commit.tree_bytes)?;
            trees::of_root(machine, commit.manifest_artifact, principal)?
        }
        false => of_manifest(machine, principal, commit)?,
    };
    row.name.clone_from(&name);
    SNAPSHOT_KIND.clone_into(&mut row.kind);
    if machine.has_version(TREE_SIZES) {
        row.tree_bytes = commit.tree_bytes;
    }
    let version = name_versions::add_version(machine, &name, row, true, SNAPSHOTS_KEPT)?;
    delete_unused_chunks(machine, owner)?;
    Ok(version)
}

/// Lets a snapshot outlast the newer ones.
pub(crate) fn keep(machine: &mut Machine<'_>, owner: &str, artifact_id: u64) -> Result<(), Fault> {
    let row = lookup::artifact(machine, artifact_id)?;
    let name = kept_name(owner);
    groups::check_name(machine, group_of(&row.principal), &name)?;
    name_versions::add_version(machine, &name, row, true, NAME_VERSIONS_MAX as u32).map(drop)
}

fn of_manifest(
    machine: &mut Machine<'_>,
    principal: &str,
    commit: &SnapshotCommit,
) -> Result<ArtifactRow, Fault> {
    let count = commit.chunk_artifacts.len();
    if count > SNAPSHOT_CHUNKS_MAX {
        let why = format!("must be at most {SNAPSHOT_CHUNKS_MAX}, is {count}");
        return Err(invalid("chunk_artifacts", why));
    }
    let mut manifest = chunk(machine, "manifest_artifact", commit.manifest_artifact, principal)?;
    let is_in_use = ArtifactReferences::exist(&machine.rows, manifest.artifact_id)?;
    if is_in_use || commit.chunk_artifacts.contains(&manifest.artifact_id) {
        return Err(invalid("manifest_artifact", "must not be a chunk of any snapshot"));
    }
    for id in &commit.chunk_artifacts {
        chunk(machine, "chunk_artifacts", *id, principal)?;
        ArtifactReferences::add(machine, *id, Reference::Snapshot(manifest.artifact_id));
    }
    names::drop_all(machine, &mut manifest)?;
    manifest.chunks.clone_from(&commit.chunk_artifacts);
    Ok(manifest)
}

fn chunk(
    machine: &Machine<'_>,
    field: &str,
    id: u64,
    principal: &str,
) -> Result<ArtifactRow, Fault> {
    let row = lookup::committed_artifact(machine, field, &id.to_string())?;
    groups::check_owner(group_of(principal), "artifact", &id.to_string(), &row.principal)?;
    if row.kind != CHUNK_KIND || row.has_chunk() {
        return Err(invalid(
            field,
            format!("artifact {id} is a {}, and must be a chunk", row.kind),
        ));
    }
    Ok(row)
}

/// Deletes what lost attempts and old snapshots have left. No snapshot may be under way.
pub(crate) fn delete_unused_chunks(machine: &mut Machine<'_>, owner: &str) -> Result<(), Fault> {
    holds::end_all(machine, &snapshots_name(owner))?;
    for (name, id) in chunk_names(machine, owner, CHUNKS_SWEPT_MAX)? {
        if !ArtifactReferences::exist(&machine.rows, id)? {
            name_versions::delete(machine, &name)?;
        }
    }
    Ok(())
}

/// Deletes all snapshots, except those that have another name or are inputs. Subtracts the rows
/// that it deletes from `left`. Returns false if another command must go on.
pub(crate) fn remove(
    machine: &mut Machine<'_>,
    owner: &str,
    left: &mut usize,
) -> Result<bool, Fault> {
    name_versions::delete(machine, &snapshots_name(owner))?;
    if machine.has_version(TREES) {
        name_versions::delete(machine, &kept_name(owner))?;
        holds::end_all(machine, &snapshots_name(owner))?;
    }
    let most = (*left).max(1);
    let chunks = chunk_names(machine, owner, most)?;
    *left = left.saturating_sub(chunks.len());
    chunks.iter().try_for_each(|(name, _)| name_versions::delete(machine, name))?;
    Ok(chunks.len() < most)
}

/// Returns the first `most` names of chunks, with their artifacts.
fn chunk_names(
    machine: &Machine<'_>,
    owner: &str,
    most: usize,
) -> Result<Vec<(String, u64)>, Fault> {
    let prefix = chunk_name(owner, "").into_bytes();
    let end = keys::after_prefix(&prefix);
    let mut found = Vec::new();
    machine.rows.scan(Table::ArtifactByName, &prefix, &end, &mut |name, id| {
        let name = String::from_utf8_lossy(name).into_owned();
        found.extend(keys::first_number(id).map(|id| (name, id)));
        found.len() < most
    })?;
    Ok(found)
}
