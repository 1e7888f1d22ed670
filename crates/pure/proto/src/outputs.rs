//! The names of the artifacts with a task's outputs.

/// Ends the name of an output that is a folder.
pub const FOLDER_SUFFIX: &str = ".tar";
/// The kind of an uploaded artifact that is a folder as a tar file.
pub const FOLDER_KIND: &str = "folder";
/// Begins the reason of a training or gang that has ended without a required output.
pub const MISSING: &str = "no task has stored the output";

/// Returns the last part of an output's path. It is empty if the path names no file, such as `.`.
pub fn name_of(path: &str) -> &str {
    std::path::Path::new(path).file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the name of the artifact for an output that is a file.
pub fn artifact_of(task_id: &str, path: &str) -> String {
    format!("{task_id}/outputs/{}", name_of(path))
}
