//! The chunks of trees. A user's equal chunks are stored once.
//!
//! A page is a chunk that keeps others. A chunk is deleted when no page keeps it, and no writer
//! holds it.

use raftgrid_proto::checkpoints::CHUNK_KIND;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{PAGE_REFERENCES_MAX, TREE_CHUNK_BYTES_MAX};
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, BeginArtifact, ChunkRow, ChunkUse, CommandReply,
};

use super::artifact_deletion;
use super::holds::Writer;
use crate::error::Fault;
use crate::limits::{LEASED_HOLD_MS, USER_HOLD_MS};
use crate::machine::Machine;
use crate::reply::{invalid, not_found};
use crate::rows::{Rows as _, Table};
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::{keys, read};

/// Returns the row of a new chunk for the caller to write, unless an existing one serves. The reply
/// is EXISTING if that is committed.
pub(super) fn begin(
    machine: &mut Machine<'_>,
    command: &BeginArtifact,
) -> Result<(Option<ArtifactRow>, CommandReply), Fault> {
    check(command)?;
    let wanted = command.get_chunk();
    let writer = Writer::of(machine, wanted.get_holder())?;
    let reply = |id: u64, reply| CommandReply { id: id.to_string(), number: id, ..reply };
    if let Some(mut row) = find(machine, command, &writer.principal)? {
        let id = row.artifact_id;
        writer.take(&mut row);
        if row.state == ArtifactState::ARTIFACT_COMMITTED {
            hold_stored(machine, &mut row)?;
            return Ok((None, reply(id, machine.existing(id))));
        }
        // Its replicas may have a part of it already.
        if row.code_id == command.code_id && row.placement == command.placement {
            row.expires_ms = command.expires_ms;
            ArtifactTable::put(machine, &row)?;
            return Ok((None, reply(id, machine.ok())));
        }
    }
    let id = machine.position.get();
    keep_references(machine, id, wanted, &writer.principal)?;
    let ChunkUse { is_private, is_root, .. } = *wanted;
    let mut row = ArtifactRow {
        artifact_id: id,
        kind: CHUNK_KIND.to_owned(),
        total_bytes: command.total_bytes,
        blake3: command.blake3.clone(),
        code_id: command.code_id,
        placement: command.placement.clone(),
        state: ArtifactState::ARTIFACT_BEGUN,
        expires_ms: command.expires_ms,
        principal: writer.principal.clone(),
        chunks: wanted.references.clone(),
        chunk: Some(ChunkRow { is_private, is_root, ..ChunkRow::default() }).into(),
        released: true,
        ..ArtifactRow::default()
    };
    writer.take(&mut row);
    Ok((Some(row), reply(id, machine.ok())))
}

fn check(command: &BeginArtifact) -> Result<(), Fault> {
    if command.blake3.is_empty() || !command.job_id.is_empty() || command.expires_ms == 0 {
        return Err(invalid("chunk", "needs a BLAKE3 and an expiry, and no job"));
    }
    if !(1..=TREE_CHUNK_BYTES_MAX as u64).contains(&command.total_bytes) {
        return Err(invalid("total_bytes", format!("must be 1 to {TREE_CHUNK_BYTES_MAX}")));
    }
    let references = &command.get_chunk().references;
    if references.len() > PAGE_REFERENCES_MAX || !references.is_sorted_by(|a, b| a < b) {
        return Err(invalid(
            "references",
            format!("must be at most {PAGE_REFERENCES_MAX}, rising"),
        ));
    }
    Ok(())
}

/// A file with the bytes of a page isn't that page, because it keeps no chunks.
fn find(
    machine: &Machine<'_>,
    command: &BeginArtifact,
    principal: &str,
) -> Result<Option<ArtifactRow>, Fault> {
    let wanted = command.get_chunk();
    let key = keys::chunk(&command.blake3, wanted.is_private, principal);
    let id = machine.rows.get(Table::ChunkByDigest, &key)?.and_then(|id| keys::first_number(&id));
    let Some(id) = id.filter(|_| !wanted.is_root) else { return Ok(None) };
    let is_same = |row: &ArtifactRow| {
        row.total_bytes == command.total_bytes && row.chunks == wanted.references
    };
    Ok(read::artifact(&machine.rows, id)?.filter(is_same))
}

/// A page must not make a chunk readable that its writer couldn't read.
fn keep_references(
    machine: &mut Machine<'_>,
    page: u64,
    wanted: &ChunkUse,
    principal: &str,
) -> Result<(), Fault> {
    let may_keep = |row: &ArtifactRow| {
        let is_readable = match row.get_chunk().is_private {
            true => wanted.is_private && row.principal == principal,
            false => group_of(&row.principal) == group_of(principal),
        };
        let is_chunk = row.kind == CHUNK_KIND && !row.get_chunk().is_root;
        is_readable && is_chunk && row.state == ArtifactState::ARTIFACT_COMMITTED
    };
    for id in &wanted.references {
        if !read::artifact(&machine.rows, *id)?.as_ref().is_some_and(may_keep) {
            return Err(not_found("chunk", &id.to_string()));
        }
        ArtifactReferences::add(machine, *id, Reference::Snapshot(page));
    }
    Ok(())
}

/// Begins the time for which its writer holds a committed chunk, and writes the row. A page takes
/// over the chunks that the same writer holds.
pub(super) fn hold_stored(machine: &mut Machine<'_>, row: &mut ArtifactRow) -> Result<(), Fault> {
    let holder = row.get_chunk().holder.clone();
    let hold_ms = if holder.is_empty() { USER_HOLD_MS } else { LEASED_HOLD_MS };
    row.expires_ms = machine.now_ms() + hold_ms;
    ArtifactTable::put(machine, row)?;
    for id in &row.chunks {
        let is_held = |it: &ArtifactRow| {
            it.has_chunk() && it.expires_ms != 0 && it.get_chunk().holder == holder
        };
        if let Some(chunk) = read::artifact(&machine.rows, *id)?.filter(is_held) {
            artifact_deletion::end_hold(machine, chunk)?;
        }
    }
    Ok(())
}
