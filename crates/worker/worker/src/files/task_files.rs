//! Lets the worker open only those files that the task itself may read.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::pinned::Pinned;

/// The files of an attempt.
pub(crate) struct TaskFiles<'a> {
    /// The attempt's folder.
    pub(crate) folder: &'a Path,
    /// The user of the task, if that isn't the worker's.
    pub(crate) uid: Option<u32>,
}

impl TaskFiles<'_> {
    /// A task with its own user must not get more from the worker than it can read itself.
    pub(super) fn pin(&self, path: &Path) -> io::Result<Pinned> {
        let Some(uid) = self.uid else { return Pinned::new(path) };
        let pinned = Pinned::inside(self.folder, path)?;
        // It could be a hard link.
        if pinned.metadata()?.uid() != uid {
            return Err(io::Error::other("it belongs to another user"));
        }
        Ok(pinned)
    }
}
