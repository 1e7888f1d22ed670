//! Admits the calls on the Raft port. All services of that port share one gate, so they accept the
//! same callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus};
use raftgrid_grpc::request::answer_single;
use slog::{Logger, debug, warn};

use crate::handshake::{HandshakeValidator, PeerIdentity};

/// A call with one request and one response.
pub type Call<Req, Resp> = (RequestStream<Req>, ClientStreamingSink<Resp>);

/// One of a limited number of threads. Dropping it returns the permit.
pub struct Slot(Arc<AtomicUsize>);

impl Slot {
    fn take(count: &Arc<AtomicUsize>, max: usize) -> Result<Self, RpcStatus> {
        let slot = Self(count.clone());
        if count.fetch_add(1, Ordering::AcqRel) >= max {
            let message = format!("too many streams of this kind (at most {max}); try again later");
            return Err(RpcStatus::with_message(
                grpcio::RpcStatusCode::RESOURCE_EXHAUSTED,
                message,
            ));
        }
        Ok(slot)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Runs the handlers of calls with their callers. A handler must check the hello of its call with
/// [`PeerIdentity::check`].
#[derive(Clone)]
pub struct Gate {
    pub(crate) validator: Arc<HandshakeValidator>,
    pub(crate) logger: Logger,
}

impl Gate {
    /// Serves a unary call on gRPC's own thread, which `serve` must not block.
    pub fn answer<Req, Resp, F>(
        &self,
        ctx: &RpcContext<'_>,
        call: Call<Req, Resp>,
        serve: impl FnOnce(PeerIdentity, Req) -> F + Send + 'static,
    ) where
        Req: Send + 'static,
        Resp: Send + 'static,
        F: Future<Output = Result<Resp, RpcStatus>> + Send + 'static,
    {
        let caller = self.validator.caller(ctx);
        let logger = self.logger.clone();
        ctx.spawn(async move {
            if let Err(error) = answer_single(caller, call, serve).await {
                debug!(logger, "failed to answer a peer"; "error" => %error);
            }
        });
    }

    /// Runs `body` on its own thread, with the caller and one of `max` slots, or with a refusal.
    /// `body` must own the stream and its sink: if they were dropped before the answer is sent, the
    /// caller would see a cancelled call.
    pub fn on_thread(
        &self,
        ctx: &RpcContext<'_>,
        name: &str,
        (count, max): (&Arc<AtomicUsize>, usize),
        body: impl FnOnce(Result<(PeerIdentity, Slot), RpcStatus>) + Send + 'static,
    ) {
        let admitted =
            self.validator.caller(ctx).and_then(|caller| Ok((caller, Slot::take(count, max)?)));
        if let Err(error) =
            std::thread::Builder::new().name(name.to_owned()).spawn(move || body(admitted))
        {
            warn!(self.logger, "failed to start a thread"; "error" => %error);
        }
    }
}
