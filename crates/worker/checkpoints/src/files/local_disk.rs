//! A checkpoint folder on this machine.

use std::fs;
use std::io;
use std::path::PathBuf;

use super::journal::Journal;
use super::scan::{describe, locate, scan};
use super::{content, journal};
use crate::core::disk::{Disk, Event};
use crate::core::listing::{Entries, Entry, Kind, Signs};

pub struct LocalDisk {
    root: PathBuf,
    /// `None` if it doesn't follow the events.
    journal: Option<Journal>,
}

impl LocalDisk {
    /// Returns one without events.
    pub fn idle(root: PathBuf) -> Self {
        Self { root, journal: None }
    }

    /// Follows the events on a thread, which keeps the rights of the caller.
    pub fn watched(root: PathBuf) -> io::Result<Self> {
        Ok(Self { journal: Some(journal::start(&root)?), root })
    }
}

impl Disk for LocalDisk {
    fn scan(&self) -> io::Result<Entries> {
        scan(&self.root)
    }

    fn inspect(&self, path: &str) -> Signs {
        content::inspect(&locate(&self.root, path))
    }

    fn look_alike(&self, path: &str, other: &str) -> bool {
        let [own, other] = [path, other].map(|it| content::samples(&locate(&self.root, it)).ok());
        own.is_some() && own == other
    }

    fn events(&mut self) -> Vec<Event> {
        self.journal.as_ref().map_or_else(|| vec![Event::Gap], Journal::take)
    }

    fn remove(&mut self, path: &str, entry: &Entry) -> bool {
        let location = locate(&self.root, path);
        if entry.kind == Kind::Folder {
            return fs::remove_dir(location).is_ok();
        }
        let found = describe(&self.root, &location).ok().flatten();
        found.is_some_and(|(_, found)| found == *entry) && fs::remove_file(location).is_ok()
    }
}
