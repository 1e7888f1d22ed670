//! Converts tasks to what the checkers compare.

use raftgrid_proto::v1::{TaskRow, TaskStatus};

use crate::linearizability::{Tag, TaskSnapshot, TaskState};

/// Returns the payload of a task with this tag.
pub fn data(tag: Tag) -> Vec<u8> {
    format!("{{\"tag\":{tag}}}").into_bytes()
}

/// Returns the tag in a task's payload.
pub fn tag(data: &[u8]) -> Option<Tag> {
    std::str::from_utf8(data).ok()?.strip_prefix("{\"tag\":")?.strip_suffix('}')?.parse().ok()
}

pub fn snapshot(row: &TaskRow) -> TaskSnapshot {
    let task = row.get_task();
    let state = match task.status {
        TaskStatus::PENDING => TaskState::Pending,
        TaskStatus::ASSIGNED => TaskState::Assigned,
        TaskStatus::RUNNING => TaskState::Running,
        TaskStatus::COMPLETED => TaskState::Completed,
        TaskStatus::FAILED => TaskState::Failed,
    };
    TaskSnapshot {
        revision: task.revision,
        state,
        epoch: task.lease_epoch,
        attempt: task.attempt,
        result: task.result_data.clone(),
    }
}
