//! Writes rows together with the indexes and counters that depend on them.

use raftgrid_proto::v1::{Task, TaskStatus};

mod artifact;
mod artifact_reference;
mod group;
mod job;
mod kv;
mod node;
mod queue;
mod results;
mod task;

pub(crate) use artifact::{ArtifactTable, count_all, fragment_bytes, put_usage};
pub(crate) use artifact_reference::{ArtifactReferences, Reference};
pub(crate) use group::GroupTable;
pub(crate) use job::JobTable;
pub(crate) use kv::{KvTable, kv_bytes};
pub(crate) use node::{NodeTable, demand};
pub(crate) use queue::QueueTable;
pub(crate) use task::TaskTable;

/// Returns whether the task has ended.
pub(crate) fn is_over(task: &Task) -> bool {
    match task.status {
        TaskStatus::COMPLETED | TaskStatus::FAILED => true,
        TaskStatus::PENDING | TaskStatus::ASSIGNED | TaskStatus::RUNNING => false,
    }
}
