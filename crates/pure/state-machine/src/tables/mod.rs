//! Writes rows together with the indexes and counters that depend on them.

mod artifact;
mod artifact_reference;
mod group;
mod job;
mod kv;
mod node;
mod queue;
mod task;

pub(crate) use artifact::{ArtifactTable, count_all, fragment_bytes, put_usage};
pub(crate) use artifact_reference::{ArtifactReferences, Reference};
pub(crate) use group::GroupTable;
pub(crate) use job::JobTable;
pub(crate) use kv::{KvTable, kv_bytes};
pub(crate) use node::{NodeTable, demand};
pub(crate) use queue::QueueTable;
pub(crate) use task::{TaskTable, is_over};
