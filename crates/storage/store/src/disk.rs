//! The storage interface of the store: a directory tree with two kinds of databases in it.
//!
//! `RocksDisk` (crate `store-rocks`) is the real implementation. The simulator has its own.
//!
//! If a call is documented as durable, its effect survives a power cut once the call has returned.
//! A power cut may undo all other effects. But it never splits a batch, and never changes the order
//! of batches in one database. The store does not retry after an error: a failed write or fsync
//! ends the process.

use std::path::Path;
use std::sync::Arc;

pub use raftgrid_base::rows::{Direction, Visit};

/// Kinds of storage errors that the store treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskErrorKind {
    /// A checksum is wrong, or a database is inconsistent.
    Corrupted,
    /// The database is already open, in this or another process.
    Locked,
    /// The disk is full.
    NoSpace,
    /// A file or directory does not exist.
    Missing,
    /// Anything else.
    Other,
}

/// An error of the storage.
#[derive(Clone, Debug, thiserror::Error)]
#[error("failed to {action} {path}: {cause}")]
pub struct DiskError {
    pub kind: DiskErrorKind,
    /// The failed action, such as "write".
    pub action: &'static str,
    /// The file, directory or database.
    pub path: String,
    /// The message of the underlying error.
    pub cause: String,
}

pub type DiskResult<T> = Result<T, DiskError>;

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirEntry {
    /// Name without the directory.
    pub name: String,
    pub is_dir: bool,
    /// Length of a file in bytes, or 0 for a directory.
    pub bytes: u64,
}

/// One operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Writes a row: key and value.
    Put(Vec<u8>, Vec<u8>),
    /// Deletes the row with this key, if it exists.
    Delete(Vec<u8>),
    /// Deletes the rows with keys in `.0 .. .1`.
    DeleteRange(Vec<u8>, Vec<u8>),
}

/// Operations that become visible together, and durable together. Later ones override earlier ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub ops: Vec<Op>,
}

impl Batch {
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put(key.into(), value.into()));
    }

    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.ops.push(Op::Delete(key.into()));
    }

    /// Deletes the rows with keys in `from..to`.
    pub fn delete_range(&mut self, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        self.ops.push(Op::DeleteRange(from.into(), to.into()));
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// Reads rows. A scan sees the database at one point in time.
pub trait DbRead: Send + Sync + 'static {
    /// Returns the value of `key`, if the row exists.
    fn get(&self, key: &[u8]) -> DiskResult<Option<Vec<u8>>>;
    /// Like `get` for each key.
    fn get_many(&self, keys: &[Vec<u8>]) -> DiskResult<Vec<Option<Vec<u8>>>> {
        keys.iter().map(|key| self.get(key)).collect()
    }
    /// Visits the rows with keys in `from..to`. Visits nothing if `from >= to`.
    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        direction: Direction,
        visit: Visit<'_>,
    ) -> DiskResult<()>;
}

/// The log's database. It has a write-ahead log: visible writes survive the end of the process at
/// once, and a power cut after `sync`.
pub trait LogDb: DbRead {
    /// Makes the batch visible atomically.
    fn write(&self, batch: &Batch) -> DiskResult<()>;
    /// Returns when every batch written before the call is durable. It may run concurrently with
    /// `write`.
    fn sync(&self) -> DiskResult<()>;
}

/// The tables' database. It has no write-ahead log: a crash may undo the last batches, but never a
/// part of one.
pub trait StateDb: DbRead {
    /// The database at one point in time. It keeps the database open.
    type View: DbRead;

    /// Makes the batch visible atomically.
    fn write(&self, batch: &Batch) -> DiskResult<()>;
    /// Returns the value that would remain after a power cut now.
    fn get_persisted(&self, key: &[u8]) -> DiskResult<Option<Vec<u8>>>;
    /// Makes all batches written so far durable: before it returns if `wait` is set, otherwise in
    /// the background.
    fn flush(&self, wait: bool) -> DiskResult<()>;
    /// Makes a durable and consistent copy in `dir`, which must not exist. The copy contains at
    /// least what was written before the call. It may run concurrently with `write`.
    fn checkpoint(&self, dir: &Path) -> DiskResult<()>;
    /// Returns a view of the current state.
    fn view(self: &Arc<Self>) -> Self::View;
}

/// A storage device. Clones are handles to the same device. The store only uses paths in its own
/// directory.
pub trait Disk: Clone + Send + Sync + 'static {
    type Log: LogDb;
    type State: StateDb;

    /// Creates a directory and its missing parents. Does nothing if it exists.
    fn create_dir(&self, path: &Path) -> DiskResult<()>;
    /// Renames a file or directory. Replaces an existing file with the new name.
    fn rename(&self, from: &Path, to: &Path) -> DiskResult<()>;
    /// Removes a directory and its content. Does nothing if it does not exist.
    fn remove_dir(&self, path: &Path) -> DiskResult<()>;
    /// Removes a file. Does nothing if it does not exist.
    fn remove_file(&self, path: &Path) -> DiskResult<()>;
    /// Returns the entries of a directory, sorted by name. Returns none if it does not exist.
    fn list(&self, path: &Path) -> DiskResult<Vec<DirEntry>>;
    /// Returns the content of a small file, or `None` if it does not exist.
    fn read(&self, path: &Path) -> DiskResult<Option<Vec<u8>>>;
    /// Returns at most `length` bytes from `offset` on, and fewer at the end of the file.
    fn read_at(&self, path: &Path, offset: u64, length: usize) -> DiskResult<Vec<u8>>;
    /// Overwrites bytes in place from `offset` on. Creates the file if it does not exist.
    fn write_at(&self, path: &Path, offset: u64, data: &[u8]) -> DiskResult<()>;
    /// Creates a file that really occupies `bytes` bytes.
    fn allocate(&self, path: &Path, bytes: u64) -> DiskResult<()>;
    /// Makes the content of a file durable.
    fn sync_file(&self, path: &Path) -> DiskResult<()>;
    /// Makes the entries of a directory durable.
    fn sync_dir(&self, path: &Path) -> DiskResult<()>;
    /// Returns the free space for this process at `path`, in bytes.
    fn free_bytes(&self, path: &Path) -> DiskResult<u64>;
    /// Returns a number that was never returned before, on any machine. The simulator draws it from
    /// its seed.
    fn nonce(&self) -> u128;

    /// Opens the log's database, or creates it. Returns `Locked` if it is already open, and
    /// `Corrupted` if its content may be incomplete.
    fn open_log(&self, path: &Path) -> DiskResult<Self::Log>;
    /// Opens the tables' database, or creates it.
    fn open_state(&self, path: &Path) -> DiskResult<Self::State>;
    /// Reads rows of a tables' database that is not open, such as a checkpoint. Does not change its
    /// files.
    fn peek_state(&self, path: &Path, keys: &[&[u8]]) -> DiskResult<Vec<Option<Vec<u8>>>>;
    /// Reads and checks every block of a tables' database that is not open. Does not change its
    /// files.
    fn verify_state(&self, path: &Path) -> DiskResult<()>;
}
