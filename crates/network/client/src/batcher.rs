//! Collects the calls of concurrent threads into batches, without a thread of its own.
//!
//! A few calls run at once, each alone. Further ones wait. When a running one ends, the first of
//! them sends them all.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;
use raftgrid_rpc::wait::within;

use crate::limits::{BATCH_CALLS_MAX, BATCHES_RUNNING_MAX};

/// Makes batches of calls of the type `C`, with answers of the type `A`.
pub(crate) struct Batcher<C, A>(Arc<Mutex<State<C, A>>>);

struct State<C, A> {
    running: usize,
    waiting: VecDeque<(C, Caller<C, A>)>,
}

type Caller<C, A> = oneshot::Sender<Turn<C, A>>;

/// What a caller must do.
pub(crate) enum Turn<C, A> {
    /// Nothing: another caller has sent its call.
    Answered(A),
    /// Send its call alone, and keep the permit until the answer.
    Alone(Option<Permit<C, A>>),
    /// Send the batch. Its own call is the first.
    Sends(Batch<C, A>),
}

pub(crate) struct Batch<C, A> {
    calls: Vec<C>,
    /// The callers of all calls except the first.
    others: Vec<Caller<C, A>>,
    permit: Permit<C, A>,
}

/// Counts a running message. Dropping it starts the next batch.
pub(crate) struct Permit<C, A>(Arc<Mutex<State<C, A>>>);

impl<C, A> Default for Batcher<C, A> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(State { running: 0, waiting: VecDeque::new() })))
    }
}

impl<C, A> Batcher<C, A> {
    /// Waits for the turn of a call, at most for `timeout`. A call without an answer goes alone,
    /// although a batch may have sent it. So it must be safe to send twice.
    pub(crate) fn turn(&self, call: impl FnOnce() -> C, timeout: Duration) -> Turn<C, A> {
        match self.join(call) {
            Ok(permit) => Turn::Alone(Some(permit)),
            Err(turn) => within(timeout, turn).and_then(Result::ok).unwrap_or(Turn::Alone(None)),
        }
    }

    fn join(
        &self,
        call: impl FnOnce() -> C,
    ) -> Result<Permit<C, A>, oneshot::Receiver<Turn<C, A>>> {
        let mut state = self.0.lock();
        if state.running < BATCHES_RUNNING_MAX {
            state.running += 1;
            return Ok(Permit(self.0.clone()));
        }
        let (caller, turn) = oneshot::channel();
        state.waiting.push_back((call(), caller));
        Err(turn)
    }
}

impl<C, A> Batch<C, A> {
    /// Returns the answer to the first call. `send` returns those of all calls, in order.
    pub(crate) fn run(self, send: impl FnOnce(Vec<C>) -> Vec<A>) -> Option<A> {
        let mut answers = send(self.calls).into_iter();
        let own = answers.next();
        for (other, answer) in self.others.into_iter().zip(answers) {
            // The caller may have timed out.
            let _ = other.send(Turn::Answered(answer));
        }
        drop(self.permit);
        own
    }
}

impl<C, A> Drop for Permit<C, A> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.waiting.retain(|(_, caller)| !caller.is_canceled());
        let count = state.waiting.len().min(BATCH_CALLS_MAX);
        if count == 0 {
            state.running -= 1;
            return;
        }
        let (calls, mut others): (Vec<_>, Vec<_>) = state.waiting.drain(..count).unzip();
        drop(state);
        let first = others.remove(0);
        let permit = Self(self.0.clone());
        let turn = if count == 1 {
            Turn::Alone(Some(permit))
        } else {
            Turn::Sends(Batch { calls, others, permit })
        };
        // If the first caller has just left, this drops the permit again, and the others go alone.
        let _ = first.send(turn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Running = Permit<usize, usize>;
    type Waiting = oneshot::Receiver<Turn<usize, usize>>;

    /// Returns a batcher with all its permits, and the calls that wait.
    fn busy(waiting: usize) -> (Batcher<usize, usize>, Vec<Running>, Vec<Waiting>) {
        let batcher = Batcher::default();
        let permits =
            (0..BATCHES_RUNNING_MAX).map(|_| batcher.join(|| 0).expect("it runs")).collect();
        let waiting =
            (0..waiting).map(|call| batcher.join(|| call).err().expect("it waits")).collect();
        (batcher, permits, waiting)
    }

    fn batch_of(first: &mut Waiting) -> Batch<usize, usize> {
        let Ok(Some(Turn::Sends(batch))) = first.try_recv() else { panic!("it has no batch") };
        batch
    }

    #[test]
    fn waiting_calls_share_a_batch_and_each_gets_its_own_answer() {
        let (batcher, mut permits, mut waiting) = busy(BATCH_CALLS_MAX + 1);
        permits.pop();
        let own =
            batch_of(&mut waiting[0]).run(|calls| calls.iter().map(|call| call + 1).collect());
        assert_eq!(own, Some(1));
        for (call, turn) in waiting.iter_mut().enumerate().take(BATCH_CALLS_MAX).skip(1) {
            assert!(
                matches!(turn.try_recv(), Ok(Some(Turn::Answered(answer))) if answer == call + 1)
            );
        }
        assert!(
            matches!(waiting[BATCH_CALLS_MAX].try_recv(), Ok(Some(Turn::Alone(Some(_))))),
            "it didn't fit"
        );
        drop(permits);
        assert_eq!(batcher.0.lock().running, 0);
    }

    #[test]
    fn callers_that_leave_and_batches_that_fail_lose_no_permit() {
        let (batcher, mut permits, mut waiting) = busy(4);
        assert!(matches!(batcher.turn(|| 9, Duration::ZERO), Turn::Alone(None)));
        drop(waiting.remove(0));
        permits.pop();
        let batch = batch_of(&mut waiting[0]);
        assert_eq!(batch.calls, [1, 2, 3]);
        assert_eq!(batch.run(|_| Vec::new()), None);
        assert!(waiting[1].try_recv().is_err(), "the others go alone");

        permits.extend(batcher.join(|| 0).ok());
        let first = batcher.join(|| 0).err();
        let mut second = batcher.join(|| 1).err().expect("it waits");
        permits.pop();
        drop(first);
        assert!(second.try_recv().is_err(), "the first caller left before it took its batch");
        drop(permits);
        assert_eq!(batcher.0.lock().running, 0);
    }
}
