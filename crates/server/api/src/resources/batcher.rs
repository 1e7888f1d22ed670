//! Combines the calls of several clients into one call of the replica.
//!
//! A call of the replica passes through other threads, and waking them costs more than most
//! requests. So while the replica is busy with one call, the next one lets the requests that gRPC
//! has already received join it. It never waits for an earlier call, and a single client never
//! waits.
//!
//! Of the writes, only submissions and plain puts share a proposal. The replica refuses a proposal
//! as a whole, and a full disk must not refuse a deletion.

use std::future::Future;

use futures::channel::oneshot;
use parking_lot::Mutex;
use raftgrid_replica::ports::CallError;

use crate::failure::{Answer, Failure};

/// Makes batches of items of the type `I`. Each item has an outcome of the type `O`.
pub(crate) struct Batcher<I, O> {
    /// Limit for the sum of the sizes in a batch.
    size_max: usize,
    /// The outcome of the other items if the first caller of their batch is dropped.
    abandoned: CallError,
    state: Mutex<State<I, O>>,
}

struct State<I, O> {
    /// Batches that have begun and not ended.
    running: usize,
    open: Option<Batch<I, O>>,
}

struct Batch<I, O> {
    items: Vec<I>,
    size: usize,
    /// The callers of all items except the first.
    others: Vec<oneshot::Sender<Answer<O>>>,
}

/// What the caller of an item does.
enum Role<'a, I, O> {
    Alone(Running<'a, I, O>, I),
    Opens(Running<'a, I, O>),
    Joins(oneshot::Receiver<Answer<O>>),
}

/// Counts a batch as running, even if its first caller is dropped.
struct Running<'a, I, O> {
    state: &'a Mutex<State<I, O>>,
    is_open: bool,
}

impl<I, O> Running<'_, I, O> {
    fn close(&mut self) -> Batch<I, O> {
        self.is_open = false;
        self.state.lock().open.take().expect("only the first caller closes a batch")
    }
}

impl<I, O> Drop for Running<'_, I, O> {
    fn drop(&mut self) {
        if self.is_open {
            self.close();
        }
        self.state.lock().running -= 1;
    }
}

impl<I, O> Batcher<I, O> {
    pub(crate) fn new(size_max: usize, abandoned: CallError) -> Self {
        Self { size_max, abandoned, state: Mutex::new(State { running: 0, open: None }) }
    }

    /// Returns the outcome of `item`. Only the first caller of a batch uses its functions: other
    /// items can join until `pause` ends, and then `run` returns one outcome for each item, in
    /// order.
    pub(crate) async fn call<P: Future<Output = ()>, R: Future<Output = Answer<Vec<O>>>>(
        &self,
        item: I,
        size: usize,
        pause: impl FnOnce() -> P,
        run: impl FnOnce(Vec<I>) -> R,
    ) -> Answer<O> {
        let (_running, items, others) = match self.add(item, size) {
            Role::Joins(outcome) => {
                return outcome.await.unwrap_or_else(|_| Err(self.abandoned.clone().into()));
            }
            Role::Alone(running, item) => (running, vec![item], Vec::new()),
            Role::Opens(mut running) => {
                pause().await;
                let Batch { items, others, .. } = running.close();
                (running, items, others)
            }
        };
        let mut outcomes = run(items).await.map(Vec::into_iter);
        let mut next = || match &mut outcomes {
            Ok(outcomes) => outcomes.next().ok_or_else(|| Failure::from(CallError::Unknown)),
            Err(failure) => Err(failure.clone()),
        };
        let own = next();
        for other in others {
            // The caller may be gone.
            let _ = other.send(next());
        }
        own
    }

    fn add(&self, item: I, size: usize) -> Role<'_, I, O> {
        let mut state = self.state.lock();
        if let Some(open) = state.open.as_mut().filter(|open| open.size + size <= self.size_max) {
            let (sender, outcome) = oneshot::channel();
            open.items.push(item);
            open.size += size;
            open.others.push(sender);
            return Role::Joins(outcome);
        }
        let is_open = state.running > 0 && state.open.is_none();
        state.running += 1;
        let running = Running { state: &self.state, is_open };
        if !is_open {
            return Role::Alone(running, item);
        }
        state.open = Some(Batch { items: vec![item], size, others: Vec::new() });
        Role::Opens(running)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::task::Poll;

    use futures::FutureExt;
    use futures::future::{LocalBoxFuture, poll_fn};

    use super::*;

    /// The outcome of an item is ten times the item. A batch with a 0 fails.
    struct Fixture {
        batcher: Batcher<usize, usize>,
        paused: Cell<bool>,
        answers: Cell<bool>,
        batches: RefCell<Vec<Vec<usize>>>,
    }

    type Call<'a> = LocalBoxFuture<'a, Answer<usize>>;

    impl Fixture {
        fn new() -> Self {
            let paused = Cell::new(true);
            let answers = Cell::new(false);
            Self {
                batcher: Batcher::new(10, CallError::Unavailable(String::new())),
                paused,
                answers,
                batches: RefCell::default(),
            }
        }

        /// Starts a call. The size of an item is its value.
        fn start(&self, item: usize) -> Call<'_> {
            let once = |ready: bool| if ready { Poll::Ready(()) } else { Poll::Pending };
            let pause = move || poll_fn(move |_| once(!self.paused.get()));
            let run = move |items: Vec<usize>| async move {
                self.batches.borrow_mut().push(items.clone());
                poll_fn(|_| once(self.answers.get())).await;
                match items.contains(&0) {
                    true => Err(Failure::NotLeader { leader: 7 }),
                    false => Ok(items.iter().map(|item| item * 10).collect()),
                }
            };
            let mut call = self.batcher.call(item, item, pause, run).boxed_local();
            assert!(call.as_mut().now_or_never().is_none());
            call
        }

        fn finish(&self, calls: Vec<Call<'_>>) -> Vec<Answer<usize>> {
            self.paused.set(false);
            self.answers.set(true);
            calls.into_iter().map(|call| call.now_or_never().expect("nothing waits")).collect()
        }
    }

    #[test]
    fn calls_behind_a_running_one_share_a_batch_up_to_its_size() {
        let fixture = Fixture::new();
        let calls = [1, 2, 3, 6, 5].map(|item| fixture.start(item));
        assert_eq!(*fixture.batches.borrow(), [[1], [6]], "these did not pause");
        let outcomes: Vec<usize> = fixture.finish(calls.into()).into_iter().flatten().collect();
        assert_eq!(outcomes, [10, 20, 30, 60, 50]);
        assert_eq!(fixture.batches.borrow()[2..], [[2, 3, 5]]);
        assert_eq!(fixture.batcher.state.lock().running, 0);
    }

    /// A read that joined later could miss a write that was acknowledged before it began.
    #[test]
    fn no_call_joins_a_batch_that_has_reached_the_replica() {
        let fixture = Fixture::new();
        let first = fixture.start(1);
        let mut second = fixture.start(2);
        fixture.paused.set(false);
        assert!(second.as_mut().now_or_never().is_none());
        let third = fixture.start(3);
        assert_eq!(*fixture.batches.borrow(), [[1], [2], [3]], "none waits for an earlier batch");
        assert!(fixture.finish(vec![first, second, third]).iter().all(Result::is_ok));
    }

    #[test]
    fn all_calls_of_a_batch_get_its_failure() {
        let fixture = Fixture::new();
        let outcomes = fixture.finish([1, 2, 0].map(|item| fixture.start(item)).into());
        let failed =
            |outcome: &Answer<usize>| matches!(outcome, Err(Failure::NotLeader { leader: 7 }));
        assert_eq!(outcomes.iter().map(failed).collect::<Vec<_>>(), [false, true, true]);
    }

    #[test]
    fn a_dropped_caller_blocks_no_other() {
        let fixture = Fixture::new();
        let [first, second, third] = [1, 2, 3].map(|item| fixture.start(item));
        drop(second);
        let fourth = fixture.start(4);
        let outcomes = fixture.finish(vec![first, third, fourth]);
        assert!(
            matches!(outcomes[..], [Ok(10), Err(Failure::Unavailable(_)), Ok(40)]),
            "{outcomes:?}"
        );
    }
}
