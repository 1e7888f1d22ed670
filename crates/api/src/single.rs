//! Reads the request of a call that has only one.
//!
//! For a method with a single request, grpcio waits for that request before it shows the call, and
//! holds one of the port's few slots until then. Unfinished requests would block the port. So all
//! methods are registered with a stream of requests, which looks the same on the wire.

use futures::{FutureExt, TryStreamExt};
use grpcio::{RequestStream, RpcStatusCode};
use raftgrid_rpc::status::status;

use crate::access::{stranger_share, Share};
use crate::context::{Context, Core};
use crate::failure::Answer;
use crate::streams::cancelled;

/// Keep it until the answer is sent, because dropping it cancels the call.
pub(crate) struct Single<T> {
    stream: RequestStream<T>,
    has_request: bool,
    _share: Option<Share>,
}

impl<T> Single<T> {
    pub(crate) fn new(stream: RequestStream<T>) -> Self {
        Self { stream, has_request: false, _share: None }
    }

    pub(crate) async fn read(&mut self) -> Answer<T> {
        let broken = |why: String| Err(status(RpcStatusCode::INTERNAL, why).into());
        match self.stream.try_next().await {
            Ok(Some(request)) => {
                self.has_request = true;
                Ok(request)
            }
            Ok(None) => broken("the call has no request".to_owned()),
            Err(grpcio::Error::Codec(error)) => {
                broken(format!("failed to decode the request: {error}; if the client compresses it, turn that off"))
            }
            Err(error) => Err(cancelled(error.to_string())),
        }
    }

    /// Takes the end of the stream, if it has arrived. Otherwise grpcio cancels the call after its
    /// answer, which takes time.
    pub(crate) fn finish(&mut self) {
        if self.has_request {
            let _ = self.stream.try_next().now_or_never();
        }
    }

    /// Like `read`, for a method that needs no identity. The call counts for its IP address.
    pub(crate) async fn read_from_stranger(&mut self, core: &Core, context: &Context) -> Answer<T> {
        self._share = Some(stranger_share(core, context)?);
        self.read().await
    }
}
