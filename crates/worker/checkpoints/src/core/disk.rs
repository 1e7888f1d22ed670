//! What a member can see of its checkpoint folder. `files` has the real one, and the simulator
//! another.

use std::io;

use raftgrid_trees::Entry;

use super::listing::{Entries, Signs};

/// Something that a process of this machine has done to the folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It has begun to write a file, or has moved one in from outside.
    Written(String),
    Read(String),
    /// It has deleted a path, or has moved it out.
    Removed {
        path: String,
        is_folder: bool,
    },
    Moved {
        from: String,
        to: String,
        is_folder: bool,
    },
    /// Events may be missing from now on.
    Gap,
}

pub trait Disk {
    /// Returns the files, folders and links, or nothing if the folder doesn't exist.
    fn scan(&self) -> io::Result<Entries>;

    /// Returns the signs that follow from the bytes of a file.
    fn inspect(&self, path: &str) -> Signs;

    /// Whether two files of one size have the same bytes at a few places.
    fn look_alike(&self, path: &str, other: &str) -> bool;

    /// Returns all events since the last call, in their order.
    fn events(&mut self) -> Vec<Event>;

    /// Returns false only if a scan would certainly find nothing new since the last call.
    fn may_have_changed(&mut self) -> bool;

    /// Deletes a file if it still has this entry, or a folder if it is empty. Returns whether it
    /// did.
    fn remove(&mut self, path: &str, entry: &Entry) -> bool;
}
