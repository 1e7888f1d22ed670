//! The fragment files of a replica.
//!
//! - `<root>/<artifact id>/<fragment number>` is a fragment.
//! - `<root>/incoming/` has fragments that are being written.
//! - `<root>/cache/` belongs to `cache`.
//!
//! Invariant: every file in an artifact's folder is complete and fsynced, and so are its directory
//! entries.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftgrid_base::mutant;
use raftgrid_crashpoint::{Point, reach};

use crate::cache::Cache;
use crate::error::{FragmentError, io};
use crate::footer::footer_bytes;
use crate::limits::DIRECT_FILE_BYTES_MIN;
use crate::medium::{Medium, SystemMedium, clear};
use crate::memory_file::MemoryFile;
use crate::reader::{FragmentReader, open_file};
use crate::writer::FragmentWriter;

/// Low bits of a file number, which have the fragment. The others have the generation.
const FRAGMENT_BITS: u32 = 8;

/// Returns the file number of a fragment. The generation is 0 at first and increases when an
/// artifact is encoded again, so that no file name is ever reused for other content.
pub fn file_number(generation: u64, fragment: u32) -> u64 {
    generation << FRAGMENT_BITS | u64::from(fragment)
}

/// Returns the fragment in a file number.
pub fn fragment_of(number: u64) -> u32 {
    (number & ((1 << FRAGMENT_BITS) - 1)) as u32
}

/// Returns the generation in a file number.
pub fn generation_of(number: u64) -> u64 {
    number >> FRAGMENT_BITS
}

/// All fragments of one replica.
#[derive(Clone, Debug)]
pub struct FragmentStore {
    medium: Arc<dyn Medium>,
    root: PathBuf,
    incoming: PathBuf,
    next_incoming: Arc<AtomicU64>,
    cache: Cache,
}

impl FragmentStore {
    /// Opens the folder, creates it if necessary, and deletes unfinished uploads.
    pub fn open(root: &Path) -> Result<Self, FragmentError> {
        Self::open_on(Arc::new(SystemMedium), root)
    }

    /// Like `open`, with the given medium.
    pub fn open_on(medium: Arc<dyn Medium>, root: &Path) -> Result<Self, FragmentError> {
        let incoming = root.join("incoming");
        clear(medium.as_ref(), &incoming)?;
        medium.create_dir_all(&incoming).map_err(io("create", &incoming))?;
        let cache = Cache::open(medium.clone(), &root.join("cache"))?;
        let next_incoming = Arc::new(AtomicU64::new(0));
        let store = Self { medium, root: root.to_owned(), incoming, next_incoming, cache };
        store.sync_directory(root)?;
        if let Some(parent) = root.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            store.sync_directory(parent)?;
        }
        Ok(store)
    }

    fn sync_directory(&self, path: &Path) -> Result<(), FragmentError> {
        self.medium.sync_dir(path).map_err(io("sync the directory", path))
    }

    /// Creates a fragment file. It has no permanent name until `FragmentWriter::finish` and
    /// `FragmentStore::keep`.
    pub fn create(&self) -> Result<FragmentWriter, FragmentError> {
        let number = self.next_incoming.fetch_add(1, Ordering::Relaxed);
        let path = self.incoming.join(number.to_string());
        let file = self.medium.create_new(&path).map_err(io("create", &path))?;
        Ok(FragmentWriter::new(self.medium.clone(), path, file))
    }

    /// Like `create`, for a file that will be kept. The bytes of a large one go straight to the
    /// disk, so `keep` has little to wait for. Don't use this for a file that is read at once.
    pub fn create_to_keep(&self, total_bytes: u64) -> Result<FragmentWriter, FragmentError> {
        let mut writer = self.create()?;
        if total_bytes >= DIRECT_FILE_BYTES_MIN {
            writer.bypass_page_cache();
        }
        Ok(writer)
    }

    /// Stores a small artifact as a plain copy, durably.
    pub fn put_copy(&self, artifact_id: u64, bytes: &[u8]) -> Result<(), FragmentError> {
        let mut writer = self.create()?;
        writer.write(bytes)?;
        writer.finish(Some(bytes.len() as u64), None)?;
        self.keep(writer, artifact_id, file_number(0, 0))
    }

    /// Like `create`, but the file is in memory. It can be read, but not kept.
    pub fn create_in_memory(&self, total_bytes: u64) -> FragmentWriter {
        let file = MemoryFile::new(total_bytes.saturating_add(footer_bytes(total_bytes)));
        FragmentWriter::new(self.medium.clone(), PathBuf::new(), Arc::new(file))
    }

    /// Moves a finished fragment to its permanent name. It is durable when this returns. Replaces
    /// an earlier file of the same fragment.
    pub fn keep(
        &self,
        written: FragmentWriter,
        artifact_id: u64,
        fragment: u64,
    ) -> Result<(), FragmentError> {
        let folder = self.folder(artifact_id);
        // Create the folder before the file is synced. Then one commit of the file system's journal
        // covers both.
        self.medium.create_dir_all(&folder).map_err(io("create", &folder))?;
        reach(Point::FragmentBeforeSync);
        // Sync only now: files that are only read or encoded again don't need to be durable.
        if !mutant::on("bytes_not_synced") {
            written.sync()?;
        }
        reach(Point::FragmentSynced);
        // Always sync the root. An existing folder may be from another thread or a killed process
        // that hasn't synced it.
        self.sync_directory(&self.root)?;
        written.move_to(&folder.join(fragment.to_string()))?;
        if mutant::on("bytes_folder_not_synced") {
            return Ok(());
        }
        self.sync_directory(&folder)?;
        reach(Point::FragmentNamed);
        Ok(())
    }

    /// Opens a fragment. Verifies its footer now and each block when it is read.
    pub fn open_fragment(
        &self,
        artifact_id: u64,
        fragment: u64,
    ) -> Result<FragmentReader, FragmentError> {
        let path = self.folder(artifact_id).join(fragment.to_string());
        open_file(self.medium.as_ref(), path, artifact_id, fragment)
    }

    /// Whether this replica has the fragment, with a valid footer.
    pub fn has(&self, artifact_id: u64, fragment: u64) -> bool {
        self.open_fragment(artifact_id, fragment).is_ok()
    }

    /// Deletes all fragments of an artifact. Succeeds if there are none.
    pub fn remove(&self, artifact_id: u64) -> Result<(), FragmentError> {
        self.cache.forget(artifact_id);
        let folder = self.folder(artifact_id);
        match self.medium.remove_dir_all(&folder) {
            Ok(()) => self.sync_directory(&self.root),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io("remove", &folder)(error)),
        }
    }

    /// The cache of decoded artifacts.
    pub fn cache(&self) -> &Cache {
        &self.cache
    }

    /// Returns the numbers of an artifact's fragments on this replica in increasing order. The
    /// files may be corrupt.
    pub fn fragments(&self, artifact_id: u64) -> Result<Vec<u64>, FragmentError> {
        let folder = self.folder(artifact_id);
        let names = match self.medium.list(&folder) {
            Ok(names) => names,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(error) => return Err(io("list", &folder)(error)),
        };
        let mut numbers: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Deletes one fragment. Succeeds if it doesn't exist.
    pub fn remove_fragment(&self, artifact_id: u64, fragment: u64) -> Result<(), FragmentError> {
        let folder = self.folder(artifact_id);
        let path = folder.join(fragment.to_string());
        match self.medium.remove_file(&path) {
            Ok(()) => self.sync_directory(&folder),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io("remove", &path)(error)),
        }
    }

    /// Returns the ids of the artifacts with fragments on this replica in increasing order.
    pub fn artifacts(&self) -> Result<Vec<u64>, FragmentError> {
        let names = self.medium.list(&self.root).map_err(io("list", &self.root))?;
        let mut ids: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    fn folder(&self, artifact_id: u64) -> PathBuf {
        self.root.join(artifact_id.to_string())
    }
}
