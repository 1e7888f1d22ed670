//! Fetches the files of a snapshot that a member lacks.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use raftgrid_checkpoints::core::known::KnownFiles;
use raftgrid_checkpoints::core::restore::Steps;
use raftgrid_checkpoints::files::restore::{Restore, missing};
use raftgrid_checkpoints::files::scan::scan;
use raftgrid_proto::exit_code;
use raftgrid_trees::files::{Files, LocalFiles};
use raftgrid_trees::{Fetch, Link, OpenTree, Priority, Reader, Team, TransferError, paths};

use super::attempt::CheckpointAttempt;
use crate::files::disk;
use crate::machine::task_user::{TaskUser, act_as};
use crate::process::task_data::{SetupError, os_error};

/// The unit of `st_blocks` (stat(2)).
const BLOCK_BYTES: u64 = 512;

/// Returns the snapshot with this id. The code `DATA` says that it is damaged.
pub(super) fn open(attempt: CheckpointAttempt<'_>, id: u64) -> Result<OpenTree, SetupError> {
    let control_plane = attempt.control_plane();
    let info = attempt.control.retry(|| control_plane.stat_artifact(&id.to_string()))?;
    read(attempt, |reader| reader.open(&info, &attempt.shared.config.checkpoint_dir))
}

/// Opens files with the rights of the task's user, on whatever thread.
struct UserFiles(LocalFiles, Option<TaskUser>);

impl Files for UserFiles {
    fn read(&self, path: &str) -> io::Result<File> {
        act_as(self.1.as_ref(), || self.0.read(path))
    }

    fn write(&self, path: &str) -> io::Result<File> {
        act_as(self.1.as_ref(), || self.0.write(path))
    }
}

pub(super) struct Download<'a> {
    pub(super) attempt: CheckpointAttempt<'a>,
    /// `None` before the first snapshot.
    pub(super) snapshot: Option<&'a OpenTree>,
    pub(super) team: Option<Team<'a>>,
    /// Has the `KnownFiles` of this member's folder between two attempts.
    pub(super) known_files: &'a Path,
}

impl Download<'_> {
    /// Carries out a restore. The code `DATA` says that the snapshot is damaged.
    pub(super) fn run(&self, restore: &Restore<'_>) -> Result<(), SetupError> {
        let attempt = self.attempt;
        let failed = os_error("restore the checkpoints");
        let known = fs::read(self.known_files).ok().and_then(|it| serde_json::from_slice(&it).ok());
        let known = known.unwrap_or_default();
        let steps = attempt.as_user(|| restore.prepare_with(&known)).map_err(&failed)?;
        self.make_room(restore.root, &steps)?;
        if let Some(snapshot) = self.snapshot {
            let paths = Vec::from_iter(missing(&steps).map(|(path, _)| path.as_str()));
            let files =
                Arc::new(UserFiles(LocalFiles(restore.root.to_owned()), attempt.user.cloned()));
            let fetch = Fetch { wanted: restore.tree, missing: &paths, files, team: self.team };
            read(attempt, |reader| reader.fetch(snapshot, &fetch))?;
        }
        attempt.as_user(|| restore.finish(&steps)).map_err(failed)?;
        self.remember(restore, &steps);
        if !steps.set_aside.is_empty() {
            let aside = restore.aside();
            attempt.say(&format!("files that were in the way are now in {}", aside.display()));
        }
        Ok(())
    }

    fn make_room(&self, root: &Path, steps: &Steps) -> Result<(), SetupError> {
        let sizes = missing(steps).filter_map(|(path, stored)| {
            let found = fs::symlink_metadata(paths::locate(root, path));
            let used_bytes = found.map_or(0, |found| found.blocks() * BLOCK_BYTES);
            stored.entry.file_bytes()?.checked_sub(used_bytes)
        });
        let bytes = sizes.fold(0, u64::saturating_add);
        self.attempt.make_room(bytes);
        if !disk::fits(root.parent().unwrap_or(root), bytes) {
            let why = format!("the disk of {} has no room for {bytes} bytes", root.display());
            return Err(SetupError::new(exit_code::TRY_AGAIN, why));
        }
        Ok(())
    }

    /// If this fails, the next restore hashes the files.
    fn remember(&self, restore: &Restore<'_>, steps: &Steps) {
        let _ = self.attempt.as_user(|| scan(restore.root)).and_then(|present| {
            let known = KnownFiles::after_restore(restore.tree, steps, &present);
            fs::write(self.known_files, serde_json::to_vec(&known)?)
        });
    }
}

/// Waits for the cluster, but not for a snapshot that a working cluster can't read.
fn read<T>(
    attempt: CheckpointAttempt<'_>,
    work: impl Fn(Reader<'_>) -> Result<T, TransferError>,
) -> Result<T, SetupError> {
    let CheckpointAttempt { shared, control, .. } = attempt;
    let control_plane = attempt.control_plane();
    let pace = |_: u64| if control.stopped() { Err(TransferError::Cancelled) } else { Ok(()) };
    let store = control_plane.store();
    let priority = Priority::Restore;
    let link = Link { transfers: &shared.table.transfers, store, priority, pace: &pace };
    control.retry(|| match work(Reader { link }) {
        Err(TransferError::Damaged(why)) => Ok(Err(SetupError::new(exit_code::DATA, why))),
        Err(error @ (TransferError::File { .. } | TransferError::NotFound(_))) => {
            let why = format!("failed to restore the checkpoints: {error}");
            Ok(Err(SetupError::new(exit_code::TRY_AGAIN, why)))
        }
        other => Ok(Ok(other?)),
    })?
}
