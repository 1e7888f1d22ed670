//! Runs a few blocking calls at the same time.

use std::panic::resume_unwind;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use raftgrid_aggregation::{Source, SourceError};
use raftgrid_os::digest::{BLAKE3_BLOCK_BYTES, Blake3Block, Hasher};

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

/// Returns the results in the order of the items. After an error, no further item is begun.
pub(crate) fn try_map<I: Send, T: Send, E: Send>(
    items: impl IntoIterator<Item = I, IntoIter: ExactSizeIterator + Send>,
    threads: usize,
    work: impl Fn(I) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let items = items.into_iter().enumerate();
    let threads = threads.min(items.len());
    let waiting = Mutex::new(Some(items));
    let next_item = || waiting.lock().as_mut()?.next();
    let take_items = || {
        let mut done = Vec::new();
        while let Some((at, item)) = next_item() {
            done.push((at, work(item).inspect_err(|_| *waiting.lock() = None)?));
        }
        Ok(done)
    };
    let mut all = Vec::new();
    thread::scope(|scope| {
        let helpers: Vec<_> = (1..threads).map(|_| scope.spawn(take_items)).collect();
        all.extend(take_items()?);
        for helper in helpers {
            all.extend(helper.join().unwrap_or_else(|panic| resume_unwind(panic))?);
        }
        Ok(())
    })?;
    all.sort_by_key(|(at, _)| *at);
    Ok(all.into_iter().map(|(_, result)| result).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_order_and_an_error_is_returned() {
        let items = Vec::from_iter(0..100);
        assert_eq!(try_map(&items, 4, |item| Ok::<_, ()>(*item)), Ok(items.clone()));
        assert_eq!(try_map(&items, 4, |item| if *item == 7 { Err(7) } else { Ok(()) }), Err(7));
    }
}
