//! Carries out the restore that `core::restore` plans.
//!
//! Call `prepare`. Then `create` each of the `missing` files, and write its chunks. Then call
//! `finish`. `run` does all that.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, utimensat};

use super::chunks::{open_regular, read_chunk, sha256};
use super::scan::{NS_PER_S, locate, scan};
use crate::core::listing::{Entry, Kind};
use crate::core::manifest::{Chunk, Manifest, Stored};
use crate::core::paths;
use crate::core::restore::{Steps, Storage, plan};

pub struct Restore<'a> {
    /// Where the checkpoint folder goes.
    pub root: &'a Path,
    /// Its variants don't count.
    pub manifest: &'a Manifest,
    pub storage: Storage<'a>,
}

impl Restore<'_> {
    /// Restores the snapshot. `download` appends a chunk to a file.
    pub fn run<E: From<io::Error>>(
        &self,
        mut download: impl FnMut(&Chunk, &mut File) -> Result<(), E>,
    ) -> Result<(), E> {
        let steps = self.prepare()?;
        for (path, stored) in missing(&steps) {
            let mut file = self.create(path)?;
            stored.chunks.iter().try_for_each(|chunk| download(chunk, &mut file))?;
        }
        Ok(self.finish(&steps)?)
    }

    /// Removes what is in the way, and creates folders and links.
    pub fn prepare(&self) -> io::Result<Steps> {
        let is_right = |path: &str, stored: &Stored| has_content(&locate(self.root, path), stored);
        let steps = plan(&scan(self.root)?, self.manifest, self.storage, &is_right);
        steps.set_aside.iter().try_for_each(|path| self.set_aside(path))?;
        for (path, entry) in &steps.delete {
            remove(&locate(self.root, path), entry)?;
        }
        if let Some(above) = self.root.parent() {
            fs::create_dir_all(above)?;
        }
        for (path, stored) in &steps.create {
            let location = locate(self.root, path);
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
        fs::rename(locate(self.root, path), target)
    }

    /// Creates one of the missing files.
    pub fn create(&self, path: &str) -> io::Result<File> {
        File::create_new(locate(self.root, path))
    }

    /// Sets permissions and times. A `Trainer` deletes its checkpoints by the times of their
    /// folders.
    pub fn finish(&self, steps: &Steps) -> io::Result<()> {
        for (path, entry) in &steps.stamp {
            let location = locate(self.root, path);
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
                tv_sec: entry.modified_ns.div_euclid(NS_PER_S),
                tv_nsec: entry.modified_ns.rem_euclid(NS_PER_S),
            };
            let times = Timestamps { last_access: time, last_modification: time };
            utimensat(CWD, &location, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    }

    /// An absolute link into the folder becomes a relative one if the folder is somewhere else now.
    fn link_target(&self, path: &str, target: &str) -> PathBuf {
        let old_root = Path::new(&self.manifest.root);
        match Path::new(target).strip_prefix(old_root) {
            Ok(inside) if old_root != self.root && old_root.is_absolute() => {
                let up: PathBuf = paths::ancestors(path).skip(1).map(|_| "..").collect();
                Path::new(".").join(up).join(inside)
            }
            Ok(_) | Err(_) => PathBuf::from(target),
        }
    }
}

/// Returns the files that must be downloaded.
pub fn missing(steps: &Steps) -> impl Iterator<Item = &(String, Stored)> {
    steps.create.iter().filter(|(_, stored)| stored.entry.file_bytes().is_some())
}

/// Whether there is a file with the bytes of a stored one.
pub fn has_content(location: &Path, stored: &Stored) -> bool {
    has_chunks(location, stored).unwrap_or(false)
}

fn has_chunks(location: &Path, stored: &Stored) -> io::Result<bool> {
    let file = open_regular(location)?;
    let bytes = file.metadata()?.len();
    if stored.entry.file_bytes() != Some(bytes) {
        return Ok(false);
    }
    for (index, chunk) in (0..).zip(&stored.chunks) {
        if sha256(&read_chunk(&file, index, bytes)?) != chunk.sha256 {
            return Ok(false);
        }
    }
    Ok(!stored.chunks.is_empty() || bytes == 0)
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
