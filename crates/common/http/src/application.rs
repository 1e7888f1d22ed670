//! What a program can add to its HTTP port.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::connection::Connection;

pub type Body = UnsyncBoxBody<Bytes, Infallible>;
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The bytes of a connection, with or without TLS.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// The methods run on the event loop that also answers `/healthz`, so they must not block.
pub trait Application: Send + Sync + 'static {
    /// Starts TLS on a new connection, or returns it unchanged.
    fn handshake(
        &self,
        stream: TcpStream,
        connection: Arc<Connection>,
    ) -> Pending<'_, std::io::Result<Box<dyn Io>>>;

    /// Returns the response for a client that may not read `/metrics`.
    fn refuse_metrics(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Pending<'_, Option<Response<Body>>>;

    /// Answers a request for any path but `/metrics`, `/healthz` and `/readyz`. The future and the
    /// body are dropped if the client goes away.
    fn respond(
        &self,
        request: Request<Incoming>,
        connection: Arc<Connection>,
    ) -> Pending<'_, Response<Body>>;
}
