//! The log of an attempt on its worker. `log_writer` sends it to the cluster.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use parking_lot::Mutex;
use raftgrid_proto::limits::{LOG_HEAD_BYTES, LOG_TAIL_BYTES};

/// stdout and stderr of one attempt, in the order in which they were read.
///
/// Its beginning is in a file. When that reaches its limit or the disk is full, memory keeps the
/// newest bytes. So the task never waits, and its last lines are never lost.
pub(crate) struct AttemptLog {
    file: File,
    file_bytes_max: u64,
    tail_bytes_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    file_bytes: u64,
    total_bytes: u64,
    /// The newest bytes that the file lacks.
    tail: VecDeque<u8>,
}

/// Consecutive bytes of a log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogPart {
    pub(crate) offset: u64,
    pub(crate) data: Vec<u8>,
}

impl LogPart {
    pub(crate) fn end(&self) -> u64 {
        self.offset + self.data.len() as u64
    }
}

impl AttemptLog {
    pub(crate) fn create(path: &Path) -> std::io::Result<Self> {
        Self::with_limits(path, LOG_HEAD_BYTES, LOG_TAIL_BYTES as usize)
    }

    pub(super) fn with_limits(
        path: &Path,
        file_bytes_max: u64,
        tail_bytes_max: usize,
    ) -> std::io::Result<Self> {
        let file = File::options().read(true).write(true).create(true).truncate(true).open(path)?;
        Ok(Self { file, file_bytes_max, tail_bytes_max, state: Mutex::default() })
    }

    pub(crate) fn append(&self, data: &[u8]) {
        let mut state = self.state.lock();
        let has_room =
            state.file_bytes == state.total_bytes && state.file_bytes < self.file_bytes_max;
        state.total_bytes += data.len() as u64;
        if has_room && self.file.write_all_at(data, state.file_bytes).is_ok() {
            state.file_bytes = state.total_bytes;
        } else {
            state.tail.extend(data);
            let excess = state.tail.len().saturating_sub(self.tail_bytes_max);
            state.tail.drain(..excess);
        }
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.state.lock().total_bytes
    }

    /// Returns at most `bytes_max` bytes from `offset` on. If the byte there is gone, the part
    /// begins with the next one that is kept.
    pub(crate) fn read(&self, offset: u64, bytes_max: u64) -> LogPart {
        let mut part = LogPart { offset, data: Vec::new() };
        loop {
            let state = self.state.lock();
            let wanted = bytes_max - part.data.len() as u64;
            let in_file = state.file_bytes.saturating_sub(part.end()).min(wanted);
            if in_file == 0 {
                state.add_tail(&mut part, wanted);
                return part;
            }
            // The task must not wait for this disk.
            drop(state);
            let mut data = vec![0; in_file as usize];
            match self.file.read_exact_at(&mut data, part.end()) {
                Ok(()) => part.data.append(&mut data),
                Err(_) if part.data.is_empty() => part.offset += in_file,
                Err(_) => return part,
            }
        }
    }

    /// Frees the disk of all but the beginning. Call it when the cluster has the log.
    pub(crate) fn shorten_file(&self, bytes: u64) {
        if self.state.lock().file_bytes > bytes {
            // Otherwise it is deleted with its folder.
            let _ = self.file.set_len(bytes);
        }
    }
}

impl State {
    /// Adds at most `wanted` bytes of the tail, unless the part would get a gap.
    fn add_tail(&self, part: &mut LogPart, wanted: u64) {
        let tail_from = self.total_bytes - self.tail.len() as u64;
        if part.data.is_empty() {
            part.offset = part.offset.max(tail_from);
        }
        if let Some(known) = part.end().checked_sub(tail_from) {
            part.data.extend(self.tail.iter().skip(known as usize).take(wanted as usize));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(offset: u64, text: &str) -> LogPart {
        LogPart { offset, data: text.into() }
    }

    #[test]
    fn a_log_that_is_too_long_keeps_its_beginning_and_its_end() {
        let folder = tempfile::tempdir().expect("a folder");
        let log = AttemptLog::with_limits(&folder.path().join("log"), 4, 3).expect("writable");
        log.append(b"abcd");
        log.append(b"ef");
        assert_eq!(log.read(1, 99), part(1, "bcdef"));
        assert_eq!(log.read(3, 2), part(3, "de"));
        log.append(b"ghi");
        assert_eq!(log.read(1, 99), part(1, "bcd"));
        assert_eq!(log.read(4, 99), part(6, "ghi"));
        assert_eq!(log.read(9, 99), part(9, ""));
    }

    #[test]
    fn a_full_disk_loses_no_output() {
        let log = AttemptLog::create(Path::new("/dev/full")).expect("every Linux has it");
        log.append(b"No space ");
        log.append(b"left");
        assert_eq!(log.read(0, 99), part(0, "No space left"));
    }
}
