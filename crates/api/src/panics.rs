//! Panics of calls. They fail the call, not the replica. Otherwise a client that repeats its call
//! could end one replica after another.

use std::cell::Cell;
use std::future::{poll_fn, Future};
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::task::Poll;

use grpcio::RpcStatusCode;
use raftgrid_rpc::status::status;

use crate::failure::Failure;

thread_local! {
    static SERVES_CALL: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread serves a call now, so that a panic fails only the call.
pub fn serves_call() -> bool {
    SERVES_CALL.get()
}

/// Runs a part of a call. Returns `None` if it panics.
pub(crate) fn contain<T>(part: impl FnOnce() -> T) -> Option<T> {
    let outer = SERVES_CALL.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(part));
    SERVES_CALL.set(outer);
    outcome.ok()
}

/// Runs a call. Returns `None` if it panics.
pub(crate) async fn contained<T>(call: impl Future<Output = T>) -> Option<T> {
    let mut call = std::pin::pin!(call);
    poll_fn(|context| match contain(|| call.as_mut().poll(context)) {
        Some(Poll::Ready(outcome)) => Poll::Ready(Some(outcome)),
        Some(Poll::Pending) => Poll::Pending,
        None => Poll::Ready(None),
    })
    .await
}

/// What the client gets if its call panicked.
pub(crate) fn panicked() -> Failure {
    Failure::Status(status(RpcStatusCode::INTERNAL, "the call panicked or was stopped; look at the replica's log"))
}
