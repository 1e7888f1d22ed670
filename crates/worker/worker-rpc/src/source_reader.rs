//! Reads a file in order that several threads share.

use std::io::{self, Read, Seek, SeekFrom};

use raftgrid_aggregation::Source;

pub(crate) struct SourceReader<'a> {
    source: &'a (dyn Source + Sync),
    offset: u64,
}

impl<'a> SourceReader<'a> {
    pub(crate) fn new(source: &'a (dyn Source + Sync)) -> Self {
        Self { source, offset: 0 }
    }
}

impl Read for SourceReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let left = self.source.total_bytes().saturating_sub(self.offset);
        let length = left.min(buffer.len() as u64);
        let data = &mut buffer[..length as usize];
        self.source.read_at(self.offset, data).map_err(io::Error::other)?;
        self.offset += length;
        Ok(data.len())
    }
}

impl Seek for SourceReader<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let offset = match position {
            SeekFrom::Start(offset) => Some(offset),
            SeekFrom::End(distance) => self.source.total_bytes().checked_add_signed(distance),
            SeekFrom::Current(distance) => self.offset.checked_add_signed(distance),
        };
        self.offset = offset.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}
