//! A private directory in TMPDIR for the plain text of backups.
//!
//! It is removed when it is dropped. After `kill -9`, the next process that makes such a directory
//! removes it.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_terminal::interrupt::clean_up_and_exit_on_interrupt;
use tempfile::TempDir;

/// How often an interrupted command tries to remove its scratch directory.
const SCRATCH_REMOVALS_MAX: u32 = 10;

const PREFIX: &str = "gridctl-scratch-";

pub struct Scratch {
    folder: TempDir,
    /// Shows other processes that the directory is in use.
    _lock: File,
}

impl Scratch {
    pub fn new() -> Result<Self> {
        for entry in fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                // This fails if another process removes it at the same time.
                let _ = remove_if_abandoned(&entry.path());
            }
        }
        let private = Permissions::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(private)
            .tempdir()
            .map_err(unusable)?;
        let lock = File::open(folder.path()).map_err(unusable)?;
        lock.lock().map_err(unusable)?;
        Ok(Self { folder, _lock: lock })
    }

    /// Lets Ctrl-C and SIGTERM remove the directory and end the process. Call it once per process,
    /// and instead of `exit_on_interrupt`.
    pub fn remove_on_interrupt(&self) {
        let path = self.path().to_path_buf();
        clean_up_and_exit_on_interrupt(move || {
            // The command may still add files, which makes a removal fail.
            for _ in 0..SCRATCH_REMOVALS_MAX {
                let _ = fs::remove_dir_all(&path);
            }
        });
    }

    pub(crate) fn path(&self) -> &Path {
        self.folder.path()
    }

    /// An empty directory that is removed when it is dropped.
    pub(crate) fn subfolder(&self) -> Result<TempDir> {
        tempfile::tempdir_in(self.path()).map_err(unusable)
    }
}

fn unusable(error: io::Error) -> Failure {
    Failure::new(
        format!("failed to make a scratch directory: {error}"),
        "another directory in TMPDIR",
    )
}

fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let about = fs::symlink_metadata(path)?;
    if !about.is_dir() || about.uid() != rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    // An empty directory may be so new that its process hasn't locked it yet.
    let lock = File::open(path)?;
    if lock.try_lock().is_ok() && fs::read_dir(path)?.next().is_some() {
        fs::remove_dir_all(path)?;
    }
    Ok(())
}
