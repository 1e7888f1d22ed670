//! Brings the files of a tree into a folder of the user. Other files there stay.
//!
//! The missing files go into a staging folder first, and move when all are complete. So a broken
//! download changes nothing, and the next one goes on with its files.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftgrid_checkpoints::core::restore::Storage;
use raftgrid_checkpoints::files::restore::{Restore, has_content, missing};
use raftgrid_terminal::failure::{Failure, Result};
use raftgrid_trees::files::LocalFiles;
use raftgrid_trees::paths::locate;
use raftgrid_trees::{Fetch, Kind, OpenTree, Reader, TransferError, Tree};

const STAGING: &str = "raftgrid-part";

pub(super) struct Download {
    target: PathBuf,
    staging: PathBuf,
    /// What the target lacks.
    missing: Tree,
}

impl Download {
    /// Compares the content of the files that `target` has already.
    pub(super) fn plan(wanted: &Tree, target: &Path) -> Result<Self> {
        // The user has named the target, so it may be a link.
        let target = target.canonicalize().unwrap_or_else(|_| target.components().collect());
        let mut missing = Vec::new();
        for (path, stored) in &wanted.entries {
            let location = locate(&target, path);
            let is_folder = stored.entry.kind == Kind::Folder;
            match location.symlink_metadata() {
                // A link in the place of a folder would lead files out of the target.
                Ok(found) if is_folder && !found.is_dir() => {
                    return Err(in_the_way(&location, "a folder"));
                }
                Ok(found) if !is_folder && !found.is_file() && !found.is_symlink() => {
                    return Err(in_the_way(&location, "a file"));
                }
                Ok(_) if is_folder || has_content(&location, stored) => {}
                Ok(_) | Err(_) => missing.push(path.as_str()),
            }
        }
        let staging = staging_folder(wanted, &target);
        Ok(Self { target, staging, missing: wanted.with_only(missing) })
    }

    pub(super) fn missing_bytes(&self) -> u64 {
        self.missing.total_bytes()
    }

    /// Returns the bytes that it has fetched.
    pub(super) fn run(
        &self,
        reader: Reader<'_>,
        open: &OpenTree,
    ) -> std::result::Result<u64, TransferError> {
        if self.missing.entries.is_empty() {
            return Ok(0);
        }
        let failed = |cause| TransferError::File { path: String::new(), cause };
        let _turn = Turn::wait(self.staging.with_added_extension("lock")).map_err(failed)?;
        let restore =
            Restore { root: &self.staging, tree: &self.missing, storage: Storage::Private };
        let steps = restore.prepare().map_err(failed)?;
        let paths = Vec::from_iter(missing(&steps).map(|(path, _)| path.as_str()));
        let files = Arc::new(LocalFiles(self.staging.clone()));
        let fetch = Fetch { wanted: &self.missing, missing: &paths, files, team: None };
        let fetched_bytes = reader.fetch(open, &fetch)?;
        restore.finish(&steps).and_then(|()| self.move_in()).map_err(failed)?;
        Ok(fetched_bytes)
    }

    fn move_in(&self) -> io::Result<()> {
        // After a power cut, a replaced file must be the old one or the new one.
        rustix::fs::syncfs(File::open(&self.staging)?)?;
        for (path, stored) in &self.missing.entries {
            let from = locate(&self.staging, path);
            let to = locate(&self.target, path);
            let has_moved_with_its_folder = from.symlink_metadata().is_err();
            let is_present = stored.entry.kind == Kind::Folder && to.is_dir();
            if !has_moved_with_its_folder && !is_present {
                fs::rename(from, to)?;
            }
        }
        if self.staging.is_dir() { fs::remove_dir_all(&self.staging) } else { Ok(()) }
    }
}

/// The lock of a staging folder. Two downloads at once would delete each other's files there.
struct Turn {
    path: PathBuf,
    _locked: File,
}

impl Turn {
    fn wait(path: PathBuf) -> io::Result<Self> {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        loop {
            let file = File::options().append(true).create(true).open(&path)?;
            file.lock()?;
            // The last holder has deleted the file that this one waited for.
            let inode = file.metadata()?.ino();
            if fs::metadata(&path).is_ok_and(|found| found.ino() == inode) {
                return Ok(Self { path, _locked: file });
            }
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        // If this fails, the next download locks the same file.
        let _ = fs::remove_file(&self.path);
    }
}

/// It is inside a target that exists, which may be another disk than the folder above.
fn staging_folder(wanted: &Tree, target: &Path) -> PathBuf {
    if !target.is_dir() {
        return target.with_added_extension(STAGING);
    }
    let mut name = format!(".{STAGING}");
    while wanted.entries.contains_key(&name) {
        name.push('_');
    }
    target.join(name)
}

fn in_the_way(location: &Path, needed: &str) -> Failure {
    let cause = format!("{} exists, and the artifact has {needed} there", location.display());
    Failure::new(cause, "another path")
}
