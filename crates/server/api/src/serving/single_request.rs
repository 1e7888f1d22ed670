//! Reads the request of a call that has only one. `raftgrid_rpc::request` says why it is a stream.

use futures::{FutureExt, TryStreamExt};
use grpcio::RequestStream;
use raftgrid_rpc::request::read_single;

use crate::access::{Share, unauthenticated_share};
use crate::context::Context;
use crate::failure::Answer;
use crate::shared::Core;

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
        let request = read_single(&mut self.stream).await?;
        self.has_request = true;
        Ok(request)
    }

    /// Takes the end of the stream, if it has arrived. Otherwise grpcio cancels the call after its
    /// answer, which takes time.
    pub(crate) fn finish(&mut self) {
        if self.has_request {
            let _ = self.stream.try_next().now_or_never();
        }
    }

    /// Like `read`, for a method that needs no identity. The call counts for its IP address.
    pub(crate) async fn read_from_unauthenticated(
        &mut self,
        core: &Core,
        context: &Context,
    ) -> Answer<T> {
        self._share = Some(unauthenticated_share(core, context)?);
        self.read().await
    }
}
