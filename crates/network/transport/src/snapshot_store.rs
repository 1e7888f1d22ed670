//! Implements `SnapshotFiles` for the real store.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raftgrid_base::BoxError;
use raftgrid_raft_driver::{Index, Snapshot, Term};
use raftgrid_store::{Disk, SnapshotReader, SnapshotStore, Staging};

use crate::snapshots::{SnapshotFile, SnapshotFiles, SnapshotSink, SnapshotSource};

/// The snapshots of a store, for the transport and the service.
pub struct StoredSnapshots<D: Disk> {
    store: SnapshotStore<D>,
    bytes_read: Arc<AtomicU64>,
}

impl<D: Disk> StoredSnapshots<D> {
    pub fn new(store: SnapshotStore<D>) -> Self {
        Self { store, bytes_read: Arc::default() }
    }

    /// Returns the bytes of all snapshots that were read for sending.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }
}

impl<D: Disk + Send + Sync + 'static> SnapshotFiles for StoredSnapshots<D> {
    fn open(&self, name: &str) -> Result<Box<dyn SnapshotSource>, BoxError> {
        let reader = self.store.open(name)?;
        Ok(Box::new(Outbound { reader, bytes_read: self.bytes_read.clone() }))
    }

    fn begin(&self, index: Index, term: Term) -> Result<Box<dyn SnapshotSink>, BoxError> {
        let staging = self.store.stage(index, term)?;
        Ok(Box::new(Inbound { staging }))
    }
}

struct Outbound<D: Disk> {
    reader: SnapshotReader<D>,
    bytes_read: Arc<AtomicU64>,
}

impl<D: Disk + Send + Sync> SnapshotSource for Outbound<D> {
    fn files(&self) -> Vec<SnapshotFile> {
        let files = self.reader.files().iter();
        files.map(|file| SnapshotFile { name: file.name.clone(), bytes: file.bytes }).collect()
    }

    fn read(&mut self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, BoxError> {
        let data = self.reader.read(file, offset, length)?;
        self.bytes_read.fetch_add(data.len() as u64, Ordering::Relaxed);
        Ok(data)
    }
}

struct Inbound<D: Disk> {
    staging: Staging<D>,
}

impl<D: Disk + Send + Sync> SnapshotSink for Inbound<D> {
    fn write(&mut self, file: &str, offset: u64, data: &[u8]) -> Result<(), BoxError> {
        Ok(self.staging.write(file, offset, data)?)
    }

    fn finish(self: Box<Self>) -> Result<Snapshot, BoxError> {
        Ok(self.staging.finish()?)
    }
}
