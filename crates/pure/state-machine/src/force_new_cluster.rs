//! Prepares a state for a new cluster, after a restore or a lost majority.
//!
//! This runs offline. All replicas of the new cluster start from the changed state. The log of the
//! new cluster starts far above the old one. So lease epochs and ids, which are log positions,
//! can't repeat those that the old cluster used after this state.

use protobuf::RepeatedField;
use raftgrid_proto::erasure_code::CODE_PLAIN_COPIES;
use raftgrid_proto::v1::{
    ArtifactRow, ArtifactState, Command, Command_oneof_kind, ExpireLease, MemberRow, MetaRow,
    PutMember, Receipt, TaskStatus,
};

use crate::apply::with_digest;
use crate::keys;
use crate::overlay::Layer;
use crate::proposal::{command, encode_batch};
use crate::read;
use crate::rows::{Change, Rows, RowsError, Table};
use crate::tables::{GroupTable, count_all};
use crate::text_limits::encode;

/// Commands in one payload of `end_leases`.
const COMMANDS_PER_PAYLOAD: usize = 10_000;

/// Returns payloads that end all open leases, one for each entry. The tasks are then retried, and
/// calls of their old attempts fail.
pub fn end_leases(rows: &dyn Rows, reason: &str) -> Result<Vec<Vec<u8>>, RowsError> {
    let mut commands: Vec<Command> = Vec::new();
    for status in [TaskStatus::ASSIGNED, TaskStatus::RUNNING] {
        for row in read::tasks_of_status(rows, status)? {
            if row.open_epoch != 0 {
                let expire = ExpireLease {
                    task_id: row.get_task().task_id.clone(),
                    epoch: row.open_epoch,
                    reason: reason.to_owned(),
                    ..ExpireLease::default()
                };
                commands.push(command(Command_oneof_kind::expire_lease(expire)));
            }
        }
    }
    Ok(commands.chunks(COMMANDS_PER_PAYLOAD).map(|some| encode_batch(0, some.to_vec())).collect())
}

/// Returns the changes that let the first leader wait before it assigns a task. The old cluster may
/// have given leases after this state, and their processes run until these end.
pub fn wait_for_later_leases(rows: &dyn Rows) -> Result<Vec<Change>, RowsError> {
    let meta = MetaRow { lacks_leases: true, ..read::meta(rows)? };
    let mut layer = Layer::new(rows);
    layer.set(Table::Meta, keys::ONLY.to_vec(), Some(encode(&meta)));
    with_digest(rows, layer)
}

/// Returns a payload that marks replicas as removed, so that their ids are never used again.
pub fn close_members(nodes: &[u64]) -> Vec<u8> {
    let close = |node: &u64| {
        let put = PutMember { node_id: *node, removed: true, ..PutMember::default() };
        command(Command_oneof_kind::put_member(put))
    };
    encode_batch(0, nodes.iter().map(close).collect())
}

/// Returns the changes that replace all members by `members`.
///
/// Committed artifacts become plain copies on the replicas that `holders` returns, which must have
/// the whole artifact. Other artifacts are deleted.
pub fn replace_members(
    rows: &dyn Rows,
    members: &[MemberRow],
    holders: &dyn Fn(&ArtifactRow) -> Vec<u64>,
) -> Result<Vec<Change>, RowsError> {
    let mut layer = Layer::new(rows);
    for old in read::members_with_removed(rows)? {
        layer.set(Table::Member, keys::number(old.node_id), None);
    }
    for member in members {
        layer.set(Table::Member, keys::number(member.node_id), Some(encode(member)));
    }
    let mut moved = Vec::new();
    read::each(rows, Table::Artifact, &[], &[], |row: ArtifactRow| {
        moved.push(row);
        true
    })?;
    for mut row in moved {
        let key = keys::number(row.artifact_id);
        match row.state {
            ArtifactState::ARTIFACT_COMMITTED if !crate::has_files(&row) => {}
            ArtifactState::ARTIFACT_COMMITTED => {
                row.placement = holders(&row);
                // The files of plain copies have generation 0.
                row.code_id = CODE_PLAIN_COPIES;
                row.generation = 0;
                row.receipts = receipts(&row);
                layer.set(Table::Artifact, key, Some(encode(&row)));
            }
            // Other rows refer to a chunk, and the leader's deletion removes them too.
            ArtifactState::ARTIFACT_BEGUN if row.has_chunk() => {
                row.placement = members.iter().map(|member| member.node_id).collect();
                row.code_id = CODE_PLAIN_COPIES;
                row.receipts.clear();
                row.expires_ms = 1;
                layer.set(Table::Artifact, key, Some(encode(&row)));
            }
            ArtifactState::ARTIFACT_BEGUN => {
                GroupTable::count(&mut layer, Some(&row), None)?;
                layer.set(Table::Artifact, key, None);
            }
            ArtifactState::ARTIFACT_DELETING => layer.set(Table::Artifact, key, None),
        }
    }
    recount(&mut layer)?;
    with_digest(rows, layer)
}

/// Counts what the artifacts take, and drops the limits of the old replicas.
fn recount(layer: &mut Layer<'_>) -> Result<(), RowsError> {
    let mut old = Vec::new();
    layer.scan(Table::Usage, &[], &[], &mut |key, _| {
        old.push(key.to_vec());
        true
    })?;
    old.into_iter().for_each(|key| layer.set(Table::Usage, key, None));
    for (key, row) in count_all(&*layer)? {
        layer.set(Table::Usage, key, Some(encode(&row)));
    }
    Ok(())
}

fn receipts(row: &ArtifactRow) -> RepeatedField<Receipt> {
    let digest = row.file_digest();
    let one = |node: &u64| Receipt { node_id: *node, digest: digest.to_vec(), ..Receipt::new() };
    row.placement.iter().map(one).collect()
}
