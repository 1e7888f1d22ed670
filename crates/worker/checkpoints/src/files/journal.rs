//! Collects the events of a checkpoint folder, with inotify(7).
//!
//! inotify watches single folders, so a thread adds a watch as soon as a folder appears. The files
//! that it finds there by then count as written once.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use raftgrid_trees::paths;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};

use super::raw_events::{Access, Raw, Waiting};
use crate::core::disk::Event;
use crate::limits::EVENTS_MAX;

/// How long the thread outlives its journal at most.
const POLL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };
const NAMES: WatchFlags = WatchFlags::CREATE
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::ONLYDIR)
    .union(WatchFlags::EXCL_UNLINK);
const USES: WatchFlags = WatchFlags::OPEN
    .union(WatchFlags::ACCESS)
    .union(WatchFlags::MODIFY)
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CLOSE);
const READS: ReadFlags = ReadFlags::OPEN.union(ReadFlags::ACCESS).union(ReadFlags::CLOSE_NOWRITE);

pub(super) struct Journal(Arc<Mutex<Watcher>>);

/// `root` need not exist yet.
pub(super) fn start(root: &Path) -> io::Result<Journal> {
    let queue = Arc::new(inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?);
    let mut watcher = Watcher {
        root: root.to_owned(),
        queue: queue.clone(),
        folders: BTreeMap::new(),
        uses: BTreeMap::new(),
        departure: None,
        events: Vec::new(),
        has_changed: true,
        lacks_watch: false,
    };
    watcher.watch_all();
    let journal = Journal(Arc::new(Mutex::new(watcher)));
    let weak = Arc::downgrade(&journal.0);
    std::thread::Builder::new().name("journal".to_owned()).spawn(move || {
        loop {
            // After an error, it reads and waits again.
            let _ = poll(&mut [PollFd::new(&*queue, PollFlags::IN)], Some(&POLL));
            let Some(watcher) = weak.upgrade() else { return };
            watcher.lock().unwrap_or_else(PoisonError::into_inner).catch_up();
        }
    })?;
    Ok(journal)
}

impl Journal {
    /// Returns all events that have happened since the last call.
    pub(super) fn take(&self) -> Vec<Event> {
        let mut watcher = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        watcher.catch_up();
        watcher.end_departure();
        // A program that maps a file causes no other event.
        let opened = watcher.uses.iter().filter(|(_, it)| **it == Use::Opened);
        for location in Vec::from_iter(opened.map(|(location, _)| location.clone())) {
            watcher.note_use(location, ReadFlags::ACCESS);
        }
        std::mem::take(&mut watcher.events)
    }

    /// Returns whether the kernel has announced a change since the last call, or can't do so.
    pub(super) fn take_change(&self) -> bool {
        let mut watcher = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        watcher.catch_up();
        std::mem::take(&mut watcher.has_changed) || watcher.lacks_watch
    }
}

/// What a process does with a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Opened,
    Reading,
    Writing,
    /// It was written before its folder had a watch. Its writer may not have closed it yet.
    Found,
    /// The same, but the watch came so early that the writer's `open` still causes an event.
    FoundBeforeOpen,
}

/// A file in a folder that had no watch yet.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Found {
    ctime: (i64, i64),
    file: PathBuf,
    watch: i32,
}

struct Watcher {
    root: PathBuf,
    queue: Arc<OwnedFd>,
    /// By their watches.
    folders: BTreeMap<i32, PathBuf>,
    uses: BTreeMap<PathBuf, Use>,
    /// The first half of a rename: its cookie, its path, and whether that is a folder.
    departure: Option<(u32, PathBuf, bool)>,
    events: Vec<Event>,
    /// The kernel has announced something other than a read.
    has_changed: bool,
    /// The kernel has refused to watch a folder.
    lacks_watch: bool,
}

impl Watcher {
    fn catch_up(&mut self) {
        let mut waiting = Waiting::default();
        waiting.read(&self.queue);
        while let Some(raw) = waiting.pop() {
            self.handle(&raw, &mut waiting);
        }
    }

    fn handle(&mut self, raw: &Raw, waiting: &mut Waiting) {
        let flags = raw.flags;
        if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
            // The lost events may have announced new folders.
            self.watch_all();
            self.has_changed = true;
            return self.events.push(Event::Gap);
        }
        if flags.contains(ReadFlags::IGNORED) {
            self.has_changed = true;
            return drop(self.folders.remove(&raw.watch));
        }
        let Some(location) = self.folders.get(&raw.watch).map(|it| it.join(&raw.name)) else {
            return;
        };
        let is_ours = location.starts_with(&self.root) || self.root.starts_with(&location);
        self.has_changed |= is_ours && !flags.intersects(READS);
        let is_folder = flags.contains(ReadFlags::ISDIR);
        if flags.contains(ReadFlags::MOVED_TO) {
            let from = self.departure.take_if(|(cookie, _, _)| *cookie == raw.cookie);
            self.end_departure();
            return self.note_arrival(from.map(|(_, from, _)| from), &location, is_folder, waiting);
        }
        if flags.intersects(ReadFlags::CREATE | ReadFlags::DELETE | ReadFlags::MOVED_FROM) {
            self.end_departure();
            self.uses.remove(&location);
        }
        if flags.contains(ReadFlags::MOVED_FROM) {
            self.departure = Some((raw.cookie, location, is_folder));
        } else if flags.contains(ReadFlags::DELETE) {
            self.push(&location, |path| Event::Removed { path, is_folder });
        } else if flags.contains(ReadFlags::CREATE) && is_folder {
            self.adopt(&location, &location, waiting);
        } else if !is_folder && location.starts_with(&self.root) {
            self.note_use(location, flags);
        }
    }

    /// A write counts at its first change. So a file that is only touched doesn't count.
    fn note_use(&mut self, location: PathBuf, flags: ReadFlags) {
        let before = self.uses.get(&location).copied();
        let is_read = flags.intersects(ReadFlags::ACCESS | ReadFlags::CLOSE_NOWRITE);
        let next = match before {
            _ if flags.contains(ReadFlags::CLOSE_WRITE) => None,
            Some(Use::Writing) => before,
            Some(Use::FoundBeforeOpen) if flags.contains(ReadFlags::OPEN) => Some(Use::Found),
            Some(Use::Found | Use::FoundBeforeOpen) if flags.contains(ReadFlags::MODIFY) => {
                Some(Use::Writing)
            }
            _ if flags.contains(ReadFlags::MODIFY) => {
                self.push(&location, Event::Written);
                Some(Use::Writing)
            }
            _ if flags.contains(ReadFlags::OPEN) => Some(Use::Opened),
            Some(Use::Opened) if is_read => {
                self.push(&location, Event::Read);
                flags.contains(ReadFlags::ACCESS).then_some(Use::Reading)
            }
            _ => before.filter(|_| !flags.contains(ReadFlags::CLOSE_NOWRITE)),
        };
        match next {
            Some(next) => self.uses.insert(location, next),
            None => self.uses.remove(&location),
        };
    }

    /// A rename without a second half has left the watched folders.
    fn end_departure(&mut self) {
        let Some((_, from, is_folder)) = self.departure.take() else { return };
        if is_folder {
            for (watch, _) in self.folders.extract_if(.., |_, folder| folder.starts_with(&from)) {
                // It fails if the folder is deleted already.
                let _ = inotify::remove_watch(&*self.queue, watch);
            }
        }
        self.push(&from, |path| Event::Removed { path, is_folder });
    }

    fn note_arrival(
        &mut self,
        from: Option<PathBuf>,
        to: &Path,
        is_folder: bool,
        waiting: &mut Waiting,
    ) {
        let inner = |location: &Path| self.path_of(location);
        let Some((from, (old, new))) =
            from.clone().zip(from.as_deref().and_then(inner).zip(inner(to)))
        else {
            self.departure = from.map(|from| (0, from, is_folder));
            self.end_departure();
            return if is_folder {
                self.adopt(to, to, waiting)
            } else {
                self.push(to, Event::Written)
            };
        };
        if is_folder {
            for folder in self.folders.values_mut() {
                if let Ok(rest) = folder.strip_prefix(&from) {
                    *folder = to.components().chain(rest.components()).collect();
                }
            }
            self.uses.retain(|location, _| !location.starts_with(&from));
            // The program may have renamed it before it had a watch.
            self.adopt(to, &from, waiting);
        }
        self.events.push(Event::Moved { from: old, to: new, is_folder });
    }

    /// Watches a new folder. Its files were written at `written_at`, unless events say more.
    fn adopt(&mut self, folder: &Path, written_at: &Path, waiting: &mut Waiting) {
        let mut found = Vec::new();
        self.watch_tree(folder, &mut found);
        if found.is_empty() {
            return;
        }
        waiting.read(&self.queue);
        found.retain(|it| !waiting.has(Access::Create, it.watch, &it.file));
        found.sort();
        for Found { file, watch, .. } in found {
            let rest = file.strip_prefix(folder).unwrap_or(&file);
            self.push(&written_at.join(rest), Event::Written);
            let is_early = folder == written_at && waiting.has(Access::Open, watch, &file);
            self.uses.insert(file, if is_early { Use::FoundBeforeOpen } else { Use::Found });
        }
    }

    fn watch_all(&mut self) {
        let first = self.root.ancestors().skip(1).find(|above| above.is_dir());
        let first = first.unwrap_or(&self.root).to_owned();
        self.watch_tree(&first, &mut Vec::new());
    }

    /// Watches the folders that lead to the root, and those in it. Adds the files of those that had
    /// no watch to `found`.
    fn watch_tree(&mut self, top: &Path, found: &mut Vec<Found>) {
        let mut folders = vec![top.to_owned()];
        while let Some(folder) = folders.pop() {
            // It is opened first, because the program may rename it as soon as it has its watch.
            let entries = fs::read_dir(&folder);
            let Some((watch, is_new)) = self.watch(&folder) else { continue };
            for entry in entries.into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else { continue };
                if metadata.is_dir() {
                    folders.push(entry.path());
                } else if is_new && metadata.len() > 0 && entry.path().starts_with(&self.root) {
                    let ctime = (metadata.ctime(), metadata.ctime_nsec());
                    found.push(Found { ctime, file: entry.path(), watch });
                }
            }
        }
    }

    /// Returns the watch and whether it is new, or `None` if the folder gets none.
    fn watch(&mut self, folder: &Path) -> Option<(i32, bool)> {
        if let Some(above) = folder.parent().filter(|_| folder == self.root) {
            // The uses of the files beside it no longer matter, and a data set causes many.
            self.watch(above);
        }
        let flags = match folder {
            _ if folder.starts_with(&self.root) => NAMES | USES | WatchFlags::DONT_FOLLOW,
            // The root may be a file.
            _ if self.root.parent() == Some(folder) && !self.root.is_dir() => NAMES | USES,
            _ if self.root.starts_with(folder) => NAMES,
            _ => return None,
        };
        match inotify::add_watch(&*self.queue, folder, flags) {
            Ok(watch) => Some((watch, self.folders.insert(watch, folder.to_owned()).is_none())),
            Err(rustix::io::Errno::NOENT | rustix::io::Errno::NOTDIR) => None,
            Err(_) => {
                self.events.push(Event::Gap);
                self.lacks_watch = true;
                None
            }
        }
    }

    fn path_of(&self, location: &Path) -> Option<String> {
        location.strip_prefix(&self.root).ok().map(paths::of_os)
    }

    fn push(&mut self, location: &Path, event: impl FnOnce(String) -> Event) {
        if self.events.len() >= EVENTS_MAX {
            self.events = vec![Event::Gap];
        }
        self.events.extend(self.path_of(location).map(event));
    }
}
