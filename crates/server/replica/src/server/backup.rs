//! Opens this replica's snapshots for backups. A snapshot's files are kept while it is open.

use raftgrid_store::{Disk, SnapshotReader, SnapshotStore, StoreError};

use crate::ports::{CallError, SnapshotDownload};

/// Opens the newest snapshot. Fails if its index is below the argument. Blocks on the disk.
pub(crate) type OpenSnapshot =
    Box<dyn Fn(u64) -> Result<Box<dyn SnapshotDownload>, CallError> + Send + Sync>;

pub(crate) fn snapshot_opener<D: Disk>(snapshots: SnapshotStore<D>) -> OpenSnapshot {
    Box::new(move |min_index| {
        let newest = snapshots.newest().filter(|snapshot| snapshot.meta.index >= min_index);
        let newest = newest.ok_or_else(|| {
            CallError::NotFound(format!(
                "this replica has no snapshot at index {min_index} or above"
            ))
        })?;
        Ok(Box::new(StoredSnapshot { reader: snapshots.open(&newest.name).map_err(store_failed)? }))
    })
}

struct StoredSnapshot<D: Disk> {
    reader: SnapshotReader<D>,
}

impl<D: Disk> SnapshotDownload for StoredSnapshot<D> {
    fn index_and_term(&self) -> (u64, u64) {
        let meta = &self.reader.snapshot().meta;
        (meta.index, meta.term)
    }

    fn files(&self) -> Vec<(String, u64)> {
        self.reader.files().iter().map(|file| (file.name.clone(), file.bytes)).collect()
    }

    fn read(&mut self, file: &str, offset: u64, length: usize) -> Result<Vec<u8>, CallError> {
        self.reader.read(file, offset, length).map_err(store_failed)
    }
}

fn store_failed(error: StoreError) -> CallError {
    match error {
        StoreError::NoSnapshot { .. } => CallError::NotFound(error.to_string()),
        other => CallError::Internal(other.to_string()),
    }
}
