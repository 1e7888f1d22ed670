//! The fragment files of a replica.
//!
//! - `<root>/<artifact id>/<fragment number>` is a fragment.
//! - `<root>/incoming/` has fragments that are being written.
//! - `<root>/cache/` and `<root>/recycled/` belong to `cache` and `recycled_files`.
//!
//! Invariant: every file in an artifact's folder is complete and fsynced, and so are its directory
//! entries.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

use raftgrid_crashpoint::{reach, Point};
use raftgrid_proto::limits::ARTIFACT_BYTES_MAX;
use sha2::{Digest, Sha256};

use crate::cache::Cache;
use crate::footer::{footer_bytes, Footer, FIXED_BYTES};
use crate::limits::{BLOCK_BYTES, HASH_PIECE_BYTES, WRITE_BACK_BYTES};
use crate::medium::{Medium, MediumFile, SystemMedium};
use crate::memory_file::MemoryFile;
use crate::recycled_files::{OpenToken, RecycleLimits, RecycledFiles};
use raftgrid_base::mutant;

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

/// Why a fragment can't be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum FragmentError {
    /// The disk failed or is full.
    #[error("failed to {action} {path}: {cause}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        cause: std::io::Error,
    },
    /// This replica doesn't have the fragment. Another one may have it.
    #[error("failed to find fragment {fragment} of artifact {artifact_id} on this replica")]
    NotFound { artifact_id: u64, fragment: u64 },
    /// The bytes on disk have changed. Another replica may have a good copy.
    #[error("failed to verify fragment {fragment} of artifact {artifact_id}: its bytes have changed on this disk")]
    Corrupt { artifact_id: u64, fragment: u64 },
    /// The data doesn't match what was announced. It should be sent again.
    #[error("failed to store a fragment: {0}")]
    Refused(String),
}

pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> FragmentError {
    let path = path.to_owned();
    move |cause| FragmentError::Io { action, path, cause }
}

/// Removes a directory with its contents. Returns whether it existed.
pub(crate) fn clear(medium: &dyn Medium, path: &Path) -> Result<bool, FragmentError> {
    match medium.remove_dir_all(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io("clear", path)(error)),
    }
}

/// All fragments of one replica.
#[derive(Clone, Debug)]
pub struct FragmentStore {
    medium: Arc<dyn Medium>,
    root: PathBuf,
    incoming: PathBuf,
    next_incoming: Arc<AtomicU64>,
    cache: Cache,
    recycled: RecycledFiles,
}

impl FragmentStore {
    /// Opens the folder, creates it if necessary, and deletes unfinished uploads.
    pub fn open(root: &Path) -> Result<Self, FragmentError> {
        Self::open_on(Arc::new(SystemMedium), root, RecycleLimits::default())
    }

    /// Like `open`, with the given medium and limits for recycled files.
    pub fn open_on(medium: Arc<dyn Medium>, root: &Path, limits: RecycleLimits) -> Result<Self, FragmentError> {
        let incoming = root.join("incoming");
        clear(medium.as_ref(), &incoming)?;
        medium.create_dir_all(&incoming).map_err(io("create", &incoming))?;
        let recycled = RecycledFiles::open(medium.clone(), &root.join("recycled"), limits)?;
        let cache = Cache::open(medium.as_ref(), &root.join("cache"), recycled.clone())?;
        let next_incoming = Arc::new(AtomicU64::new(0));
        let store = Self { medium, root: root.to_owned(), incoming, next_incoming, cache, recycled };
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
        let path = self.next_path();
        let file = self.medium.create_new(&path).map_err(io("create", &path))?;
        Ok(self.writer(path, file, 0))
    }

    /// Like `create`, for a known number of bytes. Overwrites a recycled file if there is a
    /// suitable one.
    pub fn create_for(&self, total_bytes: u64) -> Result<FragmentWriter, FragmentError> {
        let path = self.next_path();
        let length = total_bytes.saturating_add(footer_bytes(total_bytes));
        let Some(recycled_bytes) = self.recycled.take(length, &path) else { return self.create() };
        match self.medium.reopen(&path) {
            Ok(file) => Ok(self.writer(path, file, recycled_bytes)),
            Err(error) => {
                // The next start deletes what remains.
                let _ = self.medium.remove_file(&path);
                Err(io("open", &path)(error))
            }
        }
    }

    /// Like `create_for`, for a file that will be kept. Its bytes go to the disk while more are
    /// written, so `keep` has little to wait for. They also leave the page cache, so don't use this
    /// for a file that is read at once.
    pub fn create_to_keep(&self, total_bytes: u64) -> Result<FragmentWriter, FragmentError> {
        let mut writer = self.create_for(total_bytes)?;
        writer.written_back = Some(0);
        Ok(writer)
    }

    /// Like `create_for`, but the file is in memory. Call `on_disk` before it is kept.
    pub fn create_in_memory(&self, total_bytes: u64) -> FragmentWriter {
        let file = MemoryFile::new(total_bytes.saturating_add(footer_bytes(total_bytes)));
        self.writer(PathBuf::new(), Arc::new(file), 0)
    }

    /// Copies a finished file to the disk if it is in memory.
    pub fn on_disk(&self, written: FragmentWriter) -> Result<FragmentWriter, FragmentError> {
        if !written.is_in_memory() {
            return Ok(written);
        }
        let mut copy = self.create_for(written.total_bytes)?;
        copy.write(&written.reader()?.read_all()?)?;
        copy.finish(None, None)?;
        Ok(copy)
    }

    fn next_path(&self) -> PathBuf {
        self.incoming.join(self.next_incoming.fetch_add(1, Ordering::Relaxed).to_string())
    }

    fn writer(&self, path: PathBuf, file: Arc<dyn MediumFile>, recycled_bytes: u64) -> FragmentWriter {
        FragmentWriter {
            recycled: self.recycled.clone(),
            open: OpenToken::default(),
            path,
            file,
            recycled_bytes,
            hash: Sha256::new(),
            total_bytes: 0,
            unhashed_bytes: 0,
            unhashed_end: 0,
            blocks: Vec::new(),
            block_crc: 0,
            block_bytes: 0,
            written_back: None,
            footer: None,
            kept: false,
        }
    }

    /// Moves a finished fragment to its permanent name. It is durable when this returns. Replaces
    /// an earlier file of the same fragment.
    pub fn keep(&self, mut written: FragmentWriter, artifact_id: u64, fragment: u64) -> Result<(), FragmentError> {
        let folder = self.folder(artifact_id);
        // Create the folder before the file is synced. Then one commit of the file system's journal
        // covers both.
        self.medium.create_dir_all(&folder).map_err(io("create", &folder))?;
        reach(Point::FragmentBeforeSync);
        // Sync only now: files that are only read or encoded again don't need to be durable.
        if !mutant::on("bytes_not_synced") {
            written.file.sync().map_err(io("sync", &written.path))?;
        }
        reach(Point::FragmentSynced);
        // Always sync the root. An existing folder may be from another thread or a killed process
        // that hasn't synced it.
        self.sync_directory(&self.root)?;
        let path = folder.join(fragment.to_string());
        self.recycled.rename(&written.path, &path, &written.open).map_err(io("rename to", &path))?;
        written.kept = true;
        if mutant::on("bytes_folder_not_synced") {
            return Ok(());
        }
        self.sync_directory(&folder)?;
        reach(Point::FragmentNamed);
        Ok(())
    }

    /// Opens a fragment. Verifies its footer now and each block when it is read.
    pub fn open_fragment(&self, artifact_id: u64, fragment: u64) -> Result<FragmentReader, FragmentError> {
        let path = self.folder(artifact_id).join(fragment.to_string());
        open_file(&self.recycled, path, artifact_id, fragment)
    }

    /// Whether this replica has the fragment, with a valid footer.
    pub fn has(&self, artifact_id: u64, fragment: u64) -> bool {
        self.open_fragment(artifact_id, fragment).is_ok()
    }

    /// Deletes all fragments of an artifact. Succeeds if there are none.
    pub fn remove(&self, artifact_id: u64) -> Result<(), FragmentError> {
        self.cache.forget(artifact_id);
        let folder = self.folder(artifact_id);
        let mut aside = Vec::new();
        for fragment in self.fragments(artifact_id)? {
            let path = folder.join(fragment.to_string());
            aside.extend(self.recycled.set_aside(&path).map_err(io("remove", &path))?);
        }
        match self.medium.remove_dir_all(&folder) {
            Ok(()) => {
                self.sync_directory(&self.root)?;
                self.recycled.offer(aside);
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io("remove", &folder)(error)),
        }
    }

    /// Deletes recycled files that haven't been reused since the last call.
    pub fn age_recycled_files(&self) {
        self.recycled.age();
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

/// Opens a file as a fragment; see `FragmentStore::open_fragment`.
pub(crate) fn open_file(
    recycled: &RecycledFiles,
    path: PathBuf,
    artifact_id: u64,
    fragment: u64,
) -> Result<FragmentReader, FragmentError> {
    let (file, open) = match recycled.open_file(&path) {
        Ok(opened) => opened,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(FragmentError::NotFound { artifact_id, fragment });
        }
        Err(error) => return Err(io("open", &path)(error)),
    };
    let length = file.length().map_err(io("read", &path))?;
    let rotten = || FragmentError::Corrupt { artifact_id, fragment };
    if length < FIXED_BYTES as u64 {
        return Err(rotten());
    }
    let mut tail = [0u8; FIXED_BYTES];
    file.read_exact_at(&mut tail, length - FIXED_BYTES as u64).map_err(io("read", &path))?;
    let total_bytes = Footer::total_bytes_of(&tail).map_err(|_| rotten())?;
    if total_bytes > ARTIFACT_BYTES_MAX || total_bytes + footer_bytes(total_bytes) != length {
        return Err(rotten());
    }
    let footer_length = usize::try_from(footer_bytes(total_bytes)).map_err(|_| rotten())?;
    let mut footer = vec![0; footer_length];
    file.read_exact_at(&mut footer, total_bytes).map_err(io("read", &path))?;
    let footer = Footer::decode(&footer).map_err(|_| rotten())?;
    Ok(FragmentReader { path, file, artifact_id, fragment, footer, _open: open })
}

/// A fragment that is being written. If it is dropped before `keep`, its file is deleted.
#[derive(Debug)]
pub struct FragmentWriter {
    recycled: RecycledFiles,
    open: OpenToken,
    /// Empty for a file in memory.
    path: PathBuf,
    file: Arc<dyn MediumFile>,
    /// Length of the recycled file that is overwritten; 0 for a new file.
    recycled_bytes: u64,
    hash: Sha256,
    /// Bytes that have been written and hashed without a gap from the start.
    total_bytes: u64,
    /// Bytes written beyond that, which `finish` hashes, and the end of the last of them.
    unhashed_bytes: u64,
    unhashed_end: u64,
    blocks: Vec<u32>,
    block_crc: u32,
    block_bytes: usize,
    /// Bytes that are on their way to the disk, if the file will be kept.
    written_back: Option<u64>,
    /// Set by `finish`.
    footer: Option<Footer>,
    kept: bool,
}

impl FragmentWriter {
    /// Bytes written without a gap from the start.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    fn is_in_memory(&self) -> bool {
        self.path.as_os_str().is_empty()
    }

    /// Appends `data`.
    pub fn write(&mut self, data: &[u8]) -> Result<(), FragmentError> {
        self.write_file(self.total_bytes, data)?;
        self.hash_next(data);
        let end = self.total_bytes - self.total_bytes % WRITE_BACK_BYTES;
        if self.written_back.is_some_and(|before| before < end) {
            self.file.write_back(end);
            self.written_back = Some(end);
        }
        Ok(())
    }

    /// Writes `data` at `offset`. Bytes that follow the previous ones are hashed at once; the
    /// others are read back in `finish`. Each byte must be written exactly once, and `finish`
    /// refuses a file with a gap.
    pub fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), FragmentError> {
        if offset == self.total_bytes {
            return self.write(data);
        }
        self.write_file(offset, data)?;
        self.unhashed_bytes += data.len() as u64;
        self.unhashed_end = self.unhashed_end.max(offset + data.len() as u64);
        Ok(())
    }

    fn write_file(&self, offset: u64, data: &[u8]) -> Result<(), FragmentError> {
        if offset.saturating_add(data.len() as u64) > ARTIFACT_BYTES_MAX {
            return Err(FragmentError::Refused(format!("more than {ARTIFACT_BYTES_MAX} bytes")));
        }
        self.file.write_all_at(data, offset).map_err(io("write", &self.path))
    }

    fn hash_next(&mut self, data: &[u8]) {
        self.hash.update(data);
        self.total_bytes += data.len() as u64;
        let mut rest = data;
        while !rest.is_empty() {
            let take = rest.len().min(BLOCK_BYTES - self.block_bytes);
            self.block_crc = crc32c::crc32c_append(self.block_crc, &rest[..take]);
            self.block_bytes += take;
            rest = &rest[take..];
            if self.block_bytes == BLOCK_BYTES {
                self.end_block();
            }
        }
    }

    /// Hashes the bytes that were written out of order.
    fn hash_rest(&mut self) -> Result<(), FragmentError> {
        let missing = self.unhashed_end.saturating_sub(self.total_bytes);
        if missing != self.unhashed_bytes {
            let (from, to, given) = (self.total_bytes, self.unhashed_end, self.unhashed_bytes);
            return Err(FragmentError::Refused(format!("only {given} of the bytes {from}..{to} were written")));
        }
        let mut piece = vec![0; missing.min(HASH_PIECE_BYTES as u64) as usize];
        while self.total_bytes < self.unhashed_end {
            let take = (self.unhashed_end - self.total_bytes).min(piece.len() as u64) as usize;
            self.file.read_exact_at(&mut piece[..take], self.total_bytes).map_err(io("read", &self.path))?;
            self.hash_next(&piece[..take]);
        }
        self.unhashed_bytes = 0;
        Ok(())
    }

    /// Verifies the announced size and digest and writes the footer. Returns the SHA-256 of the
    /// data. Only `FragmentStore::keep` makes the file durable.
    pub fn finish(&mut self, total_bytes: Option<u64>, digest: Option<&[u8]>) -> Result<[u8; 32], FragmentError> {
        self.hash_rest()?;
        if let Some(expected) = total_bytes.filter(|expected| *expected != self.total_bytes) {
            return Err(FragmentError::Refused(format!("{} bytes instead of {expected}", self.total_bytes)));
        }
        let found: [u8; 32] = std::mem::take(&mut self.hash).finalize().into();
        if digest.is_some_and(|announced| announced != found) {
            return Err(FragmentError::Refused("its SHA-256 differs from the one announced".to_owned()));
        }
        if self.block_bytes > 0 {
            self.end_block();
        }
        if self.recycled_bytes > self.total_bytes + footer_bytes(self.total_bytes) {
            return Err(FragmentError::Refused(format!(
                "{} bytes, fewer than its file was created for",
                self.total_bytes
            )));
        }
        let footer = Footer { total_bytes: self.total_bytes, digest: found, blocks: std::mem::take(&mut self.blocks) };
        self.file.write_all_at(&footer.encode(), self.total_bytes).map_err(io("write", &self.path))?;
        self.footer = Some(footer);
        Ok(found)
    }

    /// Opens the finished file for reading. The reader remains valid when the writer and its file
    /// are gone.
    pub fn reader(&self) -> Result<FragmentReader, FragmentError> {
        let footer = self.footer.clone();
        let footer = footer.ok_or_else(|| FragmentError::Refused("it is not finished".to_owned()))?;
        let (path, file, open) = (self.path.clone(), self.file.clone(), self.open.clone());
        Ok(FragmentReader { path, file, artifact_id: 0, fragment: 0, footer, _open: open })
    }

    /// Renames the file to `path`, where it remains.
    pub(crate) fn move_to(mut self, path: &Path) -> Result<(), FragmentError> {
        self.recycled.rename(&self.path, path, &self.open).map_err(io("rename to", path))?;
        self.kept = true;
        Ok(())
    }

    fn end_block(&mut self) {
        self.blocks.push(self.block_crc);
        self.block_crc = 0;
        self.block_bytes = 0;
    }
}

impl Drop for FragmentWriter {
    fn drop(&mut self) {
        if !self.kept && !self.is_in_memory() {
            // Best effort. The next start deletes what remains, so the directory needs no sync.
            self.recycled.offer(self.recycled.set_own_aside(&self.path, &self.open).ok().flatten());
        }
    }
}

/// An open fragment.
#[derive(Debug)]
pub struct FragmentReader {
    path: PathBuf,
    file: Arc<dyn MediumFile>,
    artifact_id: u64,
    fragment: u64,
    footer: Footer,
    /// While this exists, the file isn't recycled.
    _open: OpenToken,
}

impl FragmentReader {
    pub fn total_bytes(&self) -> u64 {
        self.footer.total_bytes
    }

    /// SHA-256 of the data.
    pub fn digest(&self) -> [u8; 32] {
        self.footer.digest
    }

    pub fn artifact_id(&self) -> u64 {
        self.artifact_id
    }

    /// Fills `buffer` with the bytes at `offset`. Returns fewer bytes only at the end. Verifies
    /// every block it reads.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<usize, FragmentError> {
        let wanted = (self.footer.total_bytes.saturating_sub(offset)).min(buffer.len() as u64);
        let wanted = usize::try_from(wanted).unwrap_or(buffer.len());
        let mut done = 0;
        let mut block = Vec::new();
        while done < wanted {
            let at = offset + done as u64;
            let number = at / BLOCK_BYTES as u64;
            let start = number * BLOCK_BYTES as u64;
            // Read a block directly into `buffer` if all of it is wanted.
            if at == start && (wanted - done) as u64 >= (self.footer.total_bytes - start).min(BLOCK_BYTES as u64) {
                done += self.block(number, &mut buffer[done..])?.len();
                continue;
            }
            block.resize(BLOCK_BYTES, 0);
            let data = self.block(number, &mut block)?;
            let skip = usize::try_from(at - number * BLOCK_BYTES as u64).unwrap_or(0);
            let take = (wanted - done).min(data.len() - skip);
            buffer[done..done + take].copy_from_slice(&data[skip..skip + take]);
            done += take;
        }
        Ok(wanted)
    }

    /// Reads and verifies every block.
    pub fn verify(&self) -> Result<(), FragmentError> {
        let mut block = vec![0; BLOCK_BYTES];
        (0..self.footer.total_bytes.div_ceil(BLOCK_BYTES as u64))
            .try_for_each(|number| self.block(number, &mut block).map(drop))
    }

    /// Returns all data, verified.
    pub fn read_all(&self) -> Result<Vec<u8>, FragmentError> {
        let mut data = vec![0; usize::try_from(self.footer.total_bytes).unwrap_or(usize::MAX)];
        self.read_at(0, &mut data)?;
        Ok(data)
    }

    fn block<'buffer>(&self, number: u64, buffer: &'buffer mut [u8]) -> Result<&'buffer [u8], FragmentError> {
        let start = number * BLOCK_BYTES as u64;
        let length = (self.footer.total_bytes - start).min(BLOCK_BYTES as u64);
        let data = &mut buffer[..usize::try_from(length).unwrap_or(BLOCK_BYTES)];
        self.file.read_exact_at(data, start).map_err(io("read", &self.path))?;
        let expected = usize::try_from(number).ok().and_then(|number| self.footer.blocks.get(number));
        if expected != Some(&crc32c::crc32c(data)) {
            return Err(FragmentError::Corrupt { artifact_id: self.artifact_id, fragment: self.fragment });
        }
        Ok(data)
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    /// Records the calls of `write_back`, and stores nothing.
    #[derive(Debug, Default)]
    struct Recorder(Mutex<Vec<u64>>);

    impl MediumFile for Recorder {
        fn write_all_at(&self, _: &[u8], _: u64) -> std::io::Result<()> {
            Ok(())
        }
        fn read_exact_at(&self, _: &mut [u8], _: u64) -> std::io::Result<()> {
            unreachable!("the test only writes")
        }
        fn length(&self) -> std::io::Result<u64> {
            unreachable!("the test only writes")
        }
        fn sync(&self) -> std::io::Result<()> {
            unreachable!("the test only writes")
        }
        fn write_back(&self, end: u64) {
            self.0.lock().push(end);
        }
    }

    #[test]
    fn only_a_file_that_will_be_kept_goes_to_the_disk_while_it_is_written() {
        let root = tempfile::tempdir().unwrap();
        let store = FragmentStore::open(root.path()).unwrap();
        let piece = vec![0; WRITE_BACK_BYTES as usize * 3 / 4];
        let written_back = |mut writer: FragmentWriter| {
            let recorder = Arc::new(Recorder::default());
            writer.file = recorder.clone();
            (0..3).for_each(|_| writer.write(&piece).unwrap());
            let ends = recorder.0.lock().clone();
            ends
        };
        let total_bytes = 3 * piece.len() as u64;
        assert_eq!(written_back(store.create_to_keep(total_bytes).unwrap()), [WRITE_BACK_BYTES, 2 * WRITE_BACK_BYTES]);
        assert_eq!(written_back(store.create_for(total_bytes).unwrap()), [0_u64; 0]);
    }
}
