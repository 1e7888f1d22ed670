//! Serves several batches of a session at once, within limits for their bytes (decision 0047).

use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use raftgrid_rpc::request::unreadable;

use crate::failure::{Answer, Failure};
use crate::limits::{SESSION_BATCHES_MAX, SESSION_BYTES_MAX, SESSION_RESERVED_BYTES};
use crate::resources::budget::{Budget, Charge};

/// The batches of one session that have no answer yet.
pub(crate) struct Pipeline<T> {
    budget: Budget,
    running: FuturesUnordered<BoxFuture<'static, (T, Charge)>>,
    /// Bytes of the running batches.
    bytes: usize,
    reads: bool,
    /// Ends the session after the running batches, so a batch without an answer had no effect.
    refusal: Option<Failure>,
}

impl<T: Send + 'static> Pipeline<T> {
    pub(crate) fn new(budget: Budget) -> Self {
        Self { budget, running: FuturesUnordered::new(), bytes: 0, reads: true, refusal: None }
    }

    /// Reads batches up to the limits. Returns the next answer, or `None` at the end.
    ///
    /// `start` returns the bytes of a batch and a future that serves it. That future must have no
    /// effect until it is polled.
    pub(crate) fn poll_answer<B>(
        &mut self,
        cx: &mut Context<'_>,
        batches: &mut (impl Stream<Item = grpcio::Result<B>> + Unpin),
        start: &impl Fn(B) -> (usize, BoxFuture<'static, T>),
    ) -> Poll<Answer<Option<(T, Charge)>>> {
        while self.reads
            && self.running.len() < SESSION_BATCHES_MAX
            && self.bytes < SESSION_BYTES_MAX
        {
            match batches.poll_next_unpin(cx) {
                Poll::Ready(Some(Ok(batch))) => {
                    let (bytes, answer) = start(batch);
                    self.admit(bytes, answer);
                }
                Poll::Ready(Some(Err(error))) => return Poll::Ready(Err(unreadable(error).into())),
                Poll::Ready(None) => self.reads = false,
                Poll::Pending => break,
            }
        }
        match ready!(self.running.poll_next_unpin(cx)) {
            Some((answer, charge)) => {
                self.bytes -= charge.bytes();
                Poll::Ready(Ok(Some((answer, charge))))
            }
            None if self.reads => Poll::Pending,
            None => Poll::Ready(self.refusal.take().map_or(Ok(None), Err)),
        }
    }

    fn admit(&mut self, bytes: usize, answer: BoxFuture<'static, T>) {
        match self.budget.charge(bytes, self.bytes + bytes <= SESSION_RESERVED_BYTES) {
            Ok(charge) => {
                self.bytes += bytes;
                self.running.push(answer.map(move |answer| (answer, charge)).boxed());
            }
            Err(refusal) => {
                self.reads = false;
                self.refusal = Some(refusal);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::stream::{BoxStream, iter};
    use futures::task::noop_waker_ref;
    use grpcio::RpcStatusCode;

    const MIB: usize = 1 << 20;

    /// A session in which a batch is only its size, and is answered with that size at once.
    struct Session {
        pipeline: Pipeline<usize>,
        batches: BoxStream<'static, grpcio::Result<usize>>,
    }

    impl Session {
        fn new(budget: &Budget, sizes: Vec<usize>) -> Self {
            Self { pipeline: Pipeline::new(budget.clone()), batches: iter(sizes).map(Ok).boxed() }
        }

        fn answer(&mut self) -> Answer<Option<(usize, Charge)>> {
            let start = |bytes: usize| (bytes, std::future::ready(bytes).boxed());
            let mut cx = Context::from_waker(noop_waker_ref());
            match self.pipeline.poll_answer(&mut cx, &mut self.batches, &start) {
                Poll::Ready(answer) => answer,
                Poll::Pending => panic!("the session waits"),
            }
        }

        fn answered_size(&mut self) -> Option<usize> {
            self.answer().expect("not refused").map(|(size, _)| size)
        }

        fn is_refused(&mut self) -> bool {
            matches!(
                self.answer(),
                Err(Failure::Status(status)) if status.code() == RpcStatusCode::RESOURCE_EXHAUSTED
            )
        }
    }

    #[test]
    fn a_session_reads_no_more_than_its_share() {
        let budget = Budget::new("sessions", 2 * SESSION_BYTES_MAX);
        let mut session = Session::new(&budget, vec![MIB; 100]);
        for _ in 0..100 {
            assert_eq!(session.answered_size(), Some(MIB));
            assert!(budget.used() < SESSION_BYTES_MAX);
        }
        assert_eq!(session.answered_size(), None);
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn a_full_budget_refuses_large_batches_and_serves_small_ones() {
        let budget = Budget::new("sessions", 2 * MIB);
        let mut large = Session::new(&budget, vec![MIB; 2]);
        let unsent = large.answer().expect("it fits");

        let mut other = Session::new(&budget, vec![100, MIB, 200]);
        assert_eq!(other.answered_size(), Some(100), "batches before the refused one are answered");
        assert!(other.is_refused(), "later ones are not served");

        drop((large, unsent));
        assert_eq!(Session::new(&budget, vec![2 * MIB]).answered_size(), Some(2 * MIB));
    }
}
