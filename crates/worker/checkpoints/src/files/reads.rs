//! Finds out whether a program reads the checkpoints that it was given, with inotify(7).

use std::collections::BTreeSet;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::scan::{locate, scan};
use crate::core::paths;
use crate::limits::WATCHED_FILES_MAX;

const CHANGES: ReadFlags = ReadFlags::MODIFY
    .union(ReadFlags::CLOSE_WRITE)
    .union(ReadFlags::ATTRIB)
    .union(ReadFlags::MOVE_SELF);

pub struct ReadWatch {
    /// `None` once the answer is certain.
    events: Option<OwnedFd>,
    /// Watches of files that are open. A program that maps a file causes no other event.
    opened: BTreeSet<i32>,
    /// Watches of files that were overwritten, renamed or linked. To read those doesn't count,
    /// because the worker itself reads them then.
    overwritten: BTreeSet<i32>,
}

impl ReadWatch {
    /// Watches the newest files below `root`, except logs and the like.
    pub fn start(root: &Path) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
        let mut files = Vec::from_iter(scan(root)?);
        files.retain(|(path, entry)| entry.file_bytes().is_some() && !paths::is_side_file(path));
        files.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.modified_ns));
        let uses = WatchFlags::OPEN | WatchFlags::ACCESS | WatchFlags::CLOSE;
        let flags = uses | WatchFlags::MODIFY | WatchFlags::ATTRIB | WatchFlags::MOVE_SELF;
        for (path, _) in files.iter().take(WATCHED_FILES_MAX) {
            inotify::add_watch(&events, locate(root, path), flags | WatchFlags::DONT_FOLLOW)?;
        }
        Ok(Self { events: Some(events), opened: BTreeSet::new(), overwritten: BTreeSet::new() })
    }

    /// Whether a process has opened a watched file for reading, before anything was written to it.
    pub fn has_read(&mut self) -> bool {
        let Some(events) = self.events.take() else { return true };
        let mut buffer = [MaybeUninit::uninit(); 4_096];
        let mut reader = inotify::Reader::new(&events, &mut buffer);
        while let Ok(event) = reader.next() {
            let flags = event.events();
            let reads = flags.intersects(ReadFlags::ACCESS | ReadFlags::CLOSE_NOWRITE);
            if flags.intersects(CHANGES) {
                self.overwritten.insert(event.wd());
            } else if flags.contains(ReadFlags::OPEN) {
                self.opened.insert(event.wd());
            } else if reads && !self.overwritten.contains(&event.wd()) {
                return true;
            }
        }
        self.events = Some(events);
        !self.opened.is_subset(&self.overwritten)
    }
}
