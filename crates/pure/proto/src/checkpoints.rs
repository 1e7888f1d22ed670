//! The names of the artifacts of a checkpoint folder.

use crate::v1::Task;

/// The kind of an artifact that is a snapshot.
pub const SNAPSHOT_KIND: &str = "snapshot";
/// The kind of an artifact that has pieces of files, or a page of a tree.
pub const CHUNK_KIND: &str = "chunk";
/// Stands for the path of the newest checkpoint in `resume_args`.
pub const PLACEHOLDER: &str = "{checkpoint}";
/// Hexadecimal digits of its SHA-256 that the name of a chunk has.
const HASH_DIGITS: usize = 32;

/// Returns the id under which a task keeps its snapshots: the job's for a member of a gang. A retry
/// continues with the snapshots of the task that has failed.
pub fn owner(task: &Task, is_in_gang: bool) -> &str {
    if is_in_gang {
        return &task.job_id;
    }
    let is_retry = !task.parent_task_id.is_empty() || task.array_count > 0;
    let mut id = task.task_id.as_str();
    while let Some((first, number)) = id.rsplit_once("/retry-")
        && is_retry
        && number.parse::<u32>().is_ok()
    {
        id = first;
    }
    id
}

/// Returns the artifact name of the snapshots. Each snapshot is one version of it.
pub fn snapshots_name(owner: &str) -> String {
    format!("{owner}/checkpoints")
}

/// Returns the artifact name of the snapshots that `keep_every` keeps.
pub fn kept_name(owner: &str) -> String {
    format!("{owner}/kept-checkpoints")
}

/// Returns the name of a chunk from before format 5.
/// With an empty hash, it is the beginning of all these names.
pub fn chunk_name(owner: &str, sha256: &str) -> String {
    format!("{owner}/chunks/{}", sha256.get(..HASH_DIGITS).unwrap_or(sha256))
}
