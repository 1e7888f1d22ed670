//! The events that the journal has read from inotify, and hasn't handled yet.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::inotify::{self, ReadFlags};

use crate::limits::EVENTS_MAX;

const BIRTHS: ReadFlags = ReadFlags::CREATE.union(ReadFlags::MOVED_TO);

/// An event of the kernel.
pub(super) struct Raw {
    pub(super) watch: i32,
    pub(super) flags: ReadFlags,
    /// Equal for the two halves of a rename.
    pub(super) cookie: u32,
    pub(super) name: PathBuf,
}

#[derive(Default)]
pub(super) struct Waiting {
    events: VecDeque<Raw>,
    /// How many of them create each name, by its watch. Each new folder asks, so a search of all
    /// events would be quadratic.
    births: BTreeMap<(i32, PathBuf), u32>,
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
            if raw.flags.intersects(BIRTHS) {
                *self.births.entry((raw.watch, raw.name.clone())).or_default() += 1;
            }
            self.events.push_back(raw);
        }
    }

    pub(super) fn pop(&mut self) -> Option<Raw> {
        let raw = self.events.pop_front()?;
        if raw.flags.intersects(BIRTHS) {
            self.births.entry((raw.watch, raw.name.clone())).and_modify(|count| *count -= 1);
        }
        Some(raw)
    }

    /// Whether one of the events creates this file in the folder with this watch.
    pub(super) fn announces(&self, watch: i32, file: &Path) -> bool {
        let name = file.file_name().unwrap_or_default();
        self.births.get(&(watch, name.into())).is_some_and(|count| *count > 0)
    }
}
