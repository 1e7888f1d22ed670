//! Shares a pass over a large file among the cores.

use std::sync::Arc;
use std::thread;

use raftgrid_aggregation::{Source, SourceError};
use raftgrid_os::digest::{BLAKE3_BLOCK_BYTES, Blake3Block, Hasher};
use raftgrid_os::parallel::try_map;

use crate::limits::BYTES_PER_THREAD_MIN;

/// A gradient or a model that several threads can read.
pub type SharedFile = Arc<dyn Source + Send + Sync>;

/// Returns how many threads should share a pass over so many bytes.
pub(crate) fn threads_for(total_bytes: u64) -> usize {
    let useful = usize::try_from(total_bytes / BYTES_PER_THREAD_MIN).unwrap_or(usize::MAX);
    if useful <= 1 { 1 } else { useful.min(thread::available_parallelism().map_or(1, usize::from)) }
}

/// Returns the BLAKE3 of a file. It uses all cores for a large one.
pub fn blake3_of(file: &(dyn Source + Sync)) -> Result<[u8; 32], SourceError> {
    let read = |offset: u64| {
        file.read_range(offset..file.total_bytes().min(offset + BLAKE3_BLOCK_BYTES as u64))
    };
    let offsets = Vec::from_iter((0..file.total_bytes()).step_by(BLAKE3_BLOCK_BYTES));
    if offsets.len() <= 1 {
        return Ok(Hasher::blake3().digest_with(&read(0)?));
    }
    let hash = |offset: &u64| read(*offset).map(|block| Blake3Block::new(*offset, &block));
    Ok(Blake3Block::digest(&try_map(&offsets, threads_for(file.total_bytes()), hash)?))
}
