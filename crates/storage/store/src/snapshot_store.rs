//! Keeps snapshots for followers, and receives snapshots from a leader.
//!
//! A snapshot is a directory in `snapshots/`, which gets its name only when it is complete. Only
//! the newest is kept, because each one holds on to files that the state has replaced since. A
//! snapshot that a transfer reads stays until the transfer ends.
//!
//! A received snapshot is built in `staging-…`. It becomes `state-…` when it is complete, verified
//! and durable. Only then may the log refer to it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use raftgrid_raft_driver::{Index, NodeId, Snapshot, Term};

use crate::codec::{Reader, Writer};
use crate::disk::{Disk, DiskErrorKind};
use crate::error::StoreError;
use crate::layout::{Layout, SNAPSHOT_META, is_plain_name, parse_state};
use crate::limits::CHUNK_BYTES_MAX;
use crate::staging::Staging;

const MAGIC: &[u8; 8] = b"RGSNAP01";

struct Inner<D: Disk> {
    disk: D,
    layout: Layout,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    newest: Option<Snapshot>,
    /// Number of readers of a snapshot, by its name.
    readers: BTreeMap<String, usize>,
    /// Whether `newest` was opened for sending. If it is opened again, it may have arrived corrupt.
    was_sent: bool,
    /// Names of the snapshots to remove when their last reader ends.
    pending_removal: Vec<String>,
    /// Last applied index of the tables.
    applied: Index,
    /// Name of the state directory in use.
    current: String,
}

impl State {
    fn is_newest(&self, name: &str) -> bool {
        self.newest.as_ref().is_some_and(|snapshot| snapshot.name == name)
    }

    /// Replaces the newest snapshot. Returns the name of the old one if the caller must delete its
    /// files. Otherwise its last reader deletes them.
    fn replace(&mut self, newest: Option<Snapshot>) -> Option<String> {
        self.was_sent = false;
        let old = std::mem::replace(&mut self.newest, newest)?.name;
        if self.readers.contains_key(&old) {
            self.pending_removal.push(old);
            return None;
        }
        Some(old)
    }
}

/// The snapshots of a replica. Clones are handles to the same ones.
pub struct SnapshotStore<D: Disk> {
    inner: Arc<Inner<D>>,
}

impl<D: Disk> Clone for SnapshotStore<D> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

/// A file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// Plain file name.
    pub name: String,
    /// Length in bytes.
    pub bytes: u64,
}

fn encode_meta(snapshot: &Snapshot) -> Vec<u8> {
    let mut out = Writer(MAGIC.to_vec());
    out.meta(&snapshot.meta);
    let crc = crc32c::crc32c(&out.0);
    out.u32(crc);
    out.0
}

fn decode_meta(bytes: &[u8], name: &str) -> Option<Snapshot> {
    let (body, crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
    if crc32c::crc32c(body).to_le_bytes() != crc {
        return None;
    }
    let mut reader = Reader(body);
    if reader.take(8)? != MAGIC {
        return None;
    }
    let meta = reader.meta()?;
    reader.end()?;
    let named = name.strip_prefix(&format!("{}-{}-", meta.index, meta.term)).is_some();
    named.then(|| Snapshot { meta, name: name.to_owned() })
}

impl<D: Disk> SnapshotStore<D> {
    pub(crate) fn new(disk: D, layout: Layout) -> Self {
        Self { inner: Arc::new(Inner { disk, layout, state: Mutex::default() }) }
    }

    /// Finds the snapshots at boot. Removes incomplete ones and all but the newest, and returns
    /// their names.
    pub(crate) fn load(&self) -> Result<Vec<String>, StoreError> {
        let Inner { disk, layout, .. } = &*self.inner;
        let mut removed = Vec::new();
        let mut kept = Vec::new();
        for entry in disk.list(&layout.snapshots())? {
            let meta = disk.read(&layout.snapshot(&entry.name).join(SNAPSHOT_META))?;
            match meta.and_then(|bytes| decode_meta(&bytes, &entry.name)) {
                Some(snapshot) if is_plain_name(&entry.name) => kept.push(snapshot),
                Some(_) | None if entry.is_dir => {
                    disk.remove_dir(&layout.snapshot(&entry.name))?;
                    removed.push(entry.name);
                }
                Some(_) | None => {}
            }
        }
        kept.sort_by_key(|snapshot| snapshot.meta.index);
        let newest = kept.pop();
        for old in kept {
            disk.remove_dir(&layout.snapshot(&old.name))?;
            removed.push(old.name);
        }
        self.inner.state.lock().newest = newest;
        Ok(removed)
    }

    /// Adds a checkpoint that was made in the directory `making`.
    pub(crate) fn put(&self, snapshot: Snapshot, making: &Path) -> Result<Snapshot, StoreError> {
        let Inner { disk, layout, .. } = &*self.inner;
        let file = making.join(SNAPSHOT_META);
        disk.write_at(&file, 0, &encode_meta(&snapshot))?;
        disk.sync_file(&file)?;
        disk.sync_dir(making)?;
        disk.rename(making, &layout.snapshot(&snapshot.name))?;
        disk.sync_dir(&layout.snapshots())?;
        let obsolete = self.inner.state.lock().replace(Some(snapshot.clone()));
        if let Some(name) = obsolete {
            disk.remove_dir(&layout.snapshot(&name))?;
        }
        // Raft may have ignored a received snapshot. If this fails, the next snapshot tries again.
        let _ = self.drop_stale_states();
        Ok(snapshot)
    }

    pub fn newest(&self) -> Option<Snapshot> {
        self.inner.state.lock().newest.clone()
    }

    /// Returns the newest snapshot if it is at or after `index`, and has `to` in its configuration.
    pub fn find(&self, index: Index, to: NodeId) -> Option<Snapshot> {
        self.newest()
            .filter(|snapshot| snapshot.meta.index >= index && snapshot.meta.conf.contains(to))
    }

    /// Verifies a snapshot that was sent before, and removes it if it is corrupt. Otherwise it
    /// would be sent again and again, and no other would replace it until something new is applied.
    fn verify_resent(&self, name: &str) -> Result<(), StoreError> {
        {
            let mut state = self.inner.state.lock();
            if !state.is_newest(name) || !std::mem::replace(&mut state.was_sent, true) {
                return Ok(());
            }
        }
        let Inner { disk, layout, .. } = &*self.inner;
        let Err(error) = disk.verify_state(&layout.snapshot(name)) else { return Ok(()) };
        match error.kind {
            DiskErrorKind::Corrupted | DiskErrorKind::Missing => {}
            // The storage did not answer, so the state of the snapshot is unknown. The next call of
            // `open` checks it again.
            DiskErrorKind::NoSpace | DiskErrorKind::Locked | DiskErrorKind::Other => {
                return Err(error.into());
            }
        }
        if self.unlist(name) {
            disk.remove_dir(&layout.snapshot(name))?;
        }
        Err(error.into())
    }

    /// Stops to offer a snapshot. Returns true if the caller must delete its files.
    /// Otherwise its last reader deletes them.
    fn unlist(&self, name: &str) -> bool {
        let mut state = self.inner.state.lock();
        // Another thread may have removed it.
        state.is_newest(name) && state.replace(None).is_some()
    }

    /// Opens a snapshot for sending. Its files stay on disk until the reader is dropped. From the
    /// second time on, it is verified first.
    pub fn open(&self, name: &str) -> Result<SnapshotReader<D>, StoreError> {
        self.verify_resent(name)?;
        let snapshot = {
            let mut state = self.inner.state.lock();
            let snapshot = state.newest.clone().filter(|snapshot| snapshot.name == name);
            let snapshot =
                snapshot.ok_or_else(|| StoreError::NoSnapshot { name: name.to_owned() })?;
            *state.readers.entry(name.to_owned()).or_insert(0) += 1;
            snapshot
        };
        let mut reader =
            SnapshotReader { snapshot_store: self.clone(), snapshot, files: Vec::new() };
        let Inner { disk, layout, .. } = &*self.inner;
        let entries = disk.list(&layout.snapshot(name))?;
        let sent = entries.into_iter().filter(|entry| !entry.is_dir && entry.name != SNAPSHOT_META);
        reader.files =
            sent.map(|entry| SnapshotFile { name: entry.name, bytes: entry.bytes }).collect();
        Ok(reader)
    }

    /// Starts to receive the snapshot with this index and term. First removes received snapshots
    /// that can no longer be installed.
    pub fn stage(&self, index: Index, term: Term) -> Result<Staging<D>, StoreError> {
        self.drop_stale_states()?;
        Staging::begin(self.inner.disk.clone(), self.inner.layout.clone(), index, term)
    }

    pub(crate) fn note_applied(&self, applied: Index, current: &str) {
        let mut state = self.inner.state.lock();
        state.applied = applied;
        state.current = current.to_owned();
    }

    pub(crate) fn note_applied_index(&self, applied: Index) {
        self.inner.state.lock().applied = applied;
    }

    /// Removes received snapshots at or below the applied index, because raft ignores them. One
    /// above it may still be installed.
    pub(crate) fn drop_stale_states(&self) -> Result<(), StoreError> {
        let (applied, current) = {
            let state = self.inner.state.lock();
            (state.applied, state.current.clone())
        };
        let Inner { disk, layout, .. } = &*self.inner;
        for entry in disk.list(&layout.root)? {
            let stale = parse_state(&entry.name).is_some_and(|index| index <= applied)
                && entry.name != current;
            if stale {
                disk.remove_dir(&layout.entry(&entry.name))?;
            }
        }
        Ok(())
    }
}

/// Reads the files of a snapshot, to send them.
pub struct SnapshotReader<D: Disk> {
    snapshot_store: SnapshotStore<D>,
    snapshot: Snapshot,
    files: Vec<SnapshotFile>,
}

impl<D: Disk> SnapshotReader<D> {
    pub fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Returns the files, sorted by name.
    pub fn files(&self) -> &[SnapshotFile] {
        &self.files
    }

    /// Returns at most `length` bytes of `file` from `offset` on. Returns no bytes at the end of
    /// the file.
    pub fn read(&self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, StoreError> {
        if !self.files.iter().any(|known| known.name == file) {
            return Err(StoreError::NoSnapshot { name: format!("{}/{file}", self.snapshot.name) });
        }
        let Inner { disk, layout, .. } = &*self.snapshot_store.inner;
        let path = layout.snapshot(&self.snapshot.name).join(file);
        Ok(disk.read_at(&path, offset, length.min(CHUNK_BYTES_MAX))?)
    }
}

impl<D: Disk> Drop for SnapshotReader<D> {
    fn drop(&mut self) {
        let name = &self.snapshot.name;
        let obsolete = {
            let mut state = self.snapshot_store.inner.state.lock();
            let left = state.readers.get(name).copied().unwrap_or(1) - 1;
            if left == 0 {
                state.readers.remove(name);
            } else {
                state.readers.insert(name.clone(), left);
            }
            let pending_removal = left == 0 && state.pending_removal.contains(name);
            if pending_removal {
                state.pending_removal.retain(|other| other != name);
            }
            pending_removal
        };
        if obsolete {
            // If this fails, the next boot removes the directory.
            let _ = self
                .snapshot_store
                .inner
                .disk
                .remove_dir(&self.snapshot_store.inner.layout.snapshot(name));
        }
    }
}
