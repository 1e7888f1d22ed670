//! Runs a few blocking calls at the same time.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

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
