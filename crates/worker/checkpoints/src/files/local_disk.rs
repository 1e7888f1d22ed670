//! A checkpoint folder on this machine.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use raftgrid_trees::{Entry, Kind, paths};

use super::journal::Journal;
use super::scan::{describe, scan};
use super::{content, journal};
use crate::core::disk::{Disk, Event};
use crate::core::listing::{Entries, Signs};

/// The magic numbers of ext4, XFS, Btrfs, ZFS, F2FS, bcachefs, tmpfs and overlayfs (statfs(2)).
const LOCAL_FILE_SYSTEMS: [u32; 8] = [
    0xEF53,
    0x5846_5342,
    0x9123_683E,
    0x2FC1_2FC1,
    0xF2F5_2010,
    0xCA45_1A4E,
    0x0102_1994,
    0x794C_7630,
];

/// Whether a path is known to be on a disk that only this machine writes. It need not exist yet.
pub(super) fn is_local(location: &Path) -> bool {
    let found = location.ancestors().find_map(|above| rustix::fs::statfs(above).ok());
    found.is_some_and(|found| LOCAL_FILE_SYSTEMS.contains(&(found.f_type as u32)))
}

pub struct LocalDisk {
    root: PathBuf,
    /// `None` if it doesn't follow the events.
    journal: Option<Journal>,
    /// No other machine can change its file system.
    is_local: bool,
}

impl LocalDisk {
    /// Returns one without events.
    pub fn idle(root: PathBuf) -> Self {
        Self { root, journal: None, is_local: false }
    }

    /// Follows the events on a thread, which keeps the rights of the caller.
    pub fn watched(root: PathBuf) -> io::Result<Self> {
        Ok(Self { journal: Some(journal::start(&root)?), is_local: is_local(&root), root })
    }
}

impl Disk for LocalDisk {
    fn scan(&self) -> io::Result<Entries> {
        scan(&self.root)
    }

    fn inspect(&self, path: &str) -> Signs {
        content::inspect(&paths::locate(&self.root, path))
    }

    fn look_alike(&self, path: &str, other: &str) -> bool {
        let [own, other] =
            [path, other].map(|it| content::samples(&paths::locate(&self.root, it)).ok());
        own.is_some() && own == other
    }

    fn events(&mut self) -> Vec<Event> {
        self.journal.as_ref().map_or_else(|| vec![Event::Gap], Journal::take)
    }

    fn may_have_changed(&mut self) -> bool {
        self.journal.as_ref().is_none_or(Journal::take_change) || !self.is_local
    }

    fn remove(&mut self, path: &str, entry: &Entry) -> bool {
        let location = paths::locate(&self.root, path);
        if entry.kind == Kind::Folder {
            return fs::remove_dir(location).is_ok();
        }
        let found = describe(&self.root, &location).ok().flatten();
        found.is_some_and(|(_, found)| found == *entry) && fs::remove_file(location).is_ok()
    }
}
