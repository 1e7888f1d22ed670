//! The files into which a tree is fetched.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::OFlags;

use crate::paths::locate;

/// Opens files by their paths in a tree. Their folders exist already. Several threads call it.
pub trait Files: Send + Sync {
    fn read(&self, path: &str) -> io::Result<File>;

    /// Opens a file for reading and writing, and creates it if it is missing. Its bytes stay.
    fn write(&self, path: &str) -> io::Result<File>;
}

/// The files at and below this path, with the rights of the calling thread.
pub struct LocalFiles(pub PathBuf);

impl Files for LocalFiles {
    fn read(&self, path: &str) -> io::Result<File> {
        open_regular(&locate(&self.0, path))
    }

    fn write(&self, path: &str) -> io::Result<File> {
        open(File::options().read(true).write(true).create(true), &locate(&self.0, path))
    }
}

/// Opens a file for reading. It fails if a link or a pipe has taken the file's place.
pub fn open_regular(location: &Path) -> io::Result<File> {
    open(File::options().read(true), location)
}

fn open(options: &mut std::fs::OpenOptions, location: &Path) -> io::Result<File> {
    let flags = OFlags::NONBLOCK | OFlags::NOFOLLOW;
    let file = options.custom_flags(flags.bits().cast_signed()).open(location)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is no file")) }
}
