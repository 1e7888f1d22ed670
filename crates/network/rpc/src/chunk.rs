//! Splits bytes into chunks, and verifies received chunks.

use raftgrid_os::digest::{Algorithm, Hasher};
use raftgrid_proto::limits::CHUNK_BYTES_MAX;

/// Returns a buffer for the data of a chunk, with at most `CHUNK_BYTES_MAX` bytes that the caller
/// overwrites. It isn't filled with zeros, because jemalloc (in `controld`) gets zeroed memory of
/// this size from the kernel each time. The page faults cost more than filling memory that the
/// process already has.
pub fn chunk_buffer(length: usize) -> Vec<u8> {
    vec![u8::MAX; length.min(CHUNK_BYTES_MAX)]
}

/// Returns (offset, data, CRC-32C) for each chunk of `bytes` from `offset` on, or one empty chunk
/// if nothing is left.
pub fn chunks(bytes: &[u8], offset: u64) -> impl Iterator<Item = (u64, &[u8], u32)> {
    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(bytes.len());
    let rest = &bytes[start..];
    let empty = rest.is_empty().then_some((start as u64, rest, crc32c::crc32c(rest)));
    rest.chunks(CHUNK_BYTES_MAX)
        .enumerate()
        .map(move |(number, data)| {
            ((start + number * CHUNK_BYTES_MAX) as u64, data, crc32c::crc32c(data))
        })
        .chain(empty)
}

/// Why a chunk or stream was refused.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum ChunkError {
    /// The chunk isn't the next one.
    #[error("chunk at offset {got}, expected {expected}")]
    Offset {
        got: u64,
        /// Bytes received so far.
        expected: u64,
    },
    /// The data changed in transit.
    #[error("crc32c of the chunk at offset {0} is wrong")]
    Checksum(u64),
    /// The stream has more bytes than announced or allowed.
    #[error("more than {0} bytes")]
    TooLong(u64),
    /// The stream has fewer bytes than announced.
    #[error("{got} bytes instead of {expected}")]
    Short { got: u64, expected: u64 },
    /// The content isn't the announced one.
    #[error("the digest differs from the one announced")]
    Digest,
}

/// Verifies the offset, checksum and length of each chunk of a stream. It stores no data and
/// computes no SHA-256.
pub struct Sequence {
    received: u64,
    bytes_max: u64,
}

impl Sequence {
    /// Starts a stream of at most `bytes_max` bytes.
    pub fn new(bytes_max: u64) -> Self {
        Self { received: 0, bytes_max }
    }

    /// Continues a stream of which `received` bytes have already arrived.
    pub fn rest(received: u64, bytes_max: u64) -> Self {
        Self { received, bytes_max }
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    /// Verifies the next chunk. `crc32c` is `None` for legacy clients, which send neither checksums
    /// nor offsets.
    pub fn chunk(
        &mut self,
        offset: u64,
        data: &[u8],
        crc32c: Option<u32>,
    ) -> Result<(), ChunkError> {
        if let Some(expected) = crc32c {
            if offset != self.received {
                return Err(ChunkError::Offset { got: offset, expected: self.received });
            }
            if crc32c::crc32c(data) != expected {
                return Err(ChunkError::Checksum(offset));
            }
        }
        self.received += data.len() as u64;
        if self.received > self.bytes_max {
            return Err(ChunkError::TooLong(self.bytes_max));
        }
        Ok(())
    }

    /// Ends the stream. `total` is the announced length, if any.
    pub fn finish(self, total: Option<u64>) -> Result<(), ChunkError> {
        match total {
            Some(expected) if expected != self.received => {
                Err(ChunkError::Short { got: self.received, expected })
            }
            _ => Ok(()),
        }
    }
}

/// Like `Sequence`, but also computes and verifies a digest.
pub struct Verifier {
    sequence: Sequence,
    hash: Hasher,
}

impl Verifier {
    /// Starts a stream of at most `bytes_max` bytes.
    pub fn new(bytes_max: u64, algorithm: Algorithm) -> Self {
        Self { sequence: Sequence::new(bytes_max), hash: Hasher::new(algorithm) }
    }

    pub fn received(&self) -> u64 {
        self.sequence.received()
    }

    /// Verifies the next chunk; see `Sequence::chunk`.
    pub fn chunk(
        &mut self,
        offset: u64,
        data: &[u8],
        crc32c: Option<u32>,
    ) -> Result<(), ChunkError> {
        self.sequence.chunk(offset, data, crc32c)?;
        self.hash.update(data);
        Ok(())
    }

    /// Ends the stream and returns its digest. `total` and `digest` are the announced values, if
    /// any.
    pub fn finish(self, total: Option<u64>, digest: Option<&[u8]>) -> Result<[u8; 32], ChunkError> {
        self.sequence.finish(total)?;
        let found = self.hash.digest();
        match digest {
            Some(announced) if announced != found => Err(ChunkError::Digest),
            _ => Ok(found),
        }
    }
}
