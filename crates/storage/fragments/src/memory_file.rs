//! A small file in memory, for artifacts that may never need a file on disk.

use std::io::{Error, ErrorKind, Result};
use std::sync::Mutex;

use crate::medium::MediumFile;

#[derive(Debug)]
pub(crate) struct MemoryFile {
    bytes: Mutex<Vec<u8>>,
    bytes_max: u64,
}

impl MemoryFile {
    pub(crate) fn new(bytes_max: u64) -> Self {
        Self { bytes: Mutex::default(), bytes_max }
    }

    fn with_bytes<T>(&self, work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        work(&mut self.bytes.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

impl MediumFile for MemoryFile {
    fn write_all_at(&self, data: &[u8], offset: u64) -> Result<()> {
        if offset.saturating_add(data.len() as u64) > self.bytes_max {
            return Err(Error::other("more bytes than were announced"));
        }
        let range = offset as usize..offset as usize + data.len();
        self.with_bytes(|bytes| {
            bytes.resize(bytes.len().max(range.end), 0);
            bytes[range].copy_from_slice(data);
        });
        Ok(())
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> Result<()> {
        self.with_bytes(|bytes| {
            let found = bytes.get(offset as usize..).and_then(|rest| rest.get(..buffer.len()));
            buffer.copy_from_slice(found.ok_or(ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn length(&self) -> Result<u64> {
        Ok(self.with_bytes(|bytes| bytes.len() as u64))
    }

    fn sync(&self) -> Result<()> {
        Err(Error::other("a file in memory can't be made durable"))
    }
}
