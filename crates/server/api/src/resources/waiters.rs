//! A queue of tasks that continue in the order of their arrival.
//!
//! A thread of grpcio first runs the task that was woken last. If one task woke all others, the
//! earliest would wait the longest. So each task wakes only the next one.

use std::collections::VecDeque;
use std::future::Future;
use std::mem::take;

use futures::FutureExt;
use futures::channel::oneshot;

/// Dropping the queue wakes its tasks.
#[derive(Default)]
pub(crate) struct Waiters(VecDeque<oneshot::Sender<Waiters>>);

impl Waiters {
    /// Returns a future that ends after the queue is dropped and all earlier futures have ended.
    /// Await it or drop it at once, because the later ones wait for it.
    pub(crate) fn join(&mut self) -> impl Future<Output = ()> + Unpin + use<> {
        let (sender, receiver) = oneshot::channel();
        self.0.retain(|waiter| !waiter.is_canceled());
        self.0.push_back(sender);
        receiver.map(drop)
    }
}

impl Drop for Waiters {
    fn drop(&mut self) {
        while let Some(first) = self.0.pop_front() {
            match first.send(Self(take(&mut self.0))) {
                Ok(()) => return,
                Err(mut rest) => self.0 = take(&mut rest.0),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_continue_in_the_order_of_their_arrival() {
        let mut waiters = Waiters::default();
        let mut turns: Vec<_> = (0..4).map(|place| (place, waiters.join())).collect();
        assert!(turns.iter_mut().all(|(_, turn)| turn.now_or_never().is_none()));
        drop(waiters);
        for first in 0..4 {
            let ready = turns.iter_mut().rposition(|(_, turn)| turn.now_or_never().is_some());
            assert_eq!(turns.remove(ready.expect("one task can continue")).0, first);
        }
    }

    #[test]
    fn a_task_that_leaves_passes_its_turn_on() {
        let mut waiters = Waiters::default();
        let [leaves_early, leaves_in_its_turn, stays] = [(); 3].map(|()| waiters.join());
        drop(leaves_early);
        drop(waiters);
        drop(leaves_in_its_turn);
        assert!(stays.now_or_never().is_some());
    }
}
