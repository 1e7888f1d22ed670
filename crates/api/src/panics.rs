//! Panics of calls. They fail the call, not the replica. Otherwise a client that repeats its call
//! could end one replica after another.

use std::future::{poll_fn, Future};
use std::task::Poll;

use grpcio::RpcStatusCode;
use raftgrid_replica::panics::contain;
use raftgrid_rpc::status::status;

use crate::failure::Failure;

/// Runs a call. Returns `None` if it panics.
pub(crate) async fn contained<T>(call: impl Future<Output = T>) -> Option<T> {
    let mut call = std::pin::pin!(call);
    poll_fn(|context| match contain(|| call.as_mut().poll(context)) {
        Ok(Poll::Ready(outcome)) => Poll::Ready(Some(outcome)),
        Ok(Poll::Pending) => Poll::Pending,
        Err(_) => Poll::Ready(None),
    })
    .await
}

/// What the client gets if its call panicked.
pub(crate) fn panicked() -> Failure {
    Failure::Status(status(RpcStatusCode::INTERNAL, "the call panicked or was stopped; look at the replica's log"))
}
