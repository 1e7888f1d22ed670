//! Passes the progress of an attempt between the threads that see it, judge it and report it.

use parking_lot::Mutex;
use raftgrid_proto::v1::Activity;

/// What an attempt has done with its checkpoint folder.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FolderProgress {
    /// Rises with each change.
    pub(crate) changes: u64,
    pub(crate) has_saved: bool,
    pub(crate) has_resumed: bool,
}

/// The steps of the optimizers in one rank.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Steps {
    pub(crate) count: u64,
    /// Of the newest one, since the boot.
    pub(crate) at_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    pub(crate) folder: Mutex<FolderProgress>,
    /// `None` unless it is a member of a gang, and its program has started.
    pub(crate) activity: Mutex<Option<Activity>>,
}
