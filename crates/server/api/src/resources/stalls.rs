//! Ends transfers that move no data. The number of transfers is limited, so stalled ones would
//! block all others.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use futures::future::poll_fn;
use parking_lot::Mutex;
use slog::{Logger, warn};

/// When each waiting transfer must have moved something, and how to wake it. The number
/// distinguishes transfers with the same deadline.
type Waiting = Mutex<BTreeMap<(Instant, u64), Waker>>;

/// Limits how long transfers may move nothing.
pub(crate) struct StallWatch {
    limit: Duration,
    waiting: Arc<Waiting>,
}

impl StallWatch {
    /// Starts a thread that ends when the watch is dropped.
    pub(crate) fn new(limit: Duration, logger: &Logger) -> Self {
        let waiting: Arc<Waiting> = Arc::default();
        let watched = Arc::downgrade(&waiting);
        let look = move || {
            while let Some(waiting) = watched.upgrade() {
                wake_due(&waiting);
                drop(waiting);
                std::thread::sleep(limit / 8);
            }
        };
        if let Err(error) = std::thread::Builder::new().name("api-stalls".to_owned()).spawn(look) {
            warn!(
                logger,
                "failed to start a thread, stalled transfers are not ended";
                "error" => %error
            );
        }
        Self { limit, waiting }
    }

    pub(crate) fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns the output of `step`, or `None` if the client moves nothing for too long.
    pub(crate) async fn run<F: Future + Unpin>(&self, step: F) -> Option<F::Output> {
        self.run_for(self.limit, step).await
    }

    /// Like `run`, for a step that may take longer.
    pub(crate) async fn run_for<F: Future + Unpin>(
        &self,
        limit: Duration,
        mut step: F,
    ) -> Option<F::Output> {
        let deadline = Instant::now() + limit;
        let mut registration = Registration { waiting: &self.waiting, key: None };
        poll_fn(|cx| {
            if let Poll::Ready(output) = Pin::new(&mut step).poll(cx) {
                return Poll::Ready(Some(output));
            }
            if Instant::now() >= deadline {
                return Poll::Ready(None);
            }
            registration.wait(deadline, cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

fn wake_due(waiting: &Waiting) {
    let due = {
        let mut waiting = waiting.lock();
        let later = waiting.split_off(&(Instant::now(), 0));
        std::mem::replace(&mut *waiting, later)
    };
    due.into_values().for_each(Waker::wake);
}

/// The registration of a transfer among those that wait.
struct Registration<'a> {
    waiting: &'a Waiting,
    key: Option<(Instant, u64)>,
}

impl Registration<'_> {
    fn wait(&mut self, deadline: Instant, waker: Waker) {
        let mut waiting = self.waiting.lock();
        let key = *self.key.get_or_insert_with(|| {
            let last = waiting.range((deadline, 0)..=(deadline, u64::MAX)).next_back();
            (deadline, last.map_or(0, |((_, number), _)| number + 1))
        });
        waiting.insert(key, waker);
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.waiting.lock().remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use futures::future::{pending, ready};

    #[test]
    fn only_a_step_that_never_ends_is_abandoned() {
        let logger = Logger::root(slog::Discard, slog::o!());
        let watch = StallWatch::new(Duration::from_millis(40), &logger);
        assert_eq!(block_on(watch.run(pending::<()>())), None);
        assert_eq!(block_on(watch.run(ready(1))), Some(1));
        assert!(watch.waiting.lock().is_empty(), "no registration is left over");
        let patient = StallWatch::new(Duration::from_secs(3_600), &logger);
        let (sender, receiver) = futures::channel::oneshot::channel();
        let other = std::thread::spawn(move || sender.send(7));
        assert_eq!(block_on(patient.run(receiver)), Some(Ok(7)));
        assert_eq!(other.join().expect("no panic"), Ok(()));
        assert!(patient.waiting.lock().is_empty());
    }
}
