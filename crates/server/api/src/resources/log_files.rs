//! Stores the logs of running attempts as files in one directory.
//!
//! Logs are a convenience without guarantees: nothing is fsynced, only the tail of each log is
//! kept, and if the logs are too large or too many, the one written longest ago is deleted. Logs
//! also expire some time after their last append.
//!
//! A log belongs to one attempt, given by its lease epoch. Offsets count within the attempt, and a
//! newer attempt replaces the log. Appending the same bytes again has no effect. All calls block on
//! the disk, so they run on pool threads.
//!
//! File format: 8 bytes of magic, the lease epoch (u64, little-endian), the offset of the first
//! byte kept (u64, little-endian), then the log's bytes.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use raftgrid_base::hex;
use sha2::{Digest, Sha256};

use crate::limits;

const MAGIC: &[u8; 8] = b"RGLOG 1\n";
const HEADER_BYTES: u64 = 24;
const SUFFIX: &str = "log";

#[derive(Debug, thiserror::Error)]
pub(crate) enum LogStoreError {
    #[error("failed to append to the log: the newer attempt {newer} writes it now")]
    Stale { newer: u64 },
    #[error("failed to use the log directory: {0}")]
    Io(#[from] io::Error),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogPart {
    pub(crate) epoch: u64,
    /// Offset of the first byte of `data`.
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
    /// Whether bytes between the requested offset and this one are gone.
    pub(crate) truncated: bool,
}

/// One log.
#[derive(Clone, Copy, Debug)]
struct Entry {
    epoch: u64,
    /// Offset of the first byte kept.
    first: u64,
    /// Offset after the last byte.
    end: u64,
    /// Time of the last append.
    written: SystemTime,
}

#[derive(Default)]
struct Index {
    /// By file stem.
    entries: BTreeMap<String, Entry>,
    /// Bytes of all logs.
    total: u64,
}

/// The logs on this replica.
pub(crate) struct LogStore {
    directory: PathBuf,
    age_max: Duration,
    /// After a panic, it is wrong by one append at most, which is acceptable for logs.
    index: Mutex<Index>,
}

impl LogStore {
    /// Opens the directory, and creates it if needed. Deletes files that aren't logs. A log is kept
    /// for `age_max` after its last append.
    pub(crate) fn open(directory: &Path, age_max: Duration) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let mut found = Vec::new();
        for file in fs::read_dir(directory)? {
            let file = file?;
            let path = file.path();
            match (path.file_stem().and_then(|stem| stem.to_str()), read_header(&path)) {
                (Some(stem), Ok(Some(entry))) => {
                    found.push((file.metadata()?.modified()?, stem.to_owned(), entry))
                }
                _ => fs::remove_file(&path)?,
            }
        }
        let mut index = Index::default();
        for (written, stem, (epoch, first, end)) in found {
            index.total += end - first;
            index.entries.insert(stem, Entry { epoch, first, end, written });
        }
        Ok(Self { directory: directory.to_owned(), age_max, index: Mutex::new(index) })
    }

    /// Appends the part of `data` that is new, and returns the offset of the next byte. If bytes
    /// before `offset` are missing, the log starts again at `offset`.
    pub(crate) fn append(
        &self,
        task_id: &str,
        epoch: u64,
        offset: u64,
        data: &[u8],
    ) -> Result<u64, LogStoreError> {
        let stem = stem(task_id);
        let path = self.path(&stem);
        let mut index = self.index.lock();
        let known = index.entries.get(&stem).copied();
        if let Some(newer) = known.map(|entry| entry.epoch).filter(|newer| *newer > epoch) {
            return Err(LogStoreError::Stale { newer });
        }
        let end = offset.saturating_add(data.len() as u64);
        let now = SystemTime::now();
        let mut entry = match known.filter(|entry| entry.epoch == epoch && offset <= entry.end) {
            Some(entry) if end <= entry.end => return Ok(entry.end),
            Some(entry) => {
                let skip =
                    usize::try_from(entry.end - offset).unwrap_or(data.len()).min(data.len());
                // Not at the end of the file: an append that failed may have left a part of its
                // bytes.
                let mut file = OpenOptions::new().write(true).open(&path)?;
                file.seek(SeekFrom::Start(HEADER_BYTES + (entry.end - entry.first)))?;
                file.write_all(&data[skip..])?;
                Entry { end, ..entry }
            }
            None => {
                write_log(&path, epoch, offset, data)?;
                Entry { epoch, first: offset, end, written: now }
            }
        };
        if entry.end - entry.first > limits::LOG_FILE_BYTES_MAX {
            let first = entry.end - limits::LOG_TAIL_BYTES;
            let tail = read_range(&path, entry.first, first, limits::LOG_TAIL_BYTES)?;
            write_log(&path, epoch, first, &tail)?;
            entry.first = first;
        }
        entry.written = now;
        index.total -= known.map_or(0, |entry| entry.end - entry.first);
        index.total += entry.end - entry.first;
        index.entries.insert(stem.clone(), entry);
        if known.is_none() {
            self.remove_old(&mut index, now)?;
        }
        self.evict(&mut index, &stem)?;
        Ok(entry.end)
    }

    /// Reads at most `bytes_max` bytes from `offset`, or from the first byte kept. Returns no bytes
    /// at the end, and `None` if there is no log.
    pub(crate) fn read(
        &self,
        task_id: &str,
        offset: u64,
        bytes_max: usize,
    ) -> io::Result<Option<LogPart>> {
        let stem = stem(task_id);
        let index = self.index.lock();
        let Some(entry) = index.entries.get(&stem) else { return Ok(None) };
        let start = offset.clamp(entry.first, entry.end);
        let length = (entry.end - start).min(bytes_max as u64);
        let data = if length == 0 {
            Vec::new()
        } else {
            read_range(&self.path(&stem), entry.first, start, length)?
        };
        Ok(Some(LogPart { epoch: entry.epoch, offset: start, data, truncated: start > offset }))
    }

    fn evict(&self, index: &mut Index, keep: &str) -> io::Result<()> {
        while index.total > limits::LOG_TOTAL_BYTES_MAX
            || index.entries.len() > limits::LOG_FILES_MAX
        {
            let oldest = index
                .entries
                .iter()
                .filter(|(stem, _)| *stem != keep)
                .min_by_key(|(_, entry)| entry.written);
            let Some(stem) = oldest.map(|(stem, _)| stem.clone()) else { break };
            self.remove(index, &stem)?;
        }
        Ok(())
    }

    fn remove_old(&self, index: &mut Index, now: SystemTime) -> io::Result<()> {
        let Some(limit) = now.checked_sub(self.age_max) else { return Ok(()) };
        let old = index.entries.iter().filter(|(_, entry)| entry.written < limit);
        let old: Vec<String> = old.map(|(stem, _)| stem.clone()).collect();
        old.iter().try_for_each(|stem| self.remove(index, stem))
    }

    fn remove(&self, index: &mut Index, stem: &str) -> io::Result<()> {
        fs::remove_file(self.path(stem))?;
        index.total -= index.entries.remove(stem).map_or(0, |entry| entry.end - entry.first);
        Ok(())
    }

    fn path(&self, stem: &str) -> PathBuf {
        self.directory.join(format!("{stem}.{SUFFIX}"))
    }
}

/// Returns the file name of a task's log. It is a hash, because a task id may contain any
/// characters.
fn stem(task_id: &str) -> String {
    hex::encode(&Sha256::digest(task_id.as_bytes())[..16])
}

/// Returns (epoch, first, end) of a file, or `None` if it isn't a log.
fn read_header(path: &Path) -> io::Result<Option<(u64, u64, u64)>> {
    let mut header = [0; HEADER_BYTES as usize];
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    if path.extension().is_none_or(|extension| extension != SUFFIX) || length < HEADER_BYTES {
        return Ok(None);
    }
    file.read_exact(&mut header)?;
    let number = |from: usize| {
        let bytes: [u8; 8] = header[from..from + 8].try_into().expect("a slice of 8 bytes");
        u64::from_le_bytes(bytes)
    };
    let epoch = number(8);
    let first = number(16);
    Ok((&header[..8] == MAGIC).then_some((
        epoch,
        first,
        first.saturating_add(length - HEADER_BYTES),
    )))
}

fn write_log(path: &Path, epoch: u64, first: u64, data: &[u8]) -> io::Result<()> {
    let part = path.with_extension("part");
    let mut file = File::create(&part)?;
    file.write_all(MAGIC)?;
    file.write_all(&epoch.to_le_bytes())?;
    file.write_all(&first.to_le_bytes())?;
    file.write_all(data)?;
    fs::rename(&part, path)
}

fn read_range(path: &Path, first: u64, from: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(HEADER_BYTES + (from - first)))?;
    let mut data = Vec::new();
    file.take(length).read_to_end(&mut data)?;
    Ok(data)
}

#[cfg(test)]
mod tests {
    use raftgrid_proto::limits::LOG_APPEND_BYTES_MAX;

    use super::*;

    const DAY: Duration = Duration::from_secs(24 * 60 * 60);

    #[test]
    fn a_new_log_deletes_those_that_are_too_old() {
        let (directory, book) = book();
        for task in ["old", "young"] {
            book.append(task, 1, 0, b"text").expect("writable");
        }
        let old = book.path(&stem("old"));
        File::open(&old)
            .and_then(|file| file.set_modified(SystemTime::now() - 2 * DAY))
            .expect("our file");
        let book = LogStore::open(directory.path(), DAY).expect("our logs");
        book.append("new", 1, 0, b"text").expect("writable");
        let is_kept = |task| book.read(task, 0, 9).expect("readable").is_some();
        assert_eq!(["old", "young", "new"].map(is_kept), [false, true, true]);
        assert!(!old.exists());
    }

    fn book() -> (tempfile::TempDir, LogStore) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let book = LogStore::open(directory.path(), DAY).expect("an empty directory");
        (directory, book)
    }

    fn data(book: &LogStore, task: &str, offset: u64) -> (u64, Vec<u8>, bool) {
        let part = book.read(task, offset, 1 << 30).expect("the file is there").expect("a log");
        (part.offset, part.data, part.truncated)
    }

    #[test]
    fn a_failed_append_leaves_no_gap() {
        let (_directory, book) = book();
        book.append("t", 1, 0, b"first ").expect("room for it");
        // The disk was full in the middle of the second append.
        let path = book.path(&stem("t"));
        OpenOptions::new()
            .append(true)
            .open(path)
            .and_then(|mut file| file.write_all(b"sec"))
            .expect("room for it");
        book.append("t", 1, 6, b"second").expect("room again");
        assert_eq!(data(&book, "t", 0).1, b"first second");
    }

    #[test]
    fn appending_again_changes_nothing_and_an_overlap_adds_its_new_end() {
        let (_directory, book) = book();
        assert_eq!(book.append("t", 7, 0, b"hello ").expect("new"), 6);
        assert_eq!(book.append("t", 7, 0, b"hello ").expect("again"), 6);
        assert_eq!(book.append("t", 7, 3, b"lo world").expect("overlap"), 11);
        assert_eq!(data(&book, "t", 0), (0, b"hello world".to_vec(), false));
        assert_eq!(data(&book, "t", 6), (6, b"world".to_vec(), false));
        assert_eq!(data(&book, "t", 99), (11, Vec::new(), false));
        assert!(book.read("other", 0, 10).expect("no file").is_none());
    }

    #[test]
    fn a_newer_attempt_replaces_the_log_and_an_older_one_is_refused() {
        let (_directory, book) = book();
        book.append("t", 7, 0, b"first").expect("new");
        book.append("t", 9, 0, b"second").expect("newer attempt");
        assert_eq!(data(&book, "t", 0).1, b"second");
        assert!(matches!(book.append("t", 7, 5, b"x"), Err(LogStoreError::Stale { newer: 9 })));
    }

    #[test]
    fn a_gap_starts_the_log_behind_it() {
        let (_directory, book) = book();
        book.append("t", 7, 0, b"abc").expect("new");
        assert_eq!(book.append("t", 7, 100, b"def").expect("gap"), 103);
        assert_eq!(data(&book, "t", 0), (100, b"def".to_vec(), true));
    }

    #[test]
    fn a_long_log_keeps_its_tail_and_survives_a_restart() {
        let (directory, book) = book();
        let line = vec![b'x'; 300_000];
        let mut offset = 0;
        for _ in 0..10 {
            offset = book.append("t", 7, offset, &line).expect("append");
        }
        assert_eq!(book.append("t", 7, offset, b"the end").expect("append"), 3_000_007);
        drop(book);
        fs::write(directory.path().join("stray"), b"no log").expect("write");
        let book = LogStore::open(directory.path(), DAY).expect("the same directory");
        let (first, tail, truncated) = data(&book, "t", 0);
        assert!(truncated && tail.ends_with(b"the end"));
        assert_eq!(first + tail.len() as u64, 3_000_007);
        assert!(
            (tail.len() as u64) >= limits::LOG_TAIL_BYTES
                && (tail.len() as u64) <= limits::LOG_FILE_BYTES_MAX
        );
        assert!(!directory.path().join("stray").exists());
        assert_eq!(book.append("t", 7, 3_000_007, b"!").expect("continues"), 3_000_008);
    }

    #[test]
    fn the_number_of_short_logs_is_limited() {
        let (directory, book) = book();
        for number in 0..=limits::LOG_FILES_MAX {
            book.append(&format!("t{number}"), 1, 0, b"done").expect("append");
        }
        assert_eq!(
            fs::read_dir(directory.path()).expect("readable").count(),
            limits::LOG_FILES_MAX
        );
        assert!(book.read("t0", 0, 1).expect("readable").is_none());
    }

    #[test]
    fn the_log_written_longest_ago_goes_first_when_all_are_too_large() {
        let (_directory, book) = book();
        let piece = vec![b'x'; LOG_APPEND_BYTES_MAX];
        let logs = limits::LOG_TOTAL_BYTES_MAX / LOG_APPEND_BYTES_MAX as u64;
        for number in 0..=logs {
            book.append(&format!("t{number}"), 1, 0, &piece).expect("append");
        }
        assert!(book.read("t0", 0, 1).expect("readable").is_none());
        assert!(book.read("t1", 0, 1).expect("readable").is_some());
        assert!(book.read(&format!("t{logs}"), 0, 1).expect("readable").is_some());
    }
}
