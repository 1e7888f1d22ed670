//! The events that the journal has read from inotify, and hasn't handled yet.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, ReadFlags};

use crate::limits::EVENTS_MAX;

/// The events that come before a file has content.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Access {
    Create,
    Open,
}

/// An event of the kernel.
pub(super) struct Raw {
    pub(super) watch: i32,
    pub(super) flags: ReadFlags,
    /// Equal for the two halves of a rename.
    pub(super) cookie: u32,
    pub(super) name: PathBuf,
}

impl Raw {
    fn key(&self) -> Option<(i32, PathBuf, Access)> {
        let access = match self.flags {
            flags if flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO) => Access::Create,
            flags if flags.contains(ReadFlags::OPEN) => Access::Open,
            _ => return None,
        };
        Some((self.watch, self.name.clone(), access))
    }
}

#[derive(Default)]
pub(super) struct Waiting {
    events: VecDeque<Raw>,
    /// How many of them there are for each watch and name. Each new folder asks, so a search of all
    /// events would be quadratic.
    counts: BTreeMap<(i32, PathBuf, Access), u32>,
}

impl Waiting {
    /// Adds the events that the kernel has.
    pub(super) fn read(&mut self, queue: &OwnedFd) {
        let mut buffer = [MaybeUninit::uninit(); 16 << 10];
        let mut reader = inotify::Reader::new(queue, &mut buffer);
        for _ in 0..EVENTS_MAX {
            let Ok(event) = reader.next() else { return };
            let name = event.file_name().map(|it| OsStr::from_bytes(it.to_bytes()));
            let name = PathBuf::from(name.unwrap_or_default());
            let raw =
                Raw { watch: event.wd(), flags: event.events(), cookie: event.cookie(), name };
            if let Some(key) = raw.key() {
                *self.counts.entry(key).or_default() += 1;
            }
            self.events.push_back(raw);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Raw> {
        let raw = self.events.pop_front()?;
        if let Some(key) = raw.key() {
            self.counts.entry(key).and_modify(|count| *count -= 1);
        }
        Some(raw)
    }

    /// Whether one of the events is such an access to this file, in the folder with this watch.
    pub(super) fn has(&self, access: Access, watch: i32, file: &Path) -> bool {
        let name = file.file_name().unwrap_or_default();
        self.counts.get(&(watch, name.into(), access)).is_some_and(|count| *count > 0)
    }
}
