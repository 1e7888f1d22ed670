//! The folder in which a task with checkpoints runs. Programs put absolute paths into their
//! checkpoints, and send them to other ranks. So it has the same real path on every machine, and in
//! every attempt.
//!
//! All workers of a machine use the same folder. Each attempt holds a shared lock on it, and only a
//! folder without a lock is deleted. systemd-tmpfiles respects this lock, too.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustix::fs::OFlags;
use rustix::process::geteuid;

use super::{disk, folders};
use crate::limits::WORKSPACE_KEPT_MS;

const PREFIX: &str = "raftgrid-job-";
/// How often to open a folder that another worker deletes at the same time.
const OPENS_MAX: usize = 10;

pub(crate) struct Workspace {
    pub(crate) path: PathBuf,
    folder: File,
}

impl Workspace {
    /// Creates the folder for `key` in `base`, unless it exists. `has_task_user` lets other users
    /// pass through it.
    pub(crate) fn open(base: &Path, key: &str, has_task_user: bool) -> io::Result<Self> {
        fs::create_dir_all(base)?;
        let path = base.canonicalize()?.join(format!("{PREFIX}{key}"));
        for _ in 0..OPENS_MAX {
            folders::make_private(&path)?;
            let folder = open_own(&path)?;
            folder.lock_shared()?;
            if is_at(&folder, &path) {
                let mode = if has_task_user { 0o711 } else { 0o700 };
                folder.set_permissions(Permissions::from_mode(mode))?;
                return Ok(Self { path, folder });
            }
        }
        Err(io::Error::other(format!("{} is deleted again and again", path.display())))
    }

    /// Deletes the folder, unless another attempt on this machine still uses it.
    pub(crate) fn remove(self) {
        let path = self.path.clone();
        drop(self);
        remove_unused(&path);
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // Best effort: the time only decides when the folder is deleted.
        let _ = self.folder.set_modified(SystemTime::now());
    }
}

/// Deletes the folders that no attempt uses, if they are old, or if the disk has little room beside
/// `needed` bytes.
pub(crate) fn prune(base: &Path, needed: u64) {
    let is_expendable = |folder: &File| {
        let unused = folder.metadata().and_then(|it| it.modified()).map(|at| at.elapsed());
        let is_old =
            matches!(unused, Ok(Ok(age)) if age > Duration::from_millis(WORKSPACE_KEPT_MS));
        is_old || disk::has_little_to_spare(base, needed)
    };
    all(base).for_each(|path| remove_if(&path, is_expendable));
}

/// Returns the folders of all workers of this machine.
pub(crate) fn all(base: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(base).into_iter().flatten().flatten();
    let ours =
        entries.filter(|it| it.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes()));
    ours.map(|entry| entry.path())
}

/// Deletes a folder, unless an attempt uses it.
pub(crate) fn remove_unused(path: &Path) {
    remove_if(path, |_| true);
}

/// What can't be deleted now is tried again later.
fn remove_if(path: &Path, is_expendable: impl Fn(&File) -> bool) {
    let Ok(folder) = open_own(path) else { return };
    if is_expendable(&folder) && folder.try_lock().is_ok() && is_at(&folder, path) {
        // A new attempt need not wait until a large folder is deleted.
        let aside = path.with_file_name(format!("{PREFIX}old-{}", crate::random::random_token()));
        let _ = fs::rename(path, &aside).and_then(|()| folders::remove(&aside));
    }
}

/// Every user can create a folder or a link in /var/tmp.
fn open_own(path: &Path) -> io::Result<File> {
    let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW;
    let folder = File::options().read(true).custom_flags(flags.bits().cast_signed()).open(path)?;
    if folder.metadata()?.uid() != geteuid().as_raw() {
        return Err(io::Error::other(format!("{} belongs to another user", path.display())));
    }
    Ok(folder)
}

fn is_at(folder: &File, path: &Path) -> bool {
    let inode = |found: io::Result<fs::Metadata>| found.ok().map(|found| found.ino());
    inode(folder.metadata()) == inode(fs::symlink_metadata(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workspace_stays_while_any_attempt_uses_it() {
        let base = tempfile::tempdir().expect("a folder");
        let open = || Workspace::open(base.path(), "key", false).expect("writable");
        let first = open();
        let second = open();
        let path = first.path.clone();
        first.remove();
        prune(base.path(), u64::MAX);
        assert!(path.exists());
        drop(second);
        prune(base.path(), u64::MAX);
        assert_eq!(fs::read_dir(base.path()).expect("readable").count(), 0);
    }

    #[test]
    fn a_link_in_the_place_of_a_workspace_is_refused() {
        let base = tempfile::tempdir().expect("a folder");
        let link = base.path().join(format!("{PREFIX}key"));
        std::os::unix::fs::symlink(base.path(), link).expect("writable");
        assert!(Workspace::open(base.path(), "key", false).is_err());
    }
}
