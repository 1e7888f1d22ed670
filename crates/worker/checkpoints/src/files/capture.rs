//! Keeps the files of an order readable while the program goes on.
//!
//! A copy costs as much as the rest of an upload. So a large file that the program will hardly
//! write again is only opened. Its deletion then does no harm, and each read checks for a change.

use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use raftgrid_trees::{Entry, Kind, paths};

use super::local_disk::is_local;
use crate::core::messages::Wanted;
use crate::limits::{BACKLOG_BYTES, COPIED_BYTES, OPEN_FILES_MAX};

/// Opens a file with the rights of the task's user.
pub type Open<'a> = &'a (dyn Fn(&Path) -> io::Result<File> + Sync);

/// Which files get a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Copying {
    /// Those that are small, or that the program may overwrite.
    Needed,
    /// All but large logs.
    All,
    /// None, and none stays open. A full disk would break the program's own next save.
    None,
}

#[derive(Debug, thiserror::Error)]
pub enum CaptureError {
    #[error("{} has changed during its upload", paths::shown(.0))]
    Changed(String),
    #[error("failed to read {}: {}", paths::shown(.0), .1)]
    Read(String, io::Error),
    #[error("failed to copy {}: {}", paths::shown(.0), .1)]
    Copy(String, io::Error),
}

/// Where the bytes of a file are.
enum Place {
    /// At this offset of the file with all copies.
    Spool(u64),
    /// In a file that shares the blocks of the original.
    Clone(File),
    Open(File),
    /// Only at its path.
    Path,
}

pub struct Captured {
    pub wanted: Wanted,
    pub entry: Entry,
    place: Place,
}

/// The files of one order. Its copies have no names, so they go with it.
pub struct Capture<'a> {
    root: &'a Path,
    /// The folder for the copies.
    scratch: &'a Path,
    open: Open<'a>,
    copying: Copying,
    spool: Option<File>,
    descriptors: usize,
    files: Vec<Captured>,
}

impl<'a> Capture<'a> {
    pub fn new(root: &'a Path, scratch: &'a Path, open: Open<'a>, copying: Copying) -> Self {
        // On NFS, an open file keeps the program from deleting its folder.
        let must_copy = copying == Copying::Needed && !is_local(root);
        let copying = if must_copy { Copying::All } else { copying };
        Self { root, scratch, open, copying, spool: None, descriptors: 0, files: Vec::new() }
    }

    /// Returns the files in the order in which they were added.
    pub fn files(&self) -> &[Captured] {
        &self.files
    }

    pub fn add(&mut self, wanted: &Wanted) -> Result<(), CaptureError> {
        let failed = |error| CaptureError::Copy(wanted.path.clone(), error);
        let source = (self.open)(&paths::locate(self.root, &wanted.path)).map_err(failed)?;
        let entry = entry_of_file(&source).map_err(failed)?;
        let place = match self.copy(wanted, &source, &entry).map_err(failed)? {
            Some(_) if !wanted.is_growing && entry_of_file(&source).map_err(failed)? != entry => {
                return Err(CaptureError::Changed(wanted.path.clone()));
            }
            Some(copy) => copy,
            None if self.copying == Copying::Needed && self.has_descriptor() => Place::Open(source),
            None => Place::Path,
        };
        self.descriptors += usize::from(matches!(place, Place::Clone(_) | Place::Open(_)));
        self.files.push(Captured { wanted: wanted.clone(), entry, place });
        Ok(())
    }

    fn has_descriptor(&self) -> bool {
        self.descriptors < OPEN_FILES_MAX
    }

    /// Returns `None` if the file is read in its place.
    fn copy(&mut self, wanted: &Wanted, source: &File, entry: &Entry) -> io::Result<Option<Place>> {
        let bytes = entry.file_bytes().unwrap_or_default();
        if self.copying == Copying::None || is_large_log(wanted) {
            return Ok(None);
        }
        if bytes >= COPIED_BYTES && self.has_descriptor() {
            let clone = tempfile::tempfile_in(self.scratch)?;
            if rustix::fs::ioctl_ficlone(&clone, source).is_ok() {
                return Ok(Some(Place::Clone(clone)));
            }
            if wanted.is_lasting && self.copying == Copying::Needed {
                return Ok(None);
            }
        }
        let spool = match &mut self.spool {
            Some(spool) => spool,
            empty => empty.insert(tempfile::tempfile_in(self.scratch)?),
        };
        let offset = spool.stream_position()?;
        if io::copy(&mut source.take(bytes), spool)? < bytes {
            return Err(io::Error::other("it has shrunk"));
        }
        Ok(Some(Place::Spool(offset)))
    }

    /// Fills `buffer` from one of the `files`. It fails unless these are the bytes of its entry.
    pub fn read(&self, index: usize, offset: u64, buffer: &mut [u8]) -> Result<(), CaptureError> {
        let captured = &self.files[index];
        let failed = |error| CaptureError::Read(captured.wanted.path.clone(), error);
        match (&captured.place, &self.spool) {
            (Place::Spool(start), Some(spool)) => {
                spool.read_exact_at(buffer, start + offset).map_err(failed)
            }
            (Place::Clone(clone), _) => clone.read_exact_at(buffer, offset).map_err(failed),
            (Place::Open(file), _) => self.read_in_place(captured, file, offset, buffer),
            (Place::Path | Place::Spool(_), _) => {
                let file = (self.open)(&paths::locate(self.root, &captured.wanted.path));
                self.read_in_place(captured, &file.map_err(failed)?, offset, buffer)
            }
        }
    }

    /// The kernel sets a file's times before it changes the bytes. So a check after a read is safe.
    fn read_in_place(
        &self,
        Captured { wanted, entry, place }: &Captured,
        file: &File,
        offset: u64,
        buffer: &mut [u8],
    ) -> Result<(), CaptureError> {
        let failed = |error| CaptureError::Read(wanted.path.clone(), error);
        let read = file.read_exact_at(buffer, offset);
        let now = entry_of_file(file).map_err(failed)?;
        // To delete or rename a file changes its ctime, but not its bytes.
        let has_only_left = || {
            matches!(place, Place::Open(_))
                && (&now.kind, now.modified_ns) == (&entry.kind, entry.modified_ns)
                && !is_at(file, &paths::locate(self.root, &wanted.path))
        };
        if !wanted.is_growing && now != *entry && !has_only_left() {
            return Err(CaptureError::Changed(wanted.path.clone()));
        }
        read.map_err(failed)
    }
}

/// Such a file only grows, so it needs no copy.
pub fn is_large_log(wanted: &Wanted) -> bool {
    wanted.is_growing && wanted.bytes > BACKLOG_BYTES
}

fn entry_of_file(file: &File) -> io::Result<Entry> {
    let metadata = file.metadata()?;
    Ok(Entry::new(Kind::File { bytes: metadata.len() }, &metadata))
}

fn is_at(file: &File, location: &Path) -> bool {
    let identity = |found: fs::Metadata| (found.dev(), found.ino());
    file.metadata().map(identity).ok() == fs::symlink_metadata(location).map(identity).ok()
}

#[cfg(test)]
mod tests;
