//! Keeps deleted files so that new files can overwrite them: `<root>/recycled/`.
//!
//! A round of training deletes about as many bytes as it writes. For a new file, the file system
//! must allocate blocks and the kernel must allocate pages, which a virtual machine may first have
//! to get from its host. That can cost ten times as much as copying the bytes
//! (docs/explanation/decisions/0039). An overwritten file already has both.
//!
//! Invariant: a file is recycled only when it is not open anywhere and the removal of its old name
//! is durable. So neither a reader nor a crash can find new bytes under an old name. All recycled
//! files are deleted when the store is opened.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::error::{FragmentError, io};
use crate::limits::{RECYCLED_BYTES_MAX, RECYCLED_FILE_BYTES_MIN, RECYCLED_SHARE_OF_FREE};
use crate::medium::clear;
use crate::medium::{Medium, MediumFile};

/// Number of entries in `State::open` before unused ones are removed.
const OPEN_ENTRIES_MIN: usize = 1_024;

/// Limits for recycled files.
#[derive(Clone, Copy, Debug)]
pub struct RecycleLimits {
    /// Smaller files are deleted.
    pub file_bytes_min: u64,
    /// Total bytes of all recycled files.
    pub bytes_max: u64,
}

impl Default for RecycleLimits {
    fn default() -> Self {
        Self { file_bytes_min: RECYCLED_FILE_BYTES_MIN, bytes_max: RECYCLED_BYTES_MAX }
    }
}

/// Held by everyone who has a file open. The file is in use if there is more than one clone.
pub(crate) type OpenToken = Arc<()>;

/// A file without its old name, whose removal isn't durable yet. It is deleted unless it is passed
/// to `offer`.
#[derive(Debug)]
pub(crate) struct SetAside {
    medium: Arc<dyn Medium>,
    path: PathBuf,
    name: u64,
    bytes: u64,
    offered: bool,
}

impl Drop for SetAside {
    fn drop(&mut self) {
        if !self.offered {
            // The next start deletes what remains.
            let _ = self.medium.remove_file(&self.path);
        }
    }
}

/// The recycled files of one store, and the list of its open files. Clones share both.
#[derive(Clone, Debug)]
pub(crate) struct RecycledFiles {
    medium: Arc<dyn Medium>,
    folder: PathBuf,
    limits: RecycleLimits,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// File name → bytes. Newer files have higher names.
    kept: BTreeMap<u64, u64>,
    next: u64,
    /// Named files that are or were open.
    open: BTreeMap<PathBuf, Weak<()>>,
    prune_at: usize,
    /// Files with lower names existed at the last call of `age`.
    old_below: u64,
    /// Limit from the free disk space, if it has been measured.
    free_limit: Option<u64>,
}

impl State {
    fn bytes(&self) -> u64 {
        self.kept.values().sum()
    }

    /// Removes the oldest entries that exceed the limits and returns their names.
    fn excess(&mut self, bytes_max: u64) -> Vec<u64> {
        let most = bytes_max.min(self.free_limit.unwrap_or(bytes_max));
        let mut names = Vec::new();
        while self.bytes() > most {
            let Some((oldest, _)) = self.kept.pop_first() else { break };
            names.push(oldest);
        }
        names
    }
}

impl RecycledFiles {
    /// Creates the folder, or deletes its contents.
    pub(crate) fn open(
        medium: Arc<dyn Medium>,
        folder: &Path,
        limits: RecycleLimits,
    ) -> Result<Self, FragmentError> {
        clear(medium.as_ref(), folder)?;
        medium.create_dir_all(folder).map_err(io("create", folder))?;
        Ok(Self { medium, folder: folder.to_owned(), limits, state: Arc::default() })
    }

    /// Opens a file for reading.
    pub(crate) fn open_file(
        &self,
        path: &Path,
    ) -> std::io::Result<(Arc<dyn MediumFile>, OpenToken)> {
        // Hold the lock, so that the token belongs to the file that is opened.
        let mut state = self.state.lock();
        let file = self.medium.open(path)?;
        if let Some(open) = state.open.get(path).and_then(Weak::upgrade) {
            return Ok((file, open));
        }
        if state.open.len() >= state.prune_at.max(OPEN_ENTRIES_MIN) {
            state.open.retain(|_, open| open.strong_count() > 0);
            state.prune_at = state.open.len() * 2;
        }
        let open = OpenToken::default();
        state.open.insert(path.to_owned(), Arc::downgrade(&open));
        Ok((file, open))
    }

    /// Renames an open file. Replaces the file at `to` if there is one.
    pub(crate) fn rename(&self, from: &Path, to: &Path, open: &OpenToken) -> std::io::Result<()> {
        let mut state = self.state.lock();
        self.medium.rename(from, to)?;
        state.open.insert(to.to_owned(), Arc::downgrade(open));
        Ok(())
    }

    /// Removes a file's name. Once that is durable, the result can be passed to `offer`. Returns
    /// `None` if the file doesn't exist or is deleted instead.
    pub(crate) fn set_aside(&self, path: &Path) -> std::io::Result<Option<SetAside>> {
        let mut state = self.state.lock();
        let is_open = state.open.remove(path).is_some_and(|open| open.strong_count() > 0);
        self.release(state, path, is_open)
    }

    /// Like `set_aside`, for a file that only the caller could open. `open` is the caller's token.
    pub(crate) fn set_own_aside(
        &self,
        path: &Path,
        open: &OpenToken,
    ) -> std::io::Result<Option<SetAside>> {
        self.release(self.state.lock(), path, Arc::strong_count(open) > 1)
    }

    fn release(
        &self,
        mut state: MutexGuard<'_, State>,
        path: &Path,
        is_open: bool,
    ) -> std::io::Result<Option<SetAside>> {
        let bytes = match self.medium.open(path).and_then(|file| file.length()) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        if is_open || bytes < self.limits.file_bytes_min || bytes > self.limits.bytes_max {
            // Deleting a large file takes time, and others must be able to open files.
            drop(state);
            self.medium.remove_file(path)?;
            return Ok(None);
        }
        state.next += 1;
        let name = state.next;
        let medium = self.medium.clone();
        let recycled = self.path(name);
        self.medium.rename(path, &recycled)?;
        Ok(Some(SetAside { medium, path: recycled, name, bytes, offered: false }))
    }

    /// Recycles files after the removal of their names is durable, or if it doesn't matter after a
    /// crash.
    pub(crate) fn offer(&self, files: impl IntoIterator<Item = SetAside>) {
        let excess = {
            let mut state = self.state.lock();
            for mut file in files {
                file.offered = true;
                state.kept.insert(file.name, file.bytes);
            }
            state.excess(self.limits.bytes_max)
        };
        self.delete(excess);
    }

    /// Adapts the limit to the free disk space and deletes what exceeds it.
    pub(crate) fn fit(&self, free_bytes: u64) {
        let excess = {
            let mut state = self.state.lock();
            state.free_limit =
                Some(free_bytes.saturating_add(state.bytes()) / RECYCLED_SHARE_OF_FREE);
            state.excess(self.limits.bytes_max)
        };
        self.delete(excess);
    }

    /// Moves a recycled file to `path`, where it can be overwritten, and returns its length. The
    /// file has at most `bytes` and at least half of them.
    pub(crate) fn take(&self, bytes: u64, path: &Path) -> Option<u64> {
        let mut state = self.state.lock();
        let fits = |kept: &u64| *kept <= bytes && *kept >= bytes / 2;
        let best = state.kept.iter().filter(|(_, kept)| fits(kept)).max_by_key(|(_, kept)| **kept);
        let (name, kept) = best.map(|(name, kept)| (*name, *kept))?;
        self.medium.rename(&self.path(name), path).ok()?;
        state.kept.remove(&name);
        Some(kept)
    }

    /// Deletes the files that existed at the last call.
    pub(crate) fn age(&self) {
        let old = {
            let mut state = self.state.lock();
            let old_below = state.old_below;
            let younger = state.kept.split_off(&old_below);
            state.old_below = state.next + 1;
            std::mem::replace(&mut state.kept, younger)
        };
        self.delete(old.into_keys());
    }

    /// Deletes all files, because the disk is almost full.
    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut self.state.lock().kept);
        self.delete(all.into_keys());
    }

    fn delete(&self, names: impl IntoIterator<Item = u64>) {
        for name in names {
            // The next start deletes what remains.
            let _ = self.medium.remove_file(&self.path(name));
        }
    }

    fn path(&self, name: u64) -> PathBuf {
        self.folder.join(name.to_string())
    }
}
