//! Calls over streams that stay open. A message on a stream costs much less than a call of gRPC.

use std::pin::pin;

use futures::channel::oneshot;
use futures::future::{Either, select};
use futures::{SinkExt, TryStreamExt};
use parking_lot::Mutex;
use protobuf::Message;
use raftgrid_rpc::grpcio::{Client as Stub, ClientDuplexReceiver, WriteFlags};
use raftgrid_rpc::methods::Rpc;
use raftgrid_rpc::sink::{OpenStream, RequestSink};

use crate::call::Client;
use crate::error::ClientError;
use crate::limits::IDLE_STREAMS_MAX;

/// The streams of a duplex method that sends one response for each request. A stream carries one
/// call at a time.
///
/// A call has no deadline. The owner must watch the preferred endpoint with other calls of the same
/// client, and call `end_others` after each of them.
pub struct CallStreams<Req: 'static, Resp: 'static> {
    client: Client,
    rpc: &'static Rpc<Req, Resp>,
    idle: Mutex<Vec<Stream<Req, Resp>>>,
    /// The endpoint of each open stream. Dropping the sender ends the stream's call.
    open: Mutex<Vec<(String, oneshot::Sender<()>)>>,
}

struct Stream<Req, Resp> {
    endpoint: String,
    requests: RequestSink<Req>,
    responses: ClientDuplexReceiver<Resp>,
    ended: oneshot::Receiver<()>,
    /// Keeps the connection, even if `replace_trust` drops the client's.
    _stub: Stub,
}

impl<Req: Message, Resp: Message> CallStreams<Req, Resp> {
    /// Prepares calls of `rpc`. It opens no stream yet.
    pub fn new(client: Client, rpc: &'static Rpc<Req, Resp>) -> Self {
        Self { client, rpc, idle: Mutex::default(), open: Mutex::default() }
    }

    /// Like `Client::call_once`, but doesn't block. So a gRPC thread may run it.
    pub async fn call_once(&self, request: Req) -> Result<Resp, ClientError> {
        let endpoint = self.client.preferred();
        self.call_on(&endpoint, request).await.inspect_err(|error| {
            // They are probably broken, too. Each would cost another attempt.
            self.idle.lock().retain(|stream| stream.endpoint != endpoint);
            self.client.note_failure(&endpoint, error);
        })
    }

    /// Ends the streams to all endpoints except the preferred one. Their calls fail with
    /// `Unavailable`.
    pub fn end_others(&self) {
        let preferred = self.client.preferred();
        self.idle.lock().retain(|stream| stream.endpoint == preferred);
        self.open.lock().retain(|(endpoint, _)| *endpoint == preferred);
    }

    async fn call_on(&self, endpoint: &str, request: Req) -> Result<Resp, ClientError> {
        let idle = self.idle.lock().pop().filter(|stream| stream.endpoint == endpoint);
        let mut stream = idle.map_or_else(|| self.open_stream(endpoint), Ok)?;
        let response = stream.exchange(request).await?;
        let mut idle = self.idle.lock();
        if idle.len() < IDLE_STREAMS_MAX {
            idle.push(stream);
        }
        Ok(response)
    }

    fn open_stream(&self, endpoint: &str) -> Result<Stream<Req, Resp>, ClientError> {
        let stub = self.client.stub(endpoint);
        let (requests, responses) = stub
            .open_duplex(&self.rpc.method, self.client.option_without_deadline(endpoint))
            .map_err(|error| ClientError::from_rpc(endpoint, error))?;
        let (end, ended) = oneshot::channel();
        let mut open = self.open.lock();
        open.retain(|(_, end)| !end.is_canceled());
        open.push((endpoint.to_owned(), end));
        Ok(Stream { endpoint: endpoint.to_owned(), requests, responses, ended, _stub: stub })
    }
}

impl<Req: Message, Resp: Message> Stream<Req, Resp> {
    /// Drop the stream after an error. grpcio panics if it is used again.
    async fn exchange(&mut self, request: Req) -> Result<Resp, ClientError> {
        let Self { endpoint, requests, responses, ended, .. } = self;
        let response = pin!(async move {
            // If sending fails, the call has ended, and its status contains the reason.
            let _ = requests.send((request, WriteFlags::default())).await;
            responses.try_next().await
        });
        let why = match select(response, ended).await {
            Either::Left((Ok(Some(response)), _)) => return Ok(response),
            Either::Left((Err(error), _)) => return Err(ClientError::from_rpc(endpoint, error)),
            Either::Left((Ok(None), _)) => "the stream ended without a response",
            Either::Right(_) => "another call to this replica has failed",
        };
        Err(ClientError::unavailable(endpoint, why.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use futures::FutureExt;
    use futures::executor::block_on;
    use raftgrid_proto::v1::PollQuorumRequest;
    use raftgrid_rpc::methods::QUORUM_POLL_STREAM;

    use super::*;
    use crate::config::ClientConfig;

    #[test]
    fn a_call_to_a_stopped_replica_ends_when_another_one_is_preferred() {
        let stopped = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = stopped.local_addr().expect("it is bound").to_string();
        let client = Client::new(ClientConfig::new([address.as_str(), "b:2"]))
            .expect("the endpoints are valid");
        let streams = CallStreams::new(client.clone(), &QUORUM_POLL_STREAM);
        let mut call = streams.call_once(PollQuorumRequest::new()).boxed();
        assert!((&mut call).now_or_never().is_none());
        streams.end_others();
        assert_eq!(streams.open.lock().len(), 1, "its replica is still preferred");
        client.prefer("b:2");
        streams.end_others();
        let error = block_on(call).expect_err("the replica never answers");
        assert!(error.retryable() && error.to_string().contains("another call"), "{error}");
        assert_eq!(client.preferred(), "b:2");
    }
}
