//! Creates folders, and removes folders of any depth.
//!
//! `std::fs::remove_dir_all` needs a stack frame and an open file for each level. A task that nests
//! folders deeply enough would end the worker with it.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use super::pinned::Pinned;

/// Removes a folder and its contents. Succeeds if there is none.
///
/// It moves the content of each subfolder up into `folder`, so no path gets long. It follows no
/// link, even if a task replaces a subfolder with one at the same time.
pub(crate) fn remove(folder: &Path) -> io::Result<()> {
    match fs::symlink_metadata(folder) {
        Ok(found) if found.is_dir() => {}
        Ok(_) => return fs::remove_file(folder),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    let prefix = crate::random::random_token();
    let mut moved = 0_u64;
    let top = pin_writable(folder)?;
    loop {
        let mut is_empty = true;
        for entry in fs::read_dir(top.path())? {
            let entry = entry?;
            is_empty = false;
            if !entry.file_type()?.is_dir() {
                fs::remove_file(entry.path())?;
                continue;
            }
            let subfolder = pin_writable(&entry.path())?;
            for inner in fs::read_dir(subfolder.path())? {
                let inner = inner?;
                if inner.file_type()?.is_dir() {
                    // A folder can be moved only if it is writable.
                    pin_writable(&inner.path())?;
                    moved += 1;
                    fs::rename(inner.path(), top.path().join(format!("{prefix}-{moved}")))?;
                } else {
                    fs::remove_file(inner.path())?;
                }
            }
            fs::remove_dir(entry.path())?;
        }
        if is_empty {
            return fs::remove_dir(folder);
        }
    }
}

/// Creates an empty folder in place of an old one. If the old one can't be removed, it gets another
/// name, so that it never keeps a worker or a task from starting.
pub(crate) fn make_empty(folder: &Path) -> io::Result<()> {
    if remove(folder).is_err() {
        let mut aside = folder.as_os_str().to_owned();
        aside.push(format!(".old-{}", crate::random::random_token()));
        fs::rename(folder, aside)?;
    }
    make_private(folder)
}

/// Creates a folder that only this user can read, unless it exists. It contains models, logs or the
/// code of jobs.
pub(crate) fn make_private(folder: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Some tools, such as Go's, make their folders read-only.
fn pin_writable(folder: &Path) -> io::Result<Pinned> {
    let pinned = Pinned::folder(folder)?;
    // If this fails, the removal fails and says why.
    let _ = fs::set_permissions(pinned.path(), fs::Permissions::from_mode(0o700));
    Ok(pinned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{CWD, Mode, OFlags, mkdirat, openat};

    /// More levels than a thread's stack has room for.
    const DEPTH: usize = 20_000;

    #[test]
    fn a_folder_is_removed_however_deep_it_is() {
        let outer = tempfile::tempdir().expect("a folder");
        let folder = outer.path().join("deep");
        fs::create_dir(&folder).expect("writable");
        let flags = OFlags::RDONLY | OFlags::DIRECTORY;
        let mut at = openat(CWD, &folder, flags, Mode::empty()).expect("there");
        for _ in 0..DEPTH {
            mkdirat(&at, "d", Mode::RWXU).expect("writable");
            at = openat(&at, "d", flags, Mode::empty()).expect("there");
        }
        remove(&folder).expect("removed");
        assert!(!folder.exists());
        remove(&folder).expect("nothing to remove");
    }

    #[test]
    fn links_are_not_followed_and_read_only_folders_are_removed() {
        let outer = tempfile::tempdir().expect("a folder");
        let folder = outer.path().join("a");
        let kept = outer.path().join("kept");
        fs::create_dir_all(folder.join("b/c/d")).expect("writable");
        fs::create_dir(&kept).expect("writable");
        fs::write(kept.join("file"), "").expect("writable");
        fs::write(folder.join("b/c/file"), "").expect("writable");
        std::os::unix::fs::symlink(&kept, folder.join("b/link")).expect("writable");
        std::os::unix::fs::symlink(&kept, folder.join("link")).expect("writable");
        for name in ["b/c/d", "b/c", "b"] {
            fs::set_permissions(folder.join(name), fs::Permissions::from_mode(0o500))
                .expect("ours");
        }
        remove(&folder).expect("removed");
        assert!(!folder.exists() && kept.join("file").exists());
    }
}
