//! Carries out one order on a thread of its own: copies the files, and uploads the copies. The
//! program may overwrite or delete its files during the upload. Without room for copies, it uploads
//! the files themselves, and fails if they change.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_base::hex;
use raftgrid_checkpoints::core::listing::Entry;
use raftgrid_checkpoints::core::manifest::{Chunk, Stored};
use raftgrid_checkpoints::core::messages::{Upload, Wanted};
use raftgrid_checkpoints::core::paths;
use raftgrid_checkpoints::files::chunks::{copy, entry_of_file, open_regular, read_chunk, sha256};
use raftgrid_checkpoints::files::scan::locate;
use raftgrid_checkpoints::limits::CHUNK_BYTES;
use raftgrid_proto::checkpoints::{CHUNK_KIND, chunk_name};
use raftgrid_proto::v1::ArtifactInfo;
use tempfile::TempPath;

use crate::control_plane::{ControlPlane, ControlPlaneError};
use crate::files::disk;
use crate::limits::CHUNK_TRANSFERS;
use crate::machine::task_user::{TaskUser, act_as};
use crate::parallel;

/// Stores chunks under the names of one checkpoint folder.
#[derive(Clone)]
pub(super) struct ChunkStore {
    pub(super) control_plane: Arc<dyn ControlPlane>,
    pub(super) owner: String,
}

impl ChunkStore {
    /// Sends the bytes only if the cluster doesn't have them.
    pub(super) fn put(&self, bytes: &[u8]) -> Result<Chunk, ControlPlaneError> {
        let sha256 = sha256(bytes);
        let name = chunk_name(&self.owner, &sha256);
        let is_same =
            |info: &ArtifactInfo| info.kind == CHUNK_KIND && hex::encode(&info.digest) == sha256;
        let id = match self.control_plane.stat_artifact(&name).ok().filter(is_same) {
            Some(info) => info.artifact_id,
            None => self.control_plane.put_chunk(&name, bytes)?,
        };
        let no_number = |_| ControlPlaneError::Internal(format!("`{id}` is no artifact id"));
        Ok(Chunk { artifact_id: id.parse().map_err(no_number)?, sha256 })
    }
}

pub(super) struct Uploader {
    pub(super) store: ChunkStore,
    pub(super) root: PathBuf,
    /// The folder for the copies.
    pub(super) copies: PathBuf,
    pub(super) user: Option<TaskUser>,
    pub(super) wanted: Vec<Wanted>,
}

#[derive(Default)]
struct Progress {
    /// `None` while the files are being copied.
    upload: Mutex<Option<Upload>>,
    changed: Condvar,
}

impl Progress {
    fn set(&self, upload: Upload) {
        *self.upload.lock() = Some(upload);
        self.changed.notify_all();
    }
}

/// Dropping it cancels the upload after the current chunks.
pub(super) struct RunningUpload(Arc<Progress>);

impl RunningUpload {
    /// Returns `None` until all files are copied.
    pub(super) fn progress(&self) -> Option<Upload> {
        self.0.upload.lock().clone()
    }

    /// Returns when all files are copied, or after `timeout`.
    pub(super) fn wait_for_copies(&self, timeout: Duration) {
        self.0.changed.wait_while_for(&mut self.0.upload.lock(), |it| it.is_none(), timeout);
    }
}

struct FileCopy {
    path: String,
    entry: Entry,
    /// `None` if there was no room for it.
    file: Option<TempPath>,
}

impl Uploader {
    pub(super) fn start(self) -> RunningUpload {
        let progress = Arc::new(Progress::default());
        if self.wanted.is_empty() {
            progress.set(Upload::Done(BTreeMap::new()));
            return RunningUpload(progress);
        }
        let shared = progress.clone();
        let started = std::thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
            let result = self.run(&shared);
            shared.set(result.map_or_else(|error| Upload::Failed(error.to_string()), Upload::Done));
        });
        if let Err(error) = started {
            progress.set(Upload::Failed(format!("failed to start a thread: {error}")));
        }
        RunningUpload(progress)
    }

    fn run(&self, progress: &Arc<Progress>) -> io::Result<BTreeMap<String, Stored>> {
        let copies = self.copy_all()?;
        progress.set(Upload::Running);
        let mut pieces = Vec::new();
        for (number, copy) in copies.iter().enumerate() {
            let count = copy.entry.file_bytes().unwrap_or_default().div_ceil(CHUNK_BYTES);
            pieces.extend((0..count).map(|index| (number, index)));
        }
        let chunks = parallel::try_map(&pieces, CHUNK_TRANSFERS, |(number, index)| {
            if Arc::strong_count(progress) == 1 {
                return Err(io::Error::other("the upload was cancelled"));
            }
            let bytes = self.read(&copies[*number], *index)?;
            self.store.put(&bytes).map_err(io::Error::other)
        })?;
        let empty = |copy: FileCopy| (copy.path, Stored { entry: copy.entry, chunks: Vec::new() });
        let mut files: Vec<(String, Stored)> = copies.into_iter().map(empty).collect();
        for ((number, _), chunk) in pieces.into_iter().zip(chunks) {
            files[number].1.chunks.push(chunk);
        }
        Ok(files.into_iter().collect())
    }

    fn read(&self, copy: &FileCopy, index: u64) -> io::Result<Vec<u8>> {
        if let Some(file) = &copy.file {
            return read_chunk(&File::open(file)?, index);
        }
        let source = self.open(&copy.path)?;
        let bytes = read_chunk(&source, index)?;
        if entry_of_file(&source)? != copy.entry {
            return Err(io::Error::other(format!(
                "{} has changed during its upload, and {} has no room for a copy",
                paths::shown(&copy.path),
                self.copies.display()
            )));
        }
        Ok(bytes)
    }

    fn open(&self, path: &str) -> io::Result<File> {
        act_as(self.user.as_ref(), || open_regular(&locate(&self.root, path)))
    }

    fn copy_all(&self) -> io::Result<Vec<FileCopy>> {
        // A full disk would break the program's own next save.
        let bytes = self.wanted.iter().map(|wanted| wanted.bytes).fold(0, u64::saturating_add);
        let has_room = disk::fits(&self.copies, bytes);
        let mut copies = Vec::new();
        for wanted in &self.wanted {
            // A log may grow during the upload.
            let needs_copy = has_room || (!wanted.is_required && wanted.bytes < CHUNK_BYTES);
            let copy = if needs_copy { self.copy_one(wanted) } else { self.in_place(wanted) };
            match copy {
                Ok(copy) => copies.push(copy),
                Err(error) if !wanted.is_required && is_passing(&error) => {}
                Err(error) => {
                    let path = paths::shown(&wanted.path);
                    return Err(io::Error::other(format!("failed to copy {path}: {error}")));
                }
            }
        }
        Ok(copies)
    }

    fn copy_one(&self, wanted: &Wanted) -> io::Result<FileCopy> {
        let source = self.open(&wanted.path)?;
        let (mut target, file) = tempfile::NamedTempFile::new_in(&self.copies)?.into_parts();
        let (entry, is_unchanged) = copy(&source, &mut target)?;
        // The beginning of a log is still right when the log has grown.
        let is_log = !wanted.is_required && paths::is_side_file(&wanted.path);
        if !is_unchanged && !is_log {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "it has changed"));
        }
        Ok(FileCopy { path: wanted.path.clone(), entry, file: Some(file) })
    }

    fn in_place(&self, wanted: &Wanted) -> io::Result<FileCopy> {
        let entry = entry_of_file(&self.open(&wanted.path)?)?;
        Ok(FileCopy { path: wanted.path.clone(), entry, file: None })
    }
}

/// Whether the program has only changed or deleted the file.
fn is_passing(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::NotFound)
}
