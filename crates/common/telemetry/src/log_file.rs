//! A log file that rotates by size.
//!
//! It checks its path before each line. So another program, such as logrotate, can move or delete
//! the file without sending a signal.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// When a log file is rotated, and how many old files remain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rotation {
    /// The file is rotated before a line makes it larger. 0: never.
    pub bytes_max: u64,
    /// How many rotated files are kept. The newest one is named `FILE.1`.
    pub keep: u8,
}

/// Each `write` must be a whole line.
pub(crate) struct LogFile {
    path: PathBuf,
    rotation: Rotation,
    file: File,
    /// The part of the last line that `file` didn't take, for example on a full disk.
    unwritten: Vec<u8>,
}

impl LogFile {
    pub(crate) fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), rotation, file: append_to(path)?, unwritten: Vec::new() })
    }

    fn is_full(&self, line_bytes: u64) -> bool {
        // Links, pipes and devices, such as /dev/stdout, must keep their names.
        let bytes = fs::symlink_metadata(&self.path)
            .ok()
            .filter(|found| found.is_file())
            .map_or(0, |file| file.len());
        self.rotation.bytes_max > 0 && bytes > 0 && bytes + line_bytes > self.rotation.bytes_max
    }

    fn rotate(&self) -> io::Result<()> {
        if self.rotation.keep == 0 {
            return fs::remove_file(&self.path);
        }
        // Only the files below the first free number move. So a rotation that fails again and again
        // doesn't push out all old files.
        let free = (1..self.rotation.keep)
            .find(|number| !self.old(*number).exists())
            .unwrap_or(self.rotation.keep);
        for number in (1..free).rev() {
            fs::rename(self.old(number), self.old(number + 1))?;
        }
        fs::rename(&self.path, self.old(1))
    }

    fn old(&self, number: u8) -> PathBuf {
        let mut name = self.path.clone().into_os_string();
        name.push(format!(".{number}"));
        name.into()
    }

    fn has_moved(&self) -> bool {
        match (fs::metadata(&self.path), self.file.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            _ => true,
        }
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // After an error the line goes to the file that is open, and the next line tries again.
        if self.is_full(line.len() as u64) {
            let _ = self.rotate();
        }
        if self.has_moved()
            && let Ok(file) = append_to(&self.path)
        {
            self.file = file;
            self.unwritten.clear();
        }
        write_line(&mut self.file, &mut self.unwritten, line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Completes the line before, so that two lines never run together. Drops `line` if that fails.
fn write_line(file: &mut impl Write, unwritten: &mut Vec<u8>, line: &[u8]) -> io::Result<()> {
    write_and_remove(file, unwritten)?;
    unwritten.extend_from_slice(line);
    write_and_remove(file, unwritten)
}

/// After an error, `bytes` holds what wasn't written.
fn write_and_remove(file: &mut impl Write, bytes: &mut Vec<u8>) -> io::Result<()> {
    while !bytes.is_empty() {
        match file.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                bytes.drain(..count);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn append_to(path: &Path) -> io::Result<File> {
    OpenOptions::new().create(true).append(true).mode(0o600).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, rotation: Rotation, lines: &[&str]) {
        let mut file = LogFile::open(path, rotation).expect("the folder exists");
        for line in lines {
            file.write_all(line.as_bytes()).expect("writable");
        }
    }

    /// Returns NAME=CONTENT of all files.
    fn files(folder: &Path) -> Vec<String> {
        let describe = |entry: io::Result<fs::DirEntry>| {
            let entry = entry.expect("readable");
            format!(
                "{}={}",
                entry.file_name().to_string_lossy(),
                fs::read_to_string(entry.path()).expect("text")
            )
        };
        let mut found: Vec<String> =
            fs::read_dir(folder).expect("readable").map(describe).collect();
        found.sort();
        found
    }

    #[test]
    fn a_full_file_is_rotated_between_lines_and_the_oldest_is_deleted() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        let rotation = Rotation { bytes_max: 4, keep: 2 };
        write(&path, rotation, &["a\n", "b\n", "too long\n", "c\n"]);
        assert_eq!(files(folder.path()), ["log.1=too long\n", "log.2=a\nb\n", "log=c\n"]);
        // The lines of an earlier process count.
        write(&path, rotation, &["d\n", "e\n"]);
        assert_eq!(files(folder.path()), ["log.1=c\nd\n", "log.2=too long\n", "log=e\n"]);
    }

    #[test]
    fn rotation_can_keep_nothing_or_be_turned_off() {
        let folder = tempfile::tempdir().expect("a folder");
        write(&folder.path().join("none"), Rotation { bytes_max: 2, keep: 0 }, &["a\n", "b\n"]);
        write(&folder.path().join("off"), Rotation { bytes_max: 0, keep: 2 }, &["a\n", "b\n"]);
        assert_eq!(files(folder.path()), ["none=b\n", "off=a\nb\n"]);
    }

    #[test]
    fn a_file_that_another_program_moved_is_created_again() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("log");
        let mut file = LogFile::open(&path, Rotation::default()).expect("the folder exists");
        file.write_all(b"a\n").expect("writable");
        fs::rename(&path, folder.path().join("moved")).expect("writable");
        file.write_all(b"b\n").expect("writable");
        assert_eq!(files(folder.path()), ["log=b\n", "moved=a\n"]);
    }

    #[test]
    fn a_line_that_a_full_disk_cut_is_completed_before_the_next() {
        let mut start = [0_u8; 3];
        let mut end = Vec::<u8>::new();
        let mut unwritten = Vec::new();
        let mut full = &mut start[..];
        assert!(write_line(&mut full, &mut unwritten, b"first\n").is_err());
        assert!(write_line(&mut full, &mut unwritten, b"lost\n").is_err());
        write_line(&mut end, &mut unwritten, b"next\n").expect("there is space");
        assert_eq!(&start, b"fir");
        assert_eq!(end, b"st\nnext\n");
    }

    #[test]
    fn a_link_is_not_rotated() {
        let folder = tempfile::tempdir().expect("a folder");
        let link = folder.path().join("link");
        std::os::unix::fs::symlink("target", &link).expect("writable");
        write(&link, Rotation { bytes_max: 2, keep: 2 }, &["a\n", "b\n"]);
        assert_eq!(files(folder.path()), ["link=a\nb\n", "target=a\nb\n"]);
    }
}
