//! Lets the worker open only those files that the task itself may read.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::pinned::Pinned;
use crate::sandbox::{Access, View};

/// The files of an attempt.
#[derive(Clone, Copy)]
pub(crate) struct TaskFiles<'a> {
    /// The attempt's folder.
    pub(crate) folder: &'a Path,
    /// The user of the task, if that isn't the worker's.
    pub(crate) uid: Option<u32>,
    /// What the task sees, if it is confined.
    pub(crate) view: Option<&'a View>,
}

impl TaskFiles<'_> {
    /// A task must not get more from the worker than it can read itself, such as through a link.
    pub(super) fn pin(&self, path: &Path) -> io::Result<Pinned> {
        let Some(uid) = self.uid else { return self.pin_visible(path) };
        let pinned = Pinned::inside(self.folder, path)?;
        // It could be a hard link.
        if pinned.metadata()?.uid() != uid {
            return Err(io::Error::other("it belongs to another user"));
        }
        Ok(pinned)
    }

    fn pin_visible(&self, path: &Path) -> io::Result<Pinned> {
        let pinned = Pinned::new(path)?;
        let Some(view) = self.view else { return Ok(pinned) };
        let real_path = std::fs::read_link(pinned.path())?;
        // The worker's own entry in /proc has its environment and its memory.
        if view.access(&real_path) == Access::None || real_path.starts_with("/proc") {
            return Err(io::Error::other("the task can't read it"));
        }
        Ok(pinned)
    }
}
