//! Access to byte ranges of files, so that models, contributions and states need not be in memory
//! as a whole.
//!
//! This crate opens no files. The caller provides a [`Source`] for each input and a [`Sink`] for
//! each result. Byte slices implement `Source`, and `Vec<u8>` implements `Sink`.

use std::borrow::Cow;
use std::error::Error;
use std::ops::Range;

/// Bytes could not be read or written. Contains the caller's error, which tells whether a retry may
/// help.
#[derive(Debug, thiserror::Error)]
#[error("failed to read or write the bytes: {0}")]
pub struct SourceError(#[source] Box<dyn Error + Send + Sync>);

impl SourceError {
    /// Wraps the caller's error.
    pub fn new(cause: impl Error + Send + Sync + 'static) -> Self {
        Self(Box::new(cause))
    }

    /// Returns the caller's error if it has type `E`.
    pub fn cause<E: Error + 'static>(&self) -> Option<&E> {
        self.0.downcast_ref()
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the range {start}..{end} exceeds the file's {total_bytes} bytes")]
struct BeyondTheEnd {
    start: u64,
    end: u64,
    total_bytes: u64,
}

/// A file that can be read in ranges. Its bytes must not change while they are read.
pub trait Source {
    /// Returns the file size in bytes.
    fn total_bytes(&self) -> u64;
    /// Fills `buffer` with the bytes from `offset` on. Fails if the range exceeds the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError>;

    /// Like `read_at`, for a range that fits into memory. A file in memory lends its bytes.
    fn read_range(&self, range: Range<u64>) -> Result<Cow<'_, [u8]>, SourceError> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.read_at(range.start, &mut data).map(|()| Cow::Owned(data))
    }
}

/// Returns a range of a file in memory. Fails if it exceeds the file.
pub fn range_of(file: &[u8], range: Range<u64>) -> Result<&[u8], SourceError> {
    let Range { start, end } = range;
    let position = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
    let total_bytes = file.len() as u64;
    file.get(position(start)..position(end))
        .ok_or_else(|| SourceError::new(BeyondTheEnd { start, end, total_bytes }))
}

impl Source for &[u8] {
    fn total_bytes(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let end = offset.saturating_add(buffer.len() as u64);
        buffer.copy_from_slice(range_of(self, offset..end)?);
        Ok(())
    }
}

/// Receives a result. Each byte is written once, but not always in order.
pub trait Sink {
    /// Announces the file size. Called once, before the first write.
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError>;
    /// Writes `data` at `offset`.
    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError>;
}

impl Sink for Vec<u8> {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        self.reserve_exact(usize::try_from(total_bytes).unwrap_or(0));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &[u8]) -> Result<(), SourceError> {
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(data.len());
        if end > self.len() {
            self.resize(end, 0);
        }
        self[start..end].copy_from_slice(data);
        Ok(())
    }
}
