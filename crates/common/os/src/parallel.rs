//! Runs a few blocking calls at the same time.

use std::panic::resume_unwind;
use std::thread;

use parking_lot::Mutex;

/// Returns the results in the order of the items. After an error, no further item is begun.
pub fn try_map<I: Send, T: Send, E: Send>(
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
