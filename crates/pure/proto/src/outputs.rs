//! The names of the artifacts with a task's outputs.

use crate::v1::{DagTask, TaskSpec};

/// Ends the name of an output that is a folder.
pub const FOLDER_SUFFIX: &str = ".tar";
/// The kind of the artifacts that a worker stores when a task ends.
pub const OUTPUT_KIND: &str = "output";
/// The kind of an uploaded artifact that is a folder as a tar file.
pub const FOLDER_KIND: &str = "folder";

/// Returns the last part of an output's path. It is empty if the path names no file, such as `.`.
pub fn name_of(path: &str) -> &str {
    std::path::Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the name of the artifact for an output that is a file.
pub fn artifact_of(task_id: &str, path: &str) -> String {
    format!("{task_id}/outputs/{}", name_of(path))
}

/// Returns the name of the artifact for a file that a task has written without declaring it.
pub fn artifact_of_undeclared(task_id: &str, name: &str) -> String {
    format!("{task_id}/files/{name}")
}

/// Returns the name of the artifact for the dump of a rank's flight recorder.
pub fn artifact_of_recording(task_id: &str, rank: u32) -> String {
    artifact_of_undeclared(task_id, &format!("flight-recorder-{rank}"))
}

/// Returns whether an artifact has files that a task didn't declare. They may contain anything, so
/// only the task's user reads them.
pub fn is_undeclared(kind: &str, name: &str) -> bool {
    kind == OUTPUT_KIND && name.rsplit('/').nth(1) == Some("files")
}

/// Returns the paths of a task's outputs, the required ones first.
pub fn declared(spec: &TaskSpec) -> impl Iterator<Item = &String> {
    spec.outputs.iter().chain(&spec.optional_outputs)
}

/// Returns the names that an output may have: that of a file, and that of a folder.
pub fn artifacts_of(task_id: &str, path: &str) -> [String; 2] {
    let file = artifact_of(task_id, path);
    let folder = format!("{file}{FOLDER_SUFFIX}");
    [file, folder]
}

/// Splits the name of an output into the id of its task or job, and the name of its file.
pub fn split(artifact: &str) -> Option<(&str, &str)> {
    artifact.rsplit_once("/outputs/")
}

/// Returns whether a name without its pipeline means a result of this step: `STEP/outputs/FILE`, or
/// anything below a training, such as `STEP/model`.
pub fn is_result_of(step: &DagTask, artifact: &str) -> bool {
    let rest = artifact.strip_prefix(step.get_name()).and_then(|rest| rest.strip_prefix('/'));
    rest.is_some_and(|rest| rest.starts_with("outputs/") || step.has_train())
}

/// Returns whether `STEP` or `STEP@ROUND` means this training.
pub fn is_origin_in(step: &DagTask, origin: &str) -> bool {
    step.has_train() && origin.split('@').next() == Some(step.get_name())
}

/// Returns the path for the file of a rank, if a lower rank has another file at the same path.
pub fn variant_name(path: &str, rank: u32) -> String {
    format!("{path}.rank-{rank}")
}
