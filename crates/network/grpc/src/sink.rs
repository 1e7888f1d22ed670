//! Streams of requests that never panic.
//!
//! After a write has failed, grpcio's sink polls the finished write again in the next send or
//! close, and panics. A write fails if the server dies or refuses the call. So a follower that dies
//! during a snapshot would take its leader down too.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::{Sink, SinkExt};
use grpcio::{
    CallOption, Client, ClientCStreamReceiver, ClientDuplexReceiver, Error, Method, Result,
    StreamingCallSink, WriteFlags,
};

/// Replaces `client_streaming` and `duplex_streaming` of grpcio's client.
pub trait OpenStream {
    /// Starts a call with many requests and one response.
    fn open_upload<Req, Resp>(
        &self,
        method: &Method<Req, Resp>,
        option: CallOption,
    ) -> Result<(RequestSink<Req>, ClientCStreamReceiver<Resp>)>;

    /// Starts a call with many requests and many responses.
    fn open_duplex<Req, Resp>(
        &self,
        method: &Method<Req, Resp>,
        option: CallOption,
    ) -> Result<(RequestSink<Req>, ClientDuplexReceiver<Resp>)>;
}

impl OpenStream for Client {
    fn open_upload<Req, Resp>(
        &self,
        method: &Method<Req, Resp>,
        option: CallOption,
    ) -> Result<(RequestSink<Req>, ClientCStreamReceiver<Resp>)> {
        let (sink, response) = self.client_streaming(method, option)?;
        Ok((RequestSink { sink, has_ended: false }, response))
    }

    fn open_duplex<Req, Resp>(
        &self,
        method: &Method<Req, Resp>,
        option: CallOption,
    ) -> Result<(RequestSink<Req>, ClientDuplexReceiver<Resp>)> {
        let (sink, responses) = self.duplex_streaming(method, option)?;
        Ok((RequestSink { sink, has_ended: false }, responses))
    }
}

/// The requests of a call. Dropping it before a close cancels the call.
///
/// After an error or a close, each operation fails with `RemoteStopped`. The call's response says
/// why the call has ended.
pub struct RequestSink<Req> {
    sink: StreamingCallSink<Req>,
    has_ended: bool,
}

impl<Req> RequestSink<Req> {
    /// Ends the call with the status CANCELLED.
    pub fn cancel(&mut self) {
        self.sink.cancel();
    }

    fn open_sink(&mut self) -> Result<&mut StreamingCallSink<Req>> {
        if self.has_ended { Err(Error::RemoteStopped) } else { Ok(&mut self.sink) }
    }
}

impl<Req> Sink<(Req, WriteFlags)> for RequestSink<Req> {
    type Error = Error;

    fn poll_ready(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let result = ready!(self.open_sink()?.poll_ready_unpin(cx));
        self.has_ended = result.is_err();
        Poll::Ready(result)
    }

    fn start_send(mut self: Pin<&mut Self>, request: (Req, WriteFlags)) -> Result<()> {
        let result = self.open_sink()?.start_send_unpin(request);
        self.has_ended = result.is_err();
        result
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let result = ready!(self.open_sink()?.poll_flush_unpin(cx));
        self.has_ended = result.is_err();
        Poll::Ready(result)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let result = ready!(self.open_sink()?.poll_close_unpin(cx));
        self.has_ended = true;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::sync::Arc;

    use futures::executor::block_on;
    use grpcio::{ChannelBuilder, Environment, MethodType};
    use protobuf::well_known_types::Empty;

    use super::*;

    #[test]
    fn each_use_after_a_failed_write_is_an_error() {
        // This port never answers, so the write waits until the call is cancelled.
        let port = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let address = port.local_addr().expect("it is bound").to_string();
        let channel = ChannelBuilder::new(Arc::new(Environment::new(1))).connect(&address);
        let client = Client::new(channel);
        let method = crate::method::at::<Empty, Empty>(MethodType::ClientStreaming, "/Test/Upload");
        let option = CallOption::default().wait_for_ready(true);
        let (mut sink, response) = client.open_upload(&method, option).expect("it starts");
        let request = || (Empty::new(), WriteFlags::default());
        block_on(sink.feed(request())).expect("the write begins");
        sink.cancel();

        assert!(block_on(sink.send(request())).is_err());
        assert!(block_on(sink.send(request())).is_err());
        assert!(block_on(sink.flush()).is_err());
        assert!(block_on(sink.close()).is_err());
        assert!(block_on(response).is_err());
    }
}
