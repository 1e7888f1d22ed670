//! Streams of messages between a client and a handler.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;

use futures::future::BoxFuture;
use futures::{FutureExt, Sink, SinkExt, TryStreamExt};
use grpcio::{DuplexSink, RequestStream, RpcStatus, RpcStatusCode, WriteFlags};
use raftgrid_rpc::request::unreadable;
use raftgrid_rpc::status::status;

use crate::failure::{Answer, Failure};
use crate::resources::stalls::StallWatch;

/// The messages that a client sends.
pub(crate) struct Incoming<T> {
    stream: RequestStream<T>,
    /// What `peek` has read.
    peeked: Option<Option<T>>,
    stalls: Arc<StallWatch>,
}

impl<T> Incoming<T> {
    pub(crate) fn new(stream: RequestStream<T>, stalls: Arc<StallWatch>) -> Self {
        Self { stream, peeked: None, stalls }
    }

    /// Like `next`, but `next` returns the message again.
    pub(crate) async fn peek(&mut self) -> Answer<Option<&T>> {
        let next = self.next().await?;
        Ok(self.peeked.insert(next).as_ref())
    }

    /// Returns the next message, or `None` at the end. Fails with CANCELLED if the connection
    /// broke, and with UNAVAILABLE if the client sends nothing for too long.
    pub(crate) async fn next(&mut self) -> Answer<Option<T>> {
        if let Some(peeked) = self.peeked.take() {
            return Ok(peeked);
        }
        let next = self.stalls.run(self.stream.try_next()).await;
        next.ok_or_else(|| stalled(&self.stalls, "sent"))?.map_err(|error| unreadable(error).into())
    }
}

/// What gRPC has for a stream of responses.
pub(crate) trait ResponseSink<T>:
    Sink<(T, WriteFlags), Error = grpcio::Error> + Unpin + Send
{
    fn enable_batching(&mut self);
    fn end_with(self, status: RpcStatus) -> BoxFuture<'static, grpcio::Result<()>>;
}

impl<T> ResponseSink<T> for DuplexSink<T> {
    fn enable_batching(&mut self) {
        self.enhance_batch(true);
    }

    fn end_with(self, status: RpcStatus) -> BoxFuture<'static, grpcio::Result<()>> {
        self.fail(status).boxed()
    }
}

/// The messages that a client receives, sent no faster than it reads them.
///
/// grpcio panics if a sink is used after it has reported the end of the call, and the panic ends a
/// completion thread. So the sink isn't used after its first error.
pub(crate) struct Outgoing<T, S = DuplexSink<T>> {
    sink: S,
    stalls: Arc<StallWatch>,
    failed: bool,
    /// The client has stopped reading, so it can't get a status. Dropping the sink ends the call.
    stalled: bool,
    messages: PhantomData<fn(T)>,
}

impl<T, S: ResponseSink<T>> Outgoing<T, S> {
    pub(crate) fn new(sink: S, stalls: Arc<StallWatch>) -> Self {
        Self { sink, stalls, failed: false, stalled: false, messages: PhantomData }
    }

    /// Lets gRPC send several messages at once. For streams of many large messages.
    pub(crate) fn enable_batching(&mut self) {
        self.sink.enable_batching();
    }

    /// Sends a message immediately.
    pub(crate) async fn send(&mut self, message: T) -> Answer<()> {
        self.check()?;
        let sent = self.sink.send((message, WriteFlags::default())).await;
        self.note(sent)
    }

    /// Queues a message and waits until the previous one is being sent. The caller can then prepare
    /// the next one. Fails if the client reads nothing for too long.
    pub(crate) async fn feed(&mut self, message: T) -> Answer<()> {
        self.check()?;
        let queued = self.stalls.run(self.sink.feed((message, WriteFlags::default()))).await;
        self.note_unless_stalled(queued)
    }

    /// Sends the queued messages. Fails if the client reads nothing for too long.
    pub(crate) async fn flush(&mut self) -> Answer<()> {
        self.check()?;
        let sent = self.stalls.run(self.sink.flush()).await;
        self.note_unless_stalled(sent)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Waits until a stalled client reads again. It can then get a status.
    pub(crate) async fn wait_for_reader(&mut self) {
        self.failed = self.sink.flush().await.is_err();
        self.stalled = false;
    }

    /// Waits until the client ends the call, for example at its deadline.
    pub(crate) async fn closed(&mut self) -> Failure {
        if !self.failed {
            let closed =
                |cx: &mut std::task::Context<'_>| match Pin::new(&mut self.sink).poll_ready(cx) {
                    Poll::Ready(Err(_)) => Poll::Ready(()),
                    Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
                };
            futures::future::poll_fn(closed).await;
        }
        self.failed = true;
        cancelled("the client has ended the call".to_owned())
    }

    /// Fails if the client has ended the call.
    pub(crate) async fn check_open(&mut self) -> Answer<()> {
        self.check()?;
        let ready = futures::future::poll_fn(|cx| Pin::new(&mut self.sink).poll_ready(cx)).await;
        self.note(ready)
    }

    fn check(&self) -> Answer<()> {
        if self.failed || self.stalled {
            return Err(cancelled("the client has ended the call".to_owned()));
        }
        Ok(())
    }

    fn note_unless_stalled(&mut self, outcome: Option<grpcio::Result<()>>) -> Answer<()> {
        self.stalled = outcome.is_none();
        self.note(outcome.ok_or_else(|| stalled(&self.stalls, "read"))?)
    }

    fn note(&mut self, outcome: grpcio::Result<()>) -> Answer<()> {
        outcome.map_err(|error| {
            self.failed = true;
            cancelled(error.to_string())
        })
    }

    /// Sends the queued messages, then ends the call.
    pub(crate) async fn end(mut self, answer: Result<(), RpcStatus>) -> grpcio::Result<()> {
        if self.failed || self.stalled {
            return Ok(());
        }
        self.sink.flush().await?;
        match answer {
            Ok(()) => self.sink.close().await,
            Err(status) => self.sink.end_with(status).await,
        }
    }
}

fn stalled(stalls: &StallWatch, moved: &str) -> Failure {
    let message = format!("the client {moved} nothing for {:?}; try again", stalls.limit());
    Failure::Status(status(RpcStatusCode::UNAVAILABLE, message))
}

fn cancelled(message: String) -> Failure {
    Failure::Status(status(RpcStatusCode::CANCELLED, message))
}
