//! Buffers uploads: in memory up to a limit for all of them together, otherwise in unlinked files.

use std::io::{Read, Seek, SeekFrom, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tempfile::SpooledTempFile;

use crate::limits::SPOOL_MEMORY_BYTES_MAX;

/// Creates spools and counts the memory that they use.
#[derive(Clone)]
pub(crate) struct Spools {
    folder: PathBuf,
    in_memory: Arc<AtomicUsize>,
}

/// The buffer of one upload.
pub(crate) struct Spool {
    file: SpooledTempFile,
    reserved: usize,
    in_memory: Arc<AtomicUsize>,
}

impl Spools {
    pub(crate) fn new(folder: PathBuf) -> std::io::Result<Self> {
        std::fs::create_dir_all(&folder)?;
        Ok(Self { folder, in_memory: Arc::new(AtomicUsize::new(0)) })
    }

    /// Creates a spool for an upload of `total_bytes`. If the size is unknown, it is 0, and the
    /// spool is a file.
    pub(crate) fn begin(&self, total_bytes: u64) -> Spool {
        let wanted = usize::try_from(total_bytes).unwrap_or(usize::MAX);
        let reserve =
            |used: usize| used.checked_add(wanted).filter(|sum| *sum <= SPOOL_MEMORY_BYTES_MAX);
        let fits = wanted > 0
            && self.in_memory.try_update(Ordering::SeqCst, Ordering::SeqCst, reserve).is_ok();
        let reserved = if fits { wanted } else { 0 };
        Spool {
            file: tempfile::spooled_tempfile_in(reserved, &self.folder),
            reserved,
            in_memory: self.in_memory.clone(),
        }
    }
}

impl Spool {
    #[cfg(test)]
    fn is_in_memory(&self) -> bool {
        !self.file.is_rolled()
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.in_memory.fetch_sub(self.reserved, Ordering::SeqCst);
    }
}

impl Write for Spool {
    fn write(&mut self, data: &[u8]) -> std::io::Result<usize> {
        self.file.write(data)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}

impl Read for Spool {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        self.file.read(buffer)
    }
}

impl Seek for Spool {
    fn seek(&mut self, position: SeekFrom) -> std::io::Result<u64> {
        self.file.seek(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(spools: &Spools, bytes: usize) -> Spool {
        let mut spool = spools.begin(bytes as u64);
        spool.write_all(&vec![7; bytes]).expect("room");
        spool
    }

    #[test]
    fn all_spools_share_one_memory_limit() {
        let folder = tempfile::tempdir().expect("a folder");
        let spools = Spools::new(folder.path().to_owned()).expect("writable");
        let first = filled(&spools, SPOOL_MEMORY_BYTES_MAX - 10);
        let second = filled(&spools, 11);
        assert!(first.is_in_memory() && !second.is_in_memory());
        drop(first);
        assert!(filled(&spools, 11).is_in_memory());
    }

    #[test]
    fn an_upload_that_is_longer_than_announced_moves_to_a_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let spools = Spools::new(folder.path().to_owned()).expect("writable");
        let mut spool = spools.begin(4);
        spool.write_all(&[1; 64]).expect("room");
        assert!(!spool.is_in_memory());
        spool.seek(SeekFrom::Start(0)).expect("a file");
        let mut all = Vec::new();
        spool.read_to_end(&mut all).expect("a file");
        assert_eq!(all, [1; 64]);
    }
}
