//! Reads a folder as a tar file, without writing one. So an output needs its disk space only once.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Component, Path, PathBuf};

use super::task_files::TaskFiles;
use crate::limits::OUTPUT_DEPTH_MAX;

const BLOCK_BYTES: u64 = 512;

/// A header, the content of its file, and zeros up to the next entry.
struct Entry {
    start: u64,
    header: Vec<u8>,
    path: PathBuf,
    bytes: u64,
}

pub(super) struct PackedFolder<'a> {
    files: &'a TaskFiles<'a>,
    entries: Vec<Entry>,
    bytes: u64,
    position: u64,
    /// The file that was read last, with the index of its entry.
    open: Option<(usize, File)>,
}

impl<'a> PackedFolder<'a> {
    pub(super) fn new(files: &'a TaskFiles<'a>, folder: &Path) -> io::Result<Self> {
        Self::of_files(
            files,
            [(folder, Path::new(folder.file_name().unwrap_or_default()))].into_iter(),
        )
    }

    /// Packs files and folders, each with its path and its name.
    pub(super) fn of_files<'p>(
        files: &'a TaskFiles<'a>,
        named: impl Iterator<Item = (&'p Path, &'p Path)>,
    ) -> io::Result<Self> {
        let mut packed = Self { files, entries: Vec::new(), bytes: 0, position: 0, open: None };
        for (path, name) in named {
            packed.add(path, name)?;
        }
        // Two empty blocks end a tar file.
        packed.bytes += 2 * BLOCK_BYTES;
        Ok(packed)
    }

    /// Adds a file or folder under this name. Leaves out sockets, pipes and devices, which have no
    /// content.
    fn add(&mut self, path: &Path, name: &Path) -> io::Result<()> {
        if name.components().count() > OUTPUT_DEPTH_MAX {
            return Err(io::Error::other(format!(
                "it has more than {OUTPUT_DEPTH_MAX} levels of folders"
            )));
        }
        let pinned = self
            .files
            .pin(path)
            .map_err(|error| io::Error::other(format!("{}: {error}", name.display())))?;
        let found = pinned.metadata()?;
        if found.is_file() || found.is_dir() {
            self.push(path, name, &found, None)?;
        }
        if !found.is_dir() {
            return Ok(());
        }
        let mut entries = fs::read_dir(pinned.path())?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = path.join(entry.file_name());
            let name = name.join(entry.file_name());
            // A link that leads out of the folder would mean nothing to the reader, so it is
            // followed.
            match fs::read_link(entry.path())
                .ok()
                .filter(|target| stays_inside(&name, target) || !path.exists())
            {
                Some(target) => self.push(&path, &name, &entry.metadata()?, Some(&target))?,
                None => self.add(&path, &name)?,
            }
        }
        Ok(())
    }

    fn push(
        &mut self,
        path: &Path,
        name: &Path,
        found: &fs::Metadata,
        target: Option<&Path>,
    ) -> io::Result<()> {
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        header.set_metadata(found);
        match target {
            Some(target) => builder.append_link(&mut header, name, target)?,
            None => builder.append_data(&mut header, name, io::empty())?,
        }
        let bytes = header.size()?;
        let header = std::mem::take(builder.get_mut());
        let start = self.bytes;
        self.bytes += header.len() as u64 + bytes.next_multiple_of(BLOCK_BYTES);
        self.entries.push(Entry { start, header, path: path.to_owned(), bytes });
        Ok(())
    }

    fn read_here(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let at = self.entries.partition_point(|entry| entry.start <= self.position) - 1;
        let entry = &self.entries[at];
        let end = self.entries.get(at + 1).map_or(self.bytes, |next| next.start);
        let Some(offset) = (self.position - entry.start).checked_sub(entry.header.len() as u64)
        else {
            return (&entry.header[(self.position - entry.start) as usize..]).read(buffer);
        };
        if offset >= entry.bytes {
            return io::repeat(0).take(end.saturating_sub(self.position)).read(buffer);
        }
        let file = match self.open.take().filter(|(index, _)| *index == at) {
            Some((_, file)) => file,
            None => self.files.pin(&entry.path)?.read()?,
        };
        let count = (entry.bytes - offset).min(buffer.len() as u64) as usize;
        self.open.insert((at, file)).1.read_exact_at(&mut buffer[..count], offset).map(|()| count)
    }
}

/// Whether a link with this name in the archive leads to another of its entries.
fn stays_inside(name: &Path, target: &Path) -> bool {
    let step = |depth: usize, part| match part {
        Component::Normal(_) => Some(depth + 1),
        Component::CurDir => Some(depth),
        Component::ParentDir => depth.checked_sub(1),
        Component::RootDir | Component::Prefix(_) => None,
    };
    target.components().try_fold(name.components().count().saturating_sub(2), step).is_some()
}

impl Read for PackedFolder<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_here(buffer).inspect(|count| self.position += *count as u64)
    }
}

impl Seek for PackedFolder<'_> {
    fn seek(&mut self, from: SeekFrom) -> io::Result<u64> {
        let position = match from {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(offset) => self.bytes.checked_add_signed(offset),
            SeekFrom::Current(offset) => self.position.checked_add_signed(offset),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
