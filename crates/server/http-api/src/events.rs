//! A stream of responses as server-sent events.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::Response;
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use raftgrid_http::{Body, Connection};
use raftgrid_rpc::grpcio::ClientSStreamReceiver;

use crate::body::{EVENTS, response};
use crate::error::{Answer, ApiError};
use crate::json;
use crate::limits::{KEEP_ALIVE_INTERVAL, MESSAGE_TIMEOUT};

enum Event {
    Message(String),
    KeepAlive,
    End,
    Error(ApiError),
}

impl Event {
    fn has_successor(&self) -> bool {
        matches!(self, Self::Message(_) | Self::KeepAlive)
    }

    fn into_frame(self) -> Result<Frame<Bytes>, Infallible> {
        Ok(Frame::data(Bytes::from(match self {
            Self::Message(json) => format!("data: {json}\n\n"),
            Self::KeepAlive => ": keep-alive\n\n".to_owned(),
            // Parsers drop an event without data.
            Self::End => "event: end\ndata: {}\n\n".to_owned(),
            Self::Error(error) => format!("event: error\ndata: {}\n\n", error.to_json()),
        })))
    }
}

pub(crate) struct Events {
    pub(crate) messages: ClientSStreamReceiver<Vec<u8>>,
    pub(crate) descriptor: MessageDescriptor,
    pub(crate) connection: Arc<Connection>,
}

impl Events {
    /// Waits for the first event, so that a refused call gets its HTTP status.
    pub(crate) async fn into_response(mut self) -> Answer<Response<Body>> {
        match self.next().await {
            Event::Error(error) => Err(error),
            first => Ok(response(EVENTS, self.into_body(first))),
        }
    }

    /// hyper asks for the next event only when it has written the previous ones.
    fn into_body(self, first: Event) -> Body {
        let rest = stream::unfold(
            first.has_successor().then_some(self),
            |events: Option<Self>| async move {
                let mut events = events?;
                let event = events.next().await;
                let rest = event.has_successor().then_some(events);
                Some((event, rest))
            },
        );
        Body::new(StreamBody::new(stream::iter([first]).chain(rest).map(Event::into_frame)))
    }

    async fn next(&mut self) -> Event {
        self.connection.allow(MESSAGE_TIMEOUT);
        let message = match tokio::time::timeout(KEEP_ALIVE_INTERVAL, self.messages.next()).await {
            Ok(Some(Ok(message))) => message,
            Ok(Some(Err(error))) => return Event::Error(error.into()),
            Ok(None) => return Event::End,
            Err(_) => return Event::KeepAlive,
        };
        let descriptor = self.descriptor.clone();
        json::from_protobuf(descriptor, message).await.map_or_else(Event::Error, Event::Message)
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.messages.cancel();
    }
}
