//! The file system that the store uses: the machine's, or the simulator's, which loses unsynced
//! data in a crash.
//!
//! A medium only carries out calls. `store` decides what to sync and when.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions};
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{Mode, OFlags};

use crate::error::{FragmentError, io};

/// A tree of files. Names and contents become durable only when they are synced, each with its own
/// call.
pub trait Medium: Debug + Send + Sync {
    /// Creates an empty file. Fails if the name exists.
    fn create_new(&self, path: &Path) -> Result<Arc<dyn MediumFile>>;
    fn open(&self, path: &Path) -> Result<Arc<dyn MediumFile>>;
    /// Opens a file for writes that bypass the page cache. Their offset, length and address must be
    /// multiples of the disk's block size. Returns `None` if the file system can't do that.
    fn open_direct(&self, _path: &Path) -> Option<Arc<dyn MediumFile>> {
        None
    }
    /// Creates a directory and its missing parents.
    fn create_dir_all(&self, path: &Path) -> Result<()>;
    /// Renames a file. Replaces the file at `to` if there is one.
    fn rename(&self, from: &Path, to: &Path) -> Result<()>;
    /// Removes a file's name. Readers that have the file open can continue.
    fn remove_file(&self, path: &Path) -> Result<()>;
    /// Removes a directory with its contents.
    fn remove_dir_all(&self, path: &Path) -> Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> Result<()>;
    /// Returns the names in a directory in any order, without those that aren't UTF-8.
    fn list(&self, path: &Path) -> Result<Vec<String>>;
}

pub trait MediumFile: Debug + Send + Sync {
    /// Writes all of `data` at `offset`. A gap after the current end reads as zeros.
    fn write_all_at(&self, data: &[u8], offset: u64) -> Result<()>;
    /// Fills `buffer` with the bytes at `offset`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<()>;
    fn length(&self) -> Result<u64>;
    /// Makes the content durable.
    fn sync(&self) -> Result<()>;
}

/// Removes a directory with its contents. Returns whether it existed.
pub(crate) fn clear(medium: &dyn Medium, path: &Path) -> std::result::Result<bool, FragmentError> {
    match medium.remove_dir_all(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io("clear", path)(error)),
    }
}

/// The machine's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemMedium;

impl Medium for SystemMedium {
    fn create_new(&self, path: &Path) -> Result<Arc<dyn MediumFile>> {
        Ok(Arc::new(OpenOptions::new().create_new(true).read(true).write(true).open(path)?))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn MediumFile>> {
        Ok(Arc::new(File::open(path)?))
    }

    fn open_direct(&self, path: &Path) -> Option<Arc<dyn MediumFile>> {
        let file = rustix::fs::open(
            path,
            OFlags::WRONLY | OFlags::DIRECT | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .ok()?;
        Some(Arc::new(File::from(file)))
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        fs::create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        File::open(path)?.sync_all()
    }

    fn list(&self, path: &Path) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            names.extend(entry?.file_name().into_string().ok());
        }
        Ok(names)
    }
}

impl MediumFile for File {
    fn write_all_at(&self, data: &[u8], offset: u64) -> Result<()> {
        FileExt::write_all_at(self, data, offset)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        FileExt::read_exact_at(self, buffer, offset)
    }

    fn length(&self) -> Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn sync(&self) -> Result<()> {
        self.sync_all()
    }
}
