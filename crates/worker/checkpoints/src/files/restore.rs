//! Makes a folder equal to a snapshot, and keeps the files that are right already.
//!
//! Call `prepare`. Then `create` each file that it returns, and write its chunks. Then call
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

pub struct Restore<'a> {
    /// Where the checkpoint folder goes.
    pub root: &'a Path,
    pub manifest: &'a Manifest,
    /// Paths that the snapshot doesn't have stay. Otherwise they are deleted.
    pub keeps_others: bool,
}

impl<'a> Restore<'a> {
    /// Restores the snapshot. `download` appends a chunk to a file.
    pub fn run<E: From<io::Error>>(
        &self,
        mut download: impl FnMut(&Chunk, &mut File) -> Result<(), E>,
    ) -> Result<(), E> {
        for (path, stored) in self.prepare()? {
            let mut file = self.create(path)?;
            stored.chunks.iter().try_for_each(|chunk| download(chunk, &mut file))?;
        }
        Ok(self.finish()?)
    }

    /// Deletes what is wrong, and creates folders and links. Returns the files that are missing.
    pub fn prepare(&self) -> io::Result<Vec<(&'a str, &'a Stored)>> {
        let mut present = scan(self.root)?;
        // The content of a folder comes first.
        for (path, entry) in present.clone().iter().rev() {
            if !self.is_right(path, entry) {
                remove(&locate(self.root, path), entry)?;
                present.remove(path);
            }
        }
        if let Some(above) = self.root.parent() {
            fs::create_dir_all(above)?;
        }
        let mut missing = Vec::new();
        for (path, stored) in &self.manifest.entries {
            let location = locate(self.root, path);
            match &stored.entry.kind {
                _ if present.contains_key(path) => {}
                Kind::Folder => fs::create_dir(location)?,
                Kind::Link { target } => symlink(self.link_target(path, target), location)?,
                Kind::File { .. } => missing.push((path.as_str(), stored)),
            }
        }
        Ok(missing)
    }

    /// Creates one of the missing files.
    pub fn create(&self, path: &str) -> io::Result<File> {
        File::create_new(locate(self.root, path))
    }

    /// Sets permissions and times. A `Trainer` deletes its checkpoints by the times of their
    /// folders.
    pub fn finish(&self) -> io::Result<()> {
        for (path, Stored { entry, .. }) in self.manifest.entries.iter().rev() {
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

    fn is_right(&self, path: &str, entry: &Entry) -> bool {
        let Some(stored) = self.manifest.entries.get(path) else { return self.keeps_others };
        let has_chunks = || has_chunks(&locate(self.root, path), &stored.chunks).unwrap_or(false);
        match entry.kind {
            Kind::Folder => stored.entry.kind == Kind::Folder,
            Kind::File { .. } => stored.entry.kind == entry.kind && has_chunks(),
            Kind::Link { .. } => false,
        }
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

fn has_chunks(location: &Path, chunks: &[Chunk]) -> io::Result<bool> {
    let file = open_regular(location)?;
    for (index, chunk) in (0..).zip(chunks) {
        if sha256(&read_chunk(&file, index)?) != chunk.sha256 {
            return Ok(false);
        }
    }
    Ok(true)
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
