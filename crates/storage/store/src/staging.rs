//! Receives a snapshot in chunks, and turns it into a state directory when it is complete.

use std::collections::BTreeMap;
use std::path::PathBuf;

use raftgrid_base::mutant;
use raftgrid_raft_driver::{Index, Snapshot, SnapshotMeta, Term};

use crate::applied_state::AppliedState;
use crate::disk::Disk;
use crate::error::StoreError;
use crate::layout::{Layout, SNAPSHOT_META, is_plain_name, staging_name, state_name};
use crate::limits::SNAPSHOT_FILES_MAX;

/// A snapshot that is being received. If it is dropped before `finish`, its files are removed.
pub struct Staging<D: Disk> {
    disk: D,
    layout: Layout,
    path: PathBuf,
    nonce: u128,
    announced: (Index, Term),
    received: BTreeMap<String, u64>,
    finished: bool,
}

impl<D: Disk> Staging<D> {
    pub(crate) fn begin(
        disk: D,
        layout: Layout,
        index: Index,
        term: Term,
    ) -> Result<Self, StoreError> {
        if index == 0 || term == 0 {
            return Err(StoreError::Staged {
                cause: "the sender announced no index or no term".into(),
            });
        }
        let nonce = disk.nonce();
        let path = layout.entry(&staging_name(nonce));
        disk.create_dir(&path)?;
        let received = BTreeMap::new();
        Ok(Self { disk, layout, path, nonce, announced: (index, term), received, finished: false })
    }

    /// Returns how many bytes of `file` were received. The sender continues there.
    pub fn received(&self, file: &str) -> u64 {
        self.received.get(file).copied().unwrap_or(0)
    }

    /// Writes the next chunk of `file`. The caller has verified its checksum. Refuses a chunk that
    /// leaves a gap or repeats bytes.
    pub fn write(&mut self, file: &str, offset: u64, data: &[u8]) -> Result<(), StoreError> {
        let refused = |cause: String| Err(StoreError::Staged { cause });
        if !is_plain_name(file) || file == SNAPSHOT_META {
            return refused(format!("{file:?} is not a plain file name"));
        }
        if !self.received.contains_key(file) && self.received.len() >= SNAPSHOT_FILES_MAX {
            return refused(format!("it has more than {SNAPSHOT_FILES_MAX} files"));
        }
        let length = self.received(file);
        if offset != length {
            return refused(format!(
                "a chunk of {file} starts at {offset}, but {length} bytes were received"
            ));
        }
        self.disk.write_at(&self.path.join(file), offset, data)?;
        self.received.insert(file.to_owned(), length + data.len() as u64);
        Ok(())
    }

    /// Checks every block and the announced position, makes the files durable and gives the
    /// directory its final name. The name then goes into `MsgSnapshot`. Blocks until the whole
    /// state is read.
    pub fn finish(mut self) -> Result<Snapshot, StoreError> {
        let (index, term) = self.announced;
        let corrupt = |cause: String| StoreError::Staged { cause };
        // If a peer sent invalid bytes, only the transfer fails, not this replica.
        if !mutant::on("snapshot_not_verified") {
            self.disk.verify_state(&self.path).map_err(|error| corrupt(error.to_string()))?;
        }
        let applied_state = AppliedState::peek(&self.disk, &self.path)
            .map_err(|error| corrupt(error.to_string()))?;
        let applied_state =
            applied_state.ok_or_else(|| corrupt("its position is invalid".into()))?;
        if applied_state.applied != (index, term) {
            return Err(corrupt(format!(
                "{:?} was announced, but {:?} arrived",
                (index, term),
                applied_state.applied
            )));
        }
        let conf = applied_state.conf.ok_or_else(|| corrupt("it has no configuration".into()))?;
        if !mutant::on("snapshot_files_not_fsynced") {
            for entry in self.disk.list(&self.path)? {
                self.disk.sync_file(&self.path.join(entry.name))?;
            }
            self.disk.sync_dir(&self.path)?;
        }
        let name = state_name(index, self.nonce);
        self.disk.rename(&self.path, &self.layout.entry(&name))?;
        self.finished = true;
        if !mutant::on("directory_not_fsynced") {
            self.disk.sync_dir(&self.layout.root)?;
        }
        Ok(Snapshot { meta: SnapshotMeta { index, term, conf }, name })
    }
}

impl<D: Disk> Drop for Staging<D> {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the next boot removes the directory.
            let _ = self.disk.remove_dir(&self.path);
        }
    }
}
