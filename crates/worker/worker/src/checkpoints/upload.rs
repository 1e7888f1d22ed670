//! Carries out one order on a thread of its own: copies the files, and uploads the copies. The
//! program may overwrite or delete its files during the upload. Without room for copies, it uploads
//! the files themselves, and fails if they change. So it does with large logs, which only grow.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_base::hex;
use raftgrid_checkpoints::core::listing::Entry;
use raftgrid_checkpoints::core::manifest::Chunk;
use raftgrid_checkpoints::core::messages::{Upload, Uploaded, Wanted};
use raftgrid_checkpoints::core::paths;
use raftgrid_checkpoints::files::chunks::{copy, entry_of_file, open_regular, read_chunk, sha256};
use raftgrid_checkpoints::files::scan::locate;
use raftgrid_checkpoints::limits::{BACKLOG_BYTES, CHUNK_BYTES};
use raftgrid_proto::checkpoints::{CHUNK_KIND, chunk_name};
use raftgrid_proto::v1::ArtifactInfo;
use tempfile::{TempDir, TempPath};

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
    /// Held while chunks are sent. So a cancelled upload ends before the next one begins.
    pub(super) link: Arc<Mutex<()>>,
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

/// Dropping it deletes its copies, and cancels the upload after the current chunks.
pub(super) struct RunningUpload {
    progress: Arc<Progress>,
    _copies: Option<TempDir>,
}

impl RunningUpload {
    /// Returns `None` until all files are copied.
    pub(super) fn progress(&self) -> Option<Upload> {
        self.progress.upload.lock().clone()
    }

    /// Returns when all files are copied, or after `timeout`.
    pub(super) fn wait_for_copies(&self, timeout: Duration) {
        let Progress { upload, changed } = &*self.progress;
        changed.wait_while_for(&mut upload.lock(), |it| it.is_none(), timeout);
    }
}

struct FileCopy<'a> {
    wanted: &'a Wanted,
    entry: Entry,
    /// `None` if the file is read in its place.
    file: Option<TempPath>,
}

impl Uploader {
    pub(super) fn start(self) -> RunningUpload {
        let progress = Arc::new(Progress::default());
        if self.wanted.is_empty() {
            progress.set(Upload::Done(BTreeMap::new()));
            return RunningUpload { progress, _copies: None };
        }
        // On a full disk, it goes on without copies.
        let copies = TempDir::new_in(&self.copies).ok();
        let folder = copies.as_ref().map(|copies| copies.path().to_owned());
        let shared = progress.clone();
        let started = std::thread::Builder::new().name("checkpoint".to_owned()).spawn(move || {
            let result = self.run(folder.as_deref(), &shared);
            shared.set(result.map_or_else(|error| Upload::Failed(error.to_string()), Upload::Done));
        });
        if let Err(error) = started {
            progress.set(Upload::Failed(format!("failed to start a thread: {error}")));
        }
        RunningUpload { progress, _copies: copies }
    }

    fn run(
        &self,
        folder: Option<&Path>,
        progress: &Arc<Progress>,
    ) -> io::Result<BTreeMap<String, Uploaded>> {
        let copies = self.copy_all(folder)?;
        progress.set(Upload::Running);
        let _link = self.link.lock();
        let mut pieces = Vec::new();
        for (number, copy) in copies.iter().enumerate() {
            let count = copy.entry.file_bytes().unwrap_or_default().div_ceil(CHUNK_BYTES);
            pieces.extend((0..count).map(|index| (number, index)));
        }
        let chunks = parallel::try_map(&pieces, CHUNK_TRANSFERS, |(number, index)| {
            if Arc::strong_count(progress) == 1 {
                return Err(io::Error::other("the upload was cancelled"));
            }
            match self.read(&copies[*number], *index) {
                Ok(bytes) => self.store.put(&bytes).map(Some).map_err(io::Error::other),
                Err(error) if copies[*number].wanted.is_required => Err(error),
                Err(_) => Ok(None),
            }
        })?;
        let mut chunks_of_files = vec![Vec::new(); copies.len()];
        for ((number, _), chunk) in pieces.into_iter().zip(chunks) {
            chunks_of_files[number].push(chunk);
        }
        let whole = |(copy, chunks): (FileCopy<'_>, Vec<Option<Chunk>>)| {
            let chunks = chunks.into_iter().collect::<Option<_>>()?;
            Some((copy.wanted.path.clone(), Uploaded { entry: copy.entry, chunks }))
        };
        Ok(copies.into_iter().zip(chunks_of_files).filter_map(whole).collect())
    }

    fn read(&self, copy: &FileCopy<'_>, index: u64) -> io::Result<Vec<u8>> {
        let total_bytes = copy.entry.file_bytes().unwrap_or_default();
        if let Some(file) = &copy.file {
            return read_chunk(&File::open(file)?, index, total_bytes);
        }
        let source = self.open(&copy.wanted.path)?;
        let bytes = read_chunk(&source, index, total_bytes)?;
        if !copy.wanted.is_growing && entry_of_file(&source)? != copy.entry {
            return Err(io::Error::other(format!(
                "{} has changed during its upload, and {} has no room for a copy",
                paths::shown(&copy.wanted.path),
                self.copies.display()
            )));
        }
        Ok(bytes)
    }

    fn open(&self, path: &str) -> io::Result<File> {
        act_as(self.user.as_ref(), || open_regular(&locate(&self.root, path)))
    }

    fn copy_all(&self, folder: Option<&Path>) -> io::Result<Vec<FileCopy<'_>>> {
        let is_large_log = |wanted: &Wanted| wanted.is_growing && wanted.bytes > BACKLOG_BYTES;
        let sizes = self.wanted.iter().filter(|it| !is_large_log(it)).map(|wanted| wanted.bytes);
        // A full disk would break the program's own next save.
        let folder = folder.filter(|it| disk::fits(it, sizes.fold(0, u64::saturating_add)));
        let mut copies = Vec::new();
        for wanted in &self.wanted {
            match self.copy_one(wanted, folder.filter(|_| !is_large_log(wanted))) {
                Ok(copy) => copies.push(copy),
                Err(_) if !wanted.is_required => {}
                Err(error) => {
                    let path = paths::shown(&wanted.path);
                    return Err(io::Error::other(format!("failed to copy {path}: {error}")));
                }
            }
        }
        Ok(copies)
    }

    fn copy_one<'a>(&self, wanted: &'a Wanted, folder: Option<&Path>) -> io::Result<FileCopy<'a>> {
        let source = self.open(&wanted.path)?;
        let Some(folder) = folder else {
            return Ok(FileCopy { wanted, entry: entry_of_file(&source)?, file: None });
        };
        let (mut target, file) = tempfile::NamedTempFile::new_in(folder)?.into_parts();
        let (entry, is_unchanged) = copy(&source, &mut target)?;
        if !is_unchanged && !wanted.is_growing {
            return Err(io::Error::other("it has changed"));
        }
        Ok(FileCopy { wanted, entry, file: Some(file) })
    }
}
