//! The interface through which the streams read and write snapshots. `StoredSnapshots` implements
//! it for the real store.

use raftgrid_base::BoxError;
use raftgrid_raft_driver::{Index, Snapshot, Term};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    /// A file name without a directory.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
}

/// Opens snapshots for sending and creates new ones for receiving. All methods block. Errors are
/// complete messages: "failed to …".
pub trait SnapshotFiles: Send + Sync {
    /// Opens the snapshot with this name. Its files are kept as long as the source exists.
    fn open(&self, name: &str) -> Result<Box<dyn SnapshotSource>, BoxError>;
    /// Creates the place for an incoming snapshot of this index and term.
    fn begin(&self, index: Index, term: Term) -> Result<Box<dyn SnapshotSink>, BoxError>;
}

/// A snapshot that is being sent.
pub trait SnapshotSource: Send {
    fn files(&self) -> Vec<SnapshotFile>;
    /// Reads up to `length` bytes of `file` from `offset`. Returns no bytes at the end of the file.
    fn read(&mut self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, BoxError>;
}

/// A snapshot that is being received, possibly over several streams. Dropping it removes its files.
pub trait SnapshotSink: Send {
    /// Appends verified bytes to `file`. `offset` is the number of bytes written to it so far.
    fn write(&mut self, file: &str, offset: u64, data: &[u8]) -> Result<(), BoxError>;
    /// Verifies the complete snapshot and makes it durable.
    fn finish(self: Box<Self>) -> Result<Snapshot, BoxError>;
}
