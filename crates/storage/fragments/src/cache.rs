//! Cache of decoded and derived artifacts, from which their readers are served. Each is a
//! whole, verified file `<root>/cache/<artifact id>`.
//!
//! These files are not fragments and don't count as copies. They aren't fsynced, and all of them
//! are deleted when the store is opened. If they exceed `CACHE_BYTES_MAX`, the least recently used
//! one is removed. Its readers can continue to the end. The last few derived ones don't count.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::{FragmentError, io};
use crate::limits::{CACHE_BYTES_MAX, CACHED_DERIVED_MIN};
use crate::medium::{Medium, clear};
use crate::reader::{FragmentReader, open_file};
use crate::writer::FragmentWriter;

/// The decoded artifacts of one replica. Clones share the cache.
#[derive(Clone, Debug)]
pub struct Cache {
    folder: PathBuf,
    entries: Arc<Mutex<Entries>>,
    bytes_max: u64,
    medium: Arc<dyn Medium>,
}

#[derive(Debug, Default)]
struct Entries {
    /// Artifact id → (bytes, last use).
    files: BTreeMap<u64, (u64, u64)>,
    /// The derived artifacts that were added last, oldest first.
    derived: Vec<u64>,
    /// Number of uses so far, which orders the entries by their last use.
    uses: u64,
}

impl Entries {
    /// Records a use. Returns `None` if the artifact isn't cached.
    fn touch(&mut self, artifact_id: u64) -> Option<()> {
        self.uses += 1;
        self.files.get_mut(&artifact_id)?.1 = self.uses;
        Some(())
    }
}

impl Cache {
    /// Creates the folder, or deletes its contents.
    pub(crate) fn open(medium: Arc<dyn Medium>, folder: &Path) -> Result<Self, FragmentError> {
        clear(medium.as_ref(), folder)?;
        medium.create_dir_all(folder).map_err(io("create", folder))?;
        Ok(Self {
            folder: folder.to_owned(),
            entries: Arc::default(),
            bytes_max: CACHE_BYTES_MAX,
            medium,
        })
    }

    /// Opens a cached artifact. Verifies its footer now and each block when it is read.
    pub fn get(&self, artifact_id: u64) -> Option<FragmentReader> {
        self.entries.lock().touch(artifact_id)?;
        // Without the lock. If the file has been removed in between, it counts as not cached.
        open_file(self.medium.as_ref(), self.path(artifact_id), artifact_id, 0).ok()
    }

    /// Adds a finished file to the cache and removes others if necessary.
    pub fn keep(&self, written: FragmentWriter, artifact_id: u64) -> Result<(), FragmentError> {
        let bytes = written.total_bytes();
        let mut entries = self.entries.lock();
        written.move_to(&self.path(artifact_id))?;
        entries.uses += 1;
        let uses = entries.uses;
        entries.files.insert(artifact_id, (bytes, uses));
        self.shrink(&mut entries, Some(artifact_id));
        Ok(())
    }

    /// Like `keep`, for a derived artifact. Computing it again could take many steps, so the size
    /// of other files doesn't push it out.
    pub fn keep_derived(
        &self,
        written: FragmentWriter,
        artifact_id: u64,
    ) -> Result<(), FragmentError> {
        let mut entries = self.entries.lock();
        entries.derived.push(artifact_id);
        let excess = entries.derived.len().saturating_sub(CACHED_DERIVED_MIN);
        entries.derived.drain(..excess);
        drop(entries);
        self.keep(written, artifact_id)
    }

    /// Removes an artifact from the cache.
    pub fn forget(&self, artifact_id: u64) {
        self.drop_file(&mut self.entries.lock(), artifact_id);
    }

    /// Removes all files, because the disk is almost full.
    pub fn clear(&self) {
        let mut entries = self.entries.lock();
        let all: Vec<u64> = entries.files.keys().copied().collect();
        all.into_iter().for_each(|artifact_id| self.drop_file(&mut entries, artifact_id));
    }

    /// Bytes of all cached artifacts.
    pub fn bytes(&self) -> u64 {
        self.entries.lock().files.values().map(|(bytes, _)| bytes).sum()
    }

    fn shrink(&self, entries: &mut Entries, except: Option<u64>) {
        let counted = |entries: &Entries| -> u64 {
            entries
                .files
                .iter()
                .filter(|(id, _)| !entries.derived.contains(id))
                .map(|(_, (bytes, _))| bytes)
                .sum()
        };
        while counted(entries) > self.bytes_max {
            let others = entries
                .files
                .iter()
                .filter(|(id, _)| Some(**id) != except && !entries.derived.contains(id));
            let Some(oldest) = others.min_by_key(|(_, (_, uses))| *uses).map(|(id, _)| *id) else {
                return;
            };
            self.drop_file(entries, oldest);
        }
    }

    fn drop_file(&self, entries: &mut Entries, artifact_id: u64) {
        entries.derived.retain(|other| *other != artifact_id);
        if entries.files.remove(&artifact_id).is_some() {
            // The next start deletes what remains, so the directory needs no sync.
            let _ = self.medium.remove_file(&self.path(artifact_id));
        }
    }

    fn path(&self, artifact_id: u64) -> PathBuf {
        self.folder.join(artifact_id.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::FragmentStore;

    fn written(store: &FragmentStore, bytes: usize) -> FragmentWriter {
        let mut writer = store.create().unwrap();
        writer.write(&vec![7; bytes]).unwrap();
        writer.finish(None, None).unwrap();
        writer
    }

    #[test]
    fn the_least_recently_used_file_is_removed_and_its_readers_continue() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        let cache = Cache { bytes_max: 250, ..store.cache().clone() };
        for id in [1, 2] {
            cache.keep(written(&store, 100), id).unwrap();
        }
        let one = cache.get(1);
        let two = cache.get(2).unwrap();
        assert!(one.is_some() && cache.get(1).is_some());
        cache.keep(written(&store, 100), 3).unwrap();
        assert!(cache.get(2).is_none(), "1 was asked for after it");
        assert_eq!((two.read_all().unwrap().len(), cache.bytes()), (100, 200));
        cache.keep(written(&store, 1_000), 4).unwrap();
        assert!(
            cache.get(1).is_none() && cache.get(3).is_none() && cache.get(4).is_some(),
            "kept alone"
        );
    }

    #[test]
    fn only_newer_derived_files_push_out_a_derived_one() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        let cache = Cache { bytes_max: 250, ..store.cache().clone() };
        cache.keep_derived(written(&store, 300), 1).unwrap();
        cache.keep(written(&store, 300), 2).unwrap();
        assert!(cache.get(1).is_some());
        (3..)
            .take(CACHED_DERIVED_MIN)
            .for_each(|id| cache.keep_derived(written(&store, 300), id).unwrap());
        assert!(cache.get(1).is_none() && cache.get(3).is_some());
    }

    #[test]
    fn cached_files_are_no_fragments_and_are_deleted_at_the_start() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        store.cache().keep(written(&store, 10), 5).unwrap();
        assert!(store.cache().get(5).is_some() && !store.has(5, 0));
        assert_eq!(store.artifacts().unwrap(), Vec::<u64>::new());
        let again = FragmentStore::open(root.path()).unwrap();
        assert!(again.cache().get(5).is_none());
        assert_eq!(std::fs::read_dir(root.path().join("cache")).unwrap().count(), 0);
    }
}
