//! Implements the store's `Disk`: files with the standard library, databases with RocksDB.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rocksdb::{Cache, DB, ReadOptions};
use rustix::io::Errno;
use uuid::Uuid;

use raftgrid_store::disk::DirEntry;
use raftgrid_store::{Disk, DiskResult};

use crate::database::{RocksLog, RocksReader, RocksState};
use crate::error::{file, rocks};
use crate::limits::{BLOCK_CACHE_BYTES, VERIFY_CACHE_BYTES};
use crate::options;

/// The real disk. Clones share one block cache.
#[derive(Clone)]
pub struct RocksDisk {
    cache: Cache,
}

impl RocksDisk {
    /// Creates a disk with its own block cache. One per process is enough.
    pub fn new() -> Self {
        Self::with_cache_bytes(BLOCK_CACHE_BYTES)
    }

    /// Like `new`, with another size of the block cache.
    pub fn with_cache_bytes(bytes: usize) -> Self {
        Self { cache: Cache::new_lru_cache(bytes) }
    }

    /// Opens a tables' database that is not open, such as that of a backup, to read its rows.
    pub fn open_read_only(&self, path: &Path) -> DiskResult<RocksReader> {
        Ok(RocksReader::new(read_only(&self.cache, path)?, path))
    }
}

/// Opens a tables' database for reading only.
fn read_only(cache: &Cache, path: &Path) -> DiskResult<DB> {
    // RocksDB creates a missing directory, even for a reader.
    fs::metadata(path).map_err(file("open", path))?;
    crate::records::check(path)?;
    DB::open_for_read_only(&options::read_only(cache), path, false).map_err(rocks("open", path))
}

impl Default for RocksDisk {
    fn default() -> Self {
        Self::new()
    }
}

/// Treats a missing file as removed.
fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

fn read_at(path: &Path, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let input = File::open(path)?;
    let mut out = vec![0; length];
    let mut filled = 0;
    while filled < length {
        match input.read_at(&mut out[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    out.truncate(filled);
    Ok(out)
}

fn write_at(path: &Path, offset: u64, data: &[u8]) -> io::Result<()> {
    let out = OpenOptions::new().write(true).create(true).truncate(false).open(path)?;
    out.write_all_at(data, offset)
}

fn list(path: &Path) -> io::Result<Vec<DirEntry>> {
    let mut out = Vec::new();
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        // The store uses only names in UTF-8.
        let Ok(name) = entry.file_name().into_string() else { continue };
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(error),
        };
        let is_dir = metadata.is_dir();
        out.push(DirEntry { name, is_dir, bytes: if is_dir { 0 } else { metadata.len() } });
    }
    out.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(out)
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let out = OpenOptions::new().write(true).create(true).truncate(true).open(path)?;
    finish_allocation(
        &out,
        bytes,
        rustix::fs::fallocate(&out, rustix::fs::FallocateFlags::empty(), 0, bytes),
    )
}

/// `allocated` is the result of `fallocate`.
fn finish_allocation(
    mut out: &fs::File,
    bytes: u64,
    allocated: Result<(), Errno>,
) -> io::Result<()> {
    match allocated {
        // Some network file systems have no such call.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            io::copy(&mut io::repeat(0).take(bytes), &mut out).map(drop)?
        }
        other => other?,
    }
    out.sync_all()
}

impl Disk for RocksDisk {
    type Log = RocksLog;
    type State = RocksState;

    fn create_dir(&self, path: &Path) -> DiskResult<()> {
        fs::create_dir_all(path).map_err(file("create", path))
    }

    fn rename(&self, from: &Path, to: &Path) -> DiskResult<()> {
        fs::rename(from, to).map_err(file("rename", from))
    }

    fn remove_dir(&self, path: &Path) -> DiskResult<()> {
        ignore_missing(fs::remove_dir_all(path)).map_err(file("remove", path))
    }

    fn remove_file(&self, path: &Path) -> DiskResult<()> {
        ignore_missing(fs::remove_file(path)).map_err(file("remove", path))
    }

    fn list(&self, path: &Path) -> DiskResult<Vec<DirEntry>> {
        match list(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            other => other.map_err(file("list", path)),
        }
    }

    fn read(&self, path: &Path) -> DiskResult<Option<Vec<u8>>> {
        match fs::read(path) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(file("read", path)(error)),
        }
    }

    fn read_at(&self, path: &Path, offset: u64, length: usize) -> DiskResult<Vec<u8>> {
        read_at(path, offset, length).map_err(file("read", path))
    }

    fn write_at(&self, path: &Path, offset: u64, data: &[u8]) -> DiskResult<()> {
        write_at(path, offset, data).map_err(file("write", path))
    }

    fn allocate(&self, path: &Path, bytes: u64) -> DiskResult<()> {
        allocate(path, bytes).map_err(file("allocate", path))
    }

    fn sync_file(&self, path: &Path) -> DiskResult<()> {
        File::open(path).and_then(|input| input.sync_all()).map_err(file("sync", path))
    }

    fn sync_dir(&self, path: &Path) -> DiskResult<()> {
        File::open(path).and_then(|input| input.sync_all()).map_err(file("sync", path))
    }

    fn free_bytes(&self, path: &Path) -> DiskResult<u64> {
        let stat = rustix::fs::statvfs(path)
            .map_err(|error| file("get the free space of", path)(error.into()))?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn nonce(&self) -> u128 {
        Uuid::new_v4().as_u128()
    }

    fn open_log(&self, path: &Path) -> DiskResult<RocksLog> {
        RocksLog::open(&options::log(&self.cache), path)
    }

    fn open_state(&self, path: &Path) -> DiskResult<RocksState> {
        RocksState::open(&options::state(&self.cache), path)
    }

    fn peek_state(&self, path: &Path, keys: &[&[u8]]) -> DiskResult<Vec<Option<Vec<u8>>>> {
        let db = read_only(&self.cache, path)?;
        keys.iter().map(|key| db.get(key).map_err(rocks("read", path))).collect()
    }

    fn verify_state(&self, path: &Path) -> DiskResult<()> {
        // Use a separate cache. A snapshot shares its files with the tables in use, so a block in
        // the common cache would hide a corrupt block on the disk.
        let db = read_only(&Cache::new_lru_cache(VERIFY_CACHE_BYTES), path)?;
        let mut read = ReadOptions::default();
        read.set_verify_checksums(true);
        // Reading a whole state must not fill the cache.
        read.fill_cache(false);
        let mut rows = db.raw_iterator_opt(read);
        rows.seek_to_first();
        while rows.valid() {
            rows.next();
        }
        rows.status().map_err(rocks("verify", path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_allocated_on_a_file_system_without_fallocate() {
        for (errno, expected) in
            [(Errno::OPNOTSUPP, Some(10_000)), (Errno::NOSYS, Some(10_000)), (Errno::NOSPC, None)]
        {
            let out = tempfile::tempfile().expect("a file can be made");
            let allocated = finish_allocation(&out, 10_000, Err(errno));
            assert_eq!(
                allocated.ok().map(|()| out.metadata().expect("it is open").len()),
                expected,
                "{errno}"
            );
        }
    }
}
