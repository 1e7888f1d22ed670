//! Runs a few blocking calls at the same time.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use raftgrid_aggregation::{Source, SourceError};
use raftgrid_os::digest::{BLAKE3_BLOCK_BYTES, Blake3Block, Hasher};

use crate::limits::BYTES_PER_THREAD_MIN;

/// Returns how many threads should share a pass over so many bytes.
pub(crate) fn threads_for(total_bytes: u64) -> usize {
    let useful = usize::try_from(total_bytes / BYTES_PER_THREAD_MIN).unwrap_or(usize::MAX);
    if useful <= 1 { 1 } else { useful.min(thread::available_parallelism().map_or(1, usize::from)) }
}

/// Returns the BLAKE3 of a file. It uses all cores for a large one.
pub fn blake3_of(file: &(dyn Source + Sync)) -> Result<[u8; 32], SourceError> {
    let read = |offset: u64| {
        let length = (file.total_bytes() - offset).min(BLAKE3_BLOCK_BYTES as u64);
        let mut block = vec![0; length as usize];
        file.read_at(offset, &mut block).map(|()| block)
    };
    let offsets = Vec::from_iter((0..file.total_bytes()).step_by(BLAKE3_BLOCK_BYTES));
    if offsets.len() <= 1 {
        return Ok(Hasher::blake3().digest_with(&read(0)?));
    }
    let hash = |offset: &u64| read(*offset).map(|block| Blake3Block::new(*offset, &block));
    Ok(Blake3Block::digest(&try_map(&offsets, threads_for(file.total_bytes()), hash)?))
}

/// Returns the results in the order of the items. After an error, no further item is begun.
pub(crate) fn try_map<I: Sync, T: Send, E: Send>(
    items: &[I],
    threads: usize,
    work: impl Fn(&I) -> Result<T, E> + Sync,
) -> Result<Vec<T>, E> {
    let next = AtomicUsize::new(0);
    let take_items = || {
        let mut done = Vec::new();
        loop {
            let at = next.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(at) else { return Ok(done) };
            let result = work(item).inspect_err(|_| next.store(items.len(), Ordering::Relaxed));
            done.push((at, result?));
        }
    };
    let mut all = Vec::new();
    thread::scope(|scope| {
        let helpers: Vec<_> =
            (1..threads.min(items.len())).map(|_| scope.spawn(take_items)).collect();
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
