//! Panics in code that reads the bytes of users. They fail that call, upload or job, and not the
//! replica. Otherwise a retry would end one replica after another, and again after each restart.
//!
//! All other panics end the process, because the replica's own state may be wrong then.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::task::Poll;

thread_local! {
    static IS_CONTAINED: Cell<bool> = const { Cell::new(false) };
}

/// The message of a contained panic.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Panic(String);

/// Returns whether this thread is inside [`contain`]. A panic hook must not end the process then.
pub fn is_contained() -> bool {
    IS_CONTAINED.get()
}

/// Runs `part`. Returns its panic as the error.
pub fn contain<T>(part: impl FnOnce() -> T) -> Result<T, Panic> {
    let outer = IS_CONTAINED.replace(true);
    let outcome = catch_unwind(AssertUnwindSafe(part));
    IS_CONTAINED.set(outer);
    outcome.map_err(|payload| match payload.downcast::<String>() {
        Ok(message) => Panic(*message),
        Err(payload) => match payload.downcast::<&str>() {
            Ok(message) => Panic((*message).to_owned()),
            // This is no panic. The simulator unwinds the jobs of a crashed replica in this way.
            Err(payload) => resume_unwind(payload),
        },
    })
}

/// Runs a future. Returns `None` if it panics.
pub async fn contained<T>(call: impl Future<Output = T>) -> Option<T> {
    let mut call = std::pin::pin!(call);
    poll_fn(|context| match contain(|| call.as_mut().poll(context)) {
        Ok(poll) => poll.map(Some),
        Err(_) => Poll::Ready(None),
    })
    .await
}
