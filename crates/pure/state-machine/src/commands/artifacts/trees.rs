//! CommitTree: a root page becomes an artifact of its own. A lease fences it, so an old attempt
//! can't replace the outputs of a newer one.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::TREE_BYTES_MAX;
use raftgrid_proto::outputs::{FOLDER_KIND, OUTPUT_KIND};
use raftgrid_proto::shard_states::SHARD_STATE_KIND;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState, CommandReply, CommitTree};

use super::holds::{self, Writer};
use super::{artifact_deletion, name_versions, names};
use crate::commands::access::groups;
use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found};
use crate::tables::ArtifactTable;
use crate::text_limits::check_digest;

/// The reply has the tree's id, and the version of its name.
pub(crate) fn commit(machine: &mut Machine<'_>, command: &CommitTree) -> Handled {
    let writer = Writer::of(machine, command.get_holder())?;
    check(machine, command, &writer)?;
    let reply = match find_committed(machine, command, &writer)? {
        Some((number, id)) => {
            let spare = read::artifact(&machine.rows, command.root)?;
            if let Some(root) = spare.filter(|row| is_root_of(row, &writer.principal)) {
                artifact_deletion::end_hold(machine, root)?;
            }
            CommandReply { id: id.to_string(), number, ..machine.existing(id) }
        }
        None => {
            let number = add(machine, command, &writer)?;
            CommandReply { id: command.root.to_string(), number, ..machine.ok() }
        }
    };
    holds::end_all(machine, &writer.holder)?;
    Ok(reply)
}

fn check(machine: &Machine<'_>, command: &CommitTree, writer: &Writer) -> Result<(), Fault> {
    let is_allowed = match command.kind.as_str() {
        FOLDER_KIND | "file" => true,
        OUTPUT_KIND => writer.task.is_some() && !command.name.is_empty(),
        SHARD_STATE_KIND => {
            writer.task.as_ref().is_some_and(|task| task.job_sequence != 0)
                && command.name.is_empty()
        }
        _ => false,
    };
    if !is_allowed {
        return Err(invalid("kind", "must be folder or file, or an attempt's output or state"));
    }
    check_size(command.tree_bytes)?;
    check_digest("tree_digest", &command.tree_digest)?;
    if !command.content_blake3.is_empty() {
        check_digest("content_blake3", &command.content_blake3)?;
    }
    if !command.name.is_empty() {
        names::check(&command.name)?;
    }
    groups::check_name(machine, group_of(&writer.principal), &command.name)
}

/// A writer can claim any size. The limit keeps sums of sizes from overflowing.
pub(super) fn check_size(tree_bytes: u64) -> Result<(), Fault> {
    if tree_bytes > TREE_BYTES_MAX {
        return Err(invalid("tree_bytes", format!("must be at most {TREE_BYTES_MAX}")));
    }
    Ok(())
}

/// Returns the version and the id of a tree that makes the commit unnecessary: that of an earlier
/// try, or the newest version if it has the same content.
fn find_committed(
    machine: &Machine<'_>,
    command: &CommitTree,
    writer: &Writer,
) -> Result<Option<(u64, u64)>, Fault> {
    let is_same = |row: &ArtifactRow| {
        row.tree_digest == command.tree_digest && row.state == ArtifactState::ARTIFACT_COMMITTED
    };
    let own = read::artifact(&machine.rows, command.root)?;
    if let Some(row) = own.filter(|row| is_same(row) && row.principal == writer.principal) {
        let name = row.names.iter().find(|it| it.name == command.name);
        return Ok(Some((name.map_or(0, |it| it.version), row.artifact_id)));
    }
    let newest = names::newest(&machine.rows, &command.name)?.filter(|(_, row)| is_same(row));
    Ok(newest.map(|(version, row)| (version, row.artifact_id)))
}

/// Returns the version, or 0 without a name.
fn add(machine: &mut Machine<'_>, command: &CommitTree, writer: &Writer) -> Result<u64, Fault> {
    let mut row = ArtifactRow {
        kind: command.kind.clone(),
        name: command.name.clone(),
        tree_bytes: command.tree_bytes,
        tree_digest: command.tree_digest.clone(),
        content_blake3: command.content_blake3.clone(),
        ..of_root(machine, command.root, &writer.principal)?
    };
    if !command.name.is_empty() {
        return name_versions::add_version(machine, &command.name, row, true, command.keep);
    }
    if let Some(task) = writer.task.as_ref().filter(|_| command.kind == SHARD_STATE_KIND) {
        row.job_id.clone_from(&task.get_task().job_id);
        row.job_sequence = task.job_sequence;
        // It expires later, unless a contribution names it.
        row.expires_ms = machine.now_ms();
    }
    ArtifactTable::put(machine, &row)?;
    Ok(0)
}

fn is_root_of(row: &ArtifactRow, principal: &str) -> bool {
    let is_stored = row.state == ArtifactState::ARTIFACT_COMMITTED;
    is_stored && row.get_chunk().is_root && row.principal == principal
}

/// Returns the row of a tree with this root page. The caller gives it a kind, and writes it.
pub(super) fn of_root(
    machine: &Machine<'_>,
    root: u64,
    principal: &str,
) -> Result<ArtifactRow, Fault> {
    let row = read::artifact(&machine.rows, root)?.filter(|row| is_root_of(row, principal));
    let mut row = row.ok_or_else(|| not_found("root page", &root.to_string()))?;
    row.clear_chunk();
    Ok(ArtifactRow { is_tree: true, released: false, expires_ms: 0, ..row })
}
