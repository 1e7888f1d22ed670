//! Tells the two kinds of format 1 apart, by what only commit 210795f6 has written. Data without
//! any such sign mean the same in both.

use protobuf::Message;
use raftgrid_proto::v1::{Command, CommandBatch, Node, NodeRow};

use super::wire::{self, Fields};
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// Returns whether commit 210795f6 has written these rows.
pub fn is_old_state(rows: &dyn Rows) -> Result<bool, RowsError> {
    if read::meta(rows)?.cluster_version > 1 {
        return Ok(false);
    }
    let mut is_old = Ok(false);
    // One row is enough, because each later job has a status.
    rows.scan(Table::Job, &[], &[], &mut |_, row| {
        let job = Fields::parse(row).and_then(|row| row.message(wire::JOB_ROW_JOB));
        is_old = job.map(|job| !job.has(wire::JOB_STATUS));
        false
    })?;
    let mut is_old = is_old?;
    read::each(rows, Table::Node, &[], &[], |row: NodeRow| {
        is_old |= is_old_worker(row.get_node());
        !is_old
    })?;
    Ok(is_old)
}

/// Returns whether commit 210795f6 has written this payload of an entry.
pub fn is_old_payload(payload: &[u8]) -> bool {
    CommandBatch::parse_from_bytes(payload).is_ok_and(|batch| batch.commands.iter().any(is_old))
}

fn is_old(command: &Command) -> bool {
    let model = command.get_commit_model();
    let upload = command.get_begin_artifact();
    is_old_worker(command.get_register_node().get_node())
        || (model.version > 0 && !model.model_digest.is_empty())
        || (upload.derived && !upload.digest.is_empty())
}

/// Its `workerd` offered the type `eval`. An agent may offer that too, but not beside the others.
fn is_old_worker(node: &Node) -> bool {
    node.get_task_types() == ["command", "python", "matmul", "eval", "train", "torchrun"]
}
