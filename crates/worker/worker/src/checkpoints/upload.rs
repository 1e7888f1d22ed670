//! Carries out one order on a thread of its own: captures the files, and uploads them. The program
//! may overwrite or delete its files during the upload.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use raftgrid_checkpoints::core::messages::{Upload, Uploaded, Wanted};
use raftgrid_checkpoints::files::capture::{
    Capture, CaptureError, Captured, Copying, is_large_log,
};
use raftgrid_proto::v1::{HoldPurpose, Holder};
use raftgrid_trees::files::open_regular;
use raftgrid_trees::{KnownPieces, Link, NewFile, Pace, Piece, Priority, TransferError, Writer};

use super::attempt::CheckpointAttempt;
use crate::control_plane::ControlPlane;
use crate::executor::LeaseId;
use crate::files::disk;
use crate::machine::task_user::{TaskUser, act_as};
use crate::table::TaskTable;

#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Capture(#[from] CaptureError),
    #[error("{0}, and {1} has no room for a copy")]
    NoRoom(CaptureError, String),
    #[error(transparent)]
    Transfer(TransferError),
}

impl From<TransferError> for UploadError {
    fn from(error: TransferError) -> Self {
        let TransferError::File { path, cause } = error else { return Self::Transfer(error) };
        let other = |cause| Self::Transfer(TransferError::File { path, cause });
        cause.downcast().map_or_else(other, Self::Capture)
    }
}

/// An attempt's way to the cluster for its snapshots.
#[derive(Clone)]
pub(super) struct Uplink {
    control_plane: Arc<dyn ControlPlane>,
    table: Arc<TaskTable>,
    lease: LeaseId,
}

impl Uplink {
    pub(super) fn new(attempt: CheckpointAttempt<'_>) -> Self {
        let table = attempt.shared.table.clone();
        Self { control_plane: attempt.control_plane(), table, lease: attempt.lease.clone() }
    }

    pub(super) fn writer<'a>(&'a self, pace: &'a dyn Pace) -> Writer<'a> {
        let store = self.control_plane.store();
        let holder = Holder {
            task_id: self.lease.task_id.clone(),
            lease_epoch: self.lease.epoch,
            purpose: HoldPurpose::HOLD_CHECKPOINTS,
            ..Holder::default()
        };
        let priority = Priority::Checkpoints;
        let link = Link { transfers: &self.table.transfers, store, priority, pace };
        Writer { link, holder, is_private: false }
    }
}

/// What the uploads of one attempt share.
#[derive(Default)]
pub(super) struct Uploads {
    /// Held while chunks are sent. So a cancelled upload ends before the next one begins.
    turn: Mutex<()>,
    /// A file has changed while it was read in its place.
    must_copy: AtomicBool,
}

pub(super) struct Uploader {
    pub(super) uplink: Uplink,
    pub(super) root: PathBuf,
    /// The folder for the copies.
    pub(super) copies: PathBuf,
    pub(super) user: Option<TaskUser>,
    pub(super) wanted: Vec<Wanted>,
    pub(super) uploads: Arc<Uploads>,
}

#[derive(Default)]
struct Progress {
    /// `None` while the files are being captured.
    upload: Mutex<Option<Upload>>,
    changed: Condvar,
    is_cancelled: AtomicBool,
}

impl Progress {
    fn set(&self, upload: Upload) {
        *self.upload.lock() = Some(upload);
        self.changed.notify_all();
    }
}

impl Pace for Progress {
    fn proceed(&self, _bytes: u64) -> Result<(), TransferError> {
        if self.is_cancelled.load(Ordering::Relaxed) {
            Err(TransferError::Cancelled)
        } else {
            Ok(())
        }
    }
}

/// Dropping it cancels the upload, which then frees its copies.
pub(super) struct RunningUpload(Arc<Progress>);

impl RunningUpload {
    /// Returns `None` until all files are captured.
    pub(super) fn progress(&self) -> Option<Upload> {
        self.0.upload.lock().clone()
    }

    /// Returns when all files are captured, or after `timeout`.
    pub(super) fn wait_for_copies(&self, timeout: Duration) {
        self.0.changed.wait_while_for(&mut self.0.upload.lock(), |it| it.is_none(), timeout);
    }
}

impl Drop for RunningUpload {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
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

    fn run(&self, progress: &Progress) -> Result<BTreeMap<String, Uploaded>, UploadError> {
        let open = |location: &Path| act_as(self.user.as_ref(), || open_regular(location));
        let copying = self.copying();
        let mut capture = Capture::new(&self.root, &self.copies, &open, copying);
        for wanted in &self.wanted {
            progress.proceed(0)?;
            capture.add(wanted).or_else(|it| if wanted.is_required { Err(it) } else { Ok(()) })?;
        }
        progress.set(Upload::Running);
        let _turn = self.uploads.turn.lock();
        self.send(&capture, progress).map_err(|error| match error {
            UploadError::Capture(error) if copying == Copying::None => {
                UploadError::NoRoom(error, self.copies.display().to_string())
            }
            other => other,
        })
    }

    /// An open file keeps its space after its deletion, so it needs as much room as a copy.
    fn copying(&self) -> Copying {
        let sizes = self.wanted.iter().filter(|it| !is_large_log(it)).map(|wanted| wanted.bytes);
        match disk::fits(&self.copies, sizes.fold(0, u64::saturating_add)) {
            false => Copying::None,
            true if self.uploads.must_copy.load(Ordering::Relaxed) => Copying::All,
            true => Copying::Needed,
        }
    }

    fn send(
        &self,
        capture: &Capture<'_>,
        progress: &Progress,
    ) -> Result<BTreeMap<String, Uploaded>, UploadError> {
        let files = capture.files().iter().map(|Captured { wanted, entry, .. }| NewFile {
            path: &wanted.path,
            bytes: entry.file_bytes().unwrap_or_default(),
            is_optional: !wanted.is_required,
        });
        let read = |index: usize, offset: u64, buffer: &mut [u8]| {
            capture.read(index, offset, buffer).map_err(|error| {
                let has_changed = matches!(error, CaptureError::Changed(_));
                self.uploads.must_copy.fetch_or(has_changed, Ordering::Relaxed);
                io::Error::other(error)
            })
        };
        // Only the first member knows which pieces the cluster still keeps.
        let known = KnownPieces::default();
        let all = self.uplink.writer(progress).files(&Vec::from_iter(files), &read, &known)?;
        let uploaded = |(file, pieces): (&Captured, Option<Vec<Piece>>)| {
            Some((
                file.wanted.path.clone(),
                Uploaded { entry: file.entry.clone(), pieces: pieces? },
            ))
        };
        Ok(capture.files().iter().zip(all).filter_map(uploaded).collect())
    }
}
