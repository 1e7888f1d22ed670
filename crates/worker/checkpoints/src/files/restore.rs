//! Carries out the restore that `core::restore` plans.
//!
//! Call `prepare`. Then fetch the `missing` files, and call `finish`.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use raftgrid_trees::files::open_regular;
use raftgrid_trees::{Entry, Kind, Stored, Tree, paths};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use super::scan::scan_up_to;
use crate::core::known::KnownFiles;
use crate::core::restore::{Steps, Storage, plan};

pub struct Restore<'a> {
    /// Where the checkpoint folder goes.
    pub root: &'a Path,
    /// Its variants don't count.
    pub tree: &'a Tree,
    pub storage: Storage<'a>,
}

impl Restore<'_> {
    /// Removes what is in the way, and creates folders and links.
    pub fn prepare(&self) -> io::Result<Steps> {
        self.prepare_with(&KnownFiles::default())
    }

    /// Does the same, but doesn't hash the files that it knows.
    pub fn prepare_with(&self, known: &KnownFiles) -> io::Result<Steps> {
        // A data set may have more files than a checkpoint folder.
        let present = scan_up_to(self.root, raftgrid_trees::limits::ENTRIES_MAX)?;
        let is_right = |path: &str, stored: &Stored| {
            known.has_content(path, &present[path], stored)
                || has_content(&paths::locate(self.root, path), stored)
        };
        let steps = plan(&present, self.tree, self.storage, &is_right);
        steps.set_aside.iter().try_for_each(|path| self.set_aside(path))?;
        for (path, entry) in steps.delete.iter().filter(|(path, it)| !self.reuse(path, it)) {
            remove(&paths::locate(self.root, path), entry)?;
        }
        if let Some(above) = self.root.parent() {
            fs::create_dir_all(above)?;
        }
        for (path, stored) in &steps.create {
            let location = paths::locate(self.root, path);
            match &stored.entry.kind {
                Kind::Folder => fs::create_dir(location)?,
                Kind::Link { target } => symlink(self.link_target(path, target), location)?,
                Kind::File { .. } => {}
            }
        }
        Ok(steps)
    }

    /// Returns the folder for the files that were in the way. It is beside the root.
    pub fn aside(&self) -> PathBuf {
        self.root.with_added_extension("raftgrid-aside")
    }

    fn set_aside(&self, path: &str) -> io::Result<()> {
        let name = if path.is_empty() { "file" } else { path };
        let numbered = (1..).map(|number: u64| self.aside().join(number.to_string()).join(name));
        let mut free = numbered.filter(|target| target.symlink_metadata().is_err());
        let target = free.next().unwrap_or_default();
        fs::create_dir_all(target.parent().unwrap_or(&target))?;
        fs::rename(paths::locate(self.root, path), target)
    }

    /// Makes a wrong file writable if a fetch can repair it. So a broken restore continues. Returns
    /// whether it stays. A file with another link may be a person's, too.
    fn reuse(&self, path: &str, entry: &Entry) -> bool {
        let location = paths::locate(self.root, path);
        let has_size = self.tree.entries.get(path).is_some_and(|it| it.entry.kind == entry.kind);
        matches!(self.storage, Storage::Private)
            && has_size
            && fs::symlink_metadata(&location).is_ok_and(|it| it.is_file() && it.nlink() == 1)
            && fs::set_permissions(&location, Permissions::from_mode(0o600)).is_ok()
    }

    /// Sets permissions and times. A `Trainer` deletes its checkpoints by the times of their
    /// folders.
    pub fn finish(&self, steps: &Steps) -> io::Result<()> {
        for (path, entry) in &steps.stamp {
            let location = paths::locate(self.root, path);
            // The next restore must be able to read a file, and to change a folder.
            let mode = match entry.kind {
                Kind::File { .. } => Some(entry.mode | 0o400),
                Kind::Folder => Some(entry.mode | 0o700),
                Kind::Link { .. } => None,
            };
            if let Some(mode) = mode {
                fs::set_permissions(&location, Permissions::from_mode(mode & 0o777))?;
            }
            let time = Timespec {
                tv_sec: entry.modified_ns.div_euclid(Entry::NS_PER_S),
                tv_nsec: entry.modified_ns.rem_euclid(Entry::NS_PER_S),
            };
            let times = Timestamps { last_access: time, last_modification: time };
            utimensat(CWD, &location, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    /// An absolute link into the folder becomes a relative one if the folder is somewhere else now.
    fn link_target(&self, path: &str, target: &str) -> PathBuf {
        let old_root = Path::new(&self.tree.root);
        let target = paths::to_os(target);
        match target.strip_prefix(old_root) {
            Ok(inside) if old_root != self.root && old_root.is_absolute() => {
                let up: PathBuf = paths::ancestors(path).skip(1).map(|_| "..").collect();
                Path::new(".").join(up).join(inside)
            }
            Ok(_) | Err(_) => target,
        }
    }
}

/// Returns the files that must be fetched. Some may exist with other bytes.
pub fn missing(steps: &Steps) -> impl Iterator<Item = &(String, Stored)> {
    steps.create.iter().filter(|(_, stored)| stored.entry.file_bytes().is_some())
}

/// Whether there is a file with the bytes of a stored one.
pub fn has_content(location: &Path, stored: &Stored) -> bool {
    open_regular(location).and_then(|file| stored.is_in(&file)).unwrap_or(false)
}

/// A folder may still have sockets and pipes, which a scan doesn't list.
fn remove(location: &Path, entry: &Entry) -> io::Result<()> {
    if entry.kind != Kind::Folder {
        return fs::remove_file(location);
    }
    for unlisted in fs::read_dir(location)? {
        fs::remove_file(unlisted?.path())?;
    }
    fs::remove_dir(location)
}
