//! The bytes of a state. Most of them stay in the temporary files that its trainer has written.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use raftgrid_os::digest::Hasher;
use raftgrid_proto::limits::CHUNK_BYTES_MAX;

use crate::limits::STATE_FILES_MAX;

struct Range {
    file: Arc<File>,
    start: u64,
    length: u64,
}

/// Ranges of files, one after the other.
#[derive(Default)]
pub struct StateFile {
    ranges: Vec<Range>,
    borrowed_files: usize,
    /// For the bytes that came in messages.
    own: Option<Arc<File>>,
    /// Of all bytes, as the trainer had them. Empty: it has given none.
    pub(super) blake3: Vec<u8>,
}

impl StateFile {
    pub fn with_digest(blake3: Vec<u8>) -> Self {
        Self { blake3, ..Self::default() }
    }

    /// Reads all bytes, and fails if the disk has changed some.
    pub(super) fn verify(&self) -> io::Result<()> {
        if self.blake3.is_empty() {
            return Ok(());
        }
        let mut hasher = Hasher::blake3();
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES_MAX, self.reader(0)), &mut hasher)?;
        if hasher.digest().as_slice() != self.blake3 {
            return Err(io::Error::other("the state is damaged on this machine"));
        }
        Ok(())
    }

    pub fn total_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.length).sum()
    }

    /// Appends a range of a file without a copy. Fails if the file is shorter, or is one too many.
    pub fn add_range(&mut self, file: File, start: u64, length: u64) -> io::Result<()> {
        if self.borrowed_files == STATE_FILES_MAX {
            return Err(io::Error::other(format!("a state has at most {STATE_FILES_MAX} files")));
        }
        if file.metadata()?.len() < start.saturating_add(length) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.borrowed_files += 1;
        self.ranges.push(Range { file: Arc::new(file), start, length });
        Ok(())
    }

    /// Appends a copy of `bytes`, which goes into a temporary file in `folder`.
    pub fn add_bytes(&mut self, bytes: &[u8], folder: &Path) -> io::Result<()> {
        let file = match &self.own {
            Some(file) => file.clone(),
            None => self.own.insert(Arc::new(tempfile::tempfile_in(folder)?)).clone(),
        };
        let start = file.metadata()?.len();
        let length = bytes.len() as u64;
        file.write_all_at(bytes, start)?;
        match self.ranges.last_mut().filter(|last| Arc::ptr_eq(&last.file, &file)) {
            Some(last) => last.length += length,
            None => self.ranges.push(Range { file, start, length }),
        }
        Ok(())
    }

    pub(super) fn range_lengths(&self) -> impl Iterator<Item = u64> {
        self.ranges.iter().map(|range| range.length)
    }

    /// Fills `buffer` from the range with this position. `offset` counts from that range's start.
    pub(super) fn read_range(
        &self,
        range: usize,
        offset: u64,
        buffer: &mut [u8],
    ) -> io::Result<()> {
        let Range { file, start, .. } = &self.ranges[range];
        file.read_exact_at(buffer, start + offset)
    }

    pub(super) fn reader(&self, offset: u64) -> impl Read {
        Reader { state: self, offset }
    }
}

struct Reader<'a> {
    state: &'a StateFile,
    offset: u64,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut skipped = self.offset;
        for range in &self.state.ranges {
            if skipped < range.length {
                let length = (range.length - skipped).min(buffer.len() as u64);
                range.file.read_exact_at(&mut buffer[..length as usize], range.start + skipped)?;
                self.offset += length;
                return Ok(length as usize);
            }
            skipped -= range.length;
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_byte_fails_the_verification() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"state", 0).unwrap();
        let mut state = StateFile::with_digest(Hasher::blake3().digest_with(b"state").to_vec());
        state.add_range(file.try_clone().unwrap(), 0, 5).unwrap();
        state.verify().unwrap();
        file.write_all_at(b"k", 1).unwrap();
        assert!(state.verify().is_err());
    }

    #[test]
    fn ranges_and_bytes_are_read_in_their_order_and_a_shorter_file_is_an_error() {
        let folder = tempfile::tempdir().unwrap();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"..cde..", 0).unwrap();
        let mut state = StateFile::default();
        state.add_bytes(b"a", folder.path()).unwrap();
        state.add_bytes(b"b", folder.path()).unwrap();
        assert!(state.add_range(file.try_clone().unwrap(), 2, 6).is_err());
        state.add_range(file.try_clone().unwrap(), 2, 3).unwrap();
        state.add_bytes(b"f", folder.path()).unwrap();
        for offset in 0..=6 {
            let rest = io::read_to_string(state.reader(offset as u64)).unwrap();
            assert_eq!(rest, "abcdef"[offset..]);
        }
        file.set_len(3).unwrap();
        assert!(io::read_to_string(state.reader(0)).is_err());
    }
}
