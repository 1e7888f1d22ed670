//! Serves fragments and forwarded calls on the Raft port. Calls that read or write files run on
//! their own threads, and the number of these is limited.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures::SinkExt;
use futures::channel::oneshot;
use futures::executor::block_on;
use grpcio::{ClientStreamingSink, DuplexSink, RequestStream, RpcContext};
use raftgrid_proto::v1::*;
use raftgrid_replica::ports::{CallError, Callback, DataPlane};
use raftgrid_rpc::methods;
use raftgrid_rpc::request::read_single;
use raftgrid_rpc::serve::Handlers;
use raftgrid_telemetry::Registry;
use raftgrid_transport::{Call, Gate};
use slog::{Logger, debug};

use crate::metrics::Metrics;
use crate::wire::to_message;
use crate::{fragments, limits};

/// Serves the calls that other replicas forward to the leader. No method blocks.
pub trait Forwarding: Send + Sync {
    /// Proposes a batch. Fails with `NotLeader` if this replica does not lead; it does not forward
    /// again.
    fn propose(&self, batch: CommandBatch, done: Callback<Vec<CommandReply>>);
    /// Returns a read index that a quorum confirmed after this call. Fails with `NotLeader` if this
    /// replica does not lead.
    fn read_index(&self, done: Callback<u64>);
    /// Serves a public unary call.
    fn call(
        &self,
        request: ForwardRequest,
    ) -> Pin<Box<dyn Future<Output = ForwardResponse> + Send>>;
}

/// The service that a replica offers to the other replicas, beside that of the transport.
#[derive(Clone)]
pub struct PeerService {
    gate: Gate,
    bytes: Arc<dyn DataPlane>,
    forwarding: Arc<dyn Forwarding>,
    /// Number of fragment streams that are being served.
    fragments: Arc<AtomicUsize>,
    metrics: Metrics,
    logger: Logger,
}

impl PeerService {
    /// Creates the service. Fragments are stored in `bytes`.
    pub fn new(
        gate: Gate,
        bytes: Arc<dyn DataPlane>,
        forwarding: impl Forwarding + 'static,
        registry: &Registry,
        logger: Logger,
    ) -> Self {
        let forwarding = Arc::new(forwarding);
        let metrics = Metrics::new(registry);
        Self { gate, bytes, forwarding, fragments: Arc::default(), metrics, logger }
    }

    pub fn build(self) -> grpcio::Service {
        let put = self.clone();
        let get = self.clone();
        let checkpoint = self.clone();
        let propose = self.clone();
        let read_index = self.clone();
        Handlers::new()
            .client_streaming(&methods::PEER_PUT_FRAGMENT, move |ctx, stream, sink| {
                put.put(&ctx, stream, sink)
            })
            .duplex(&methods::PEER_GET_FRAGMENT, move |ctx, stream, sink| {
                get.get(&ctx, stream, sink)
            })
            .client_streaming(&methods::PEER_START_CHECKPOINT, move |ctx, stream, sink| {
                checkpoint.start_checkpoint(&ctx, (stream, sink))
            })
            .client_streaming(&methods::PEER_PROPOSE, move |ctx, stream, sink| {
                propose.propose(&ctx, (stream, sink))
            })
            .client_streaming(&methods::PEER_READ_INDEX, move |ctx, stream, sink| {
                read_index.read_index(&ctx, (stream, sink))
            })
            .client_streaming(&methods::PEER_FORWARD, move |ctx, stream, sink| {
                self.forward(&ctx, (stream, sink))
            })
            .build()
    }

    fn put(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<FragmentChunk>,
        sink: ClientStreamingSink<FragmentReceipt>,
    ) {
        let handlers = self.clone();
        self.gate.on_thread(
            ctx,
            "peer-put",
            (&self.fragments, limits::FRAGMENT_STREAMS_MAX),
            move |admitted| {
                let ended = match admitted.and_then(|(caller, _slot)| {
                    fragments::put(&caller, &*handlers.bytes, &handlers.metrics, &mut stream)
                }) {
                    Ok(receipt) => block_on(sink.success(receipt)),
                    Err(status) => block_on(sink.fail(status)),
                };
                if let Err(error) = ended {
                    debug!(handlers.logger, "failed to end a fragment stream"; "error" => %error);
                }
            },
        );
    }

    fn get(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<GetFragmentRequest>,
        mut sink: DuplexSink<FragmentChunk>,
    ) {
        let handlers = self.clone();
        self.gate.on_thread(
            ctx,
            "peer-get",
            (&self.fragments, limits::FRAGMENT_STREAMS_MAX),
            move |admitted| {
                let sent = admitted.and_then(|(caller, _slot)| {
                    let request = block_on(read_single(&mut stream))?;
                    fragments::get(
                        &caller,
                        &*handlers.bytes,
                        &handlers.metrics,
                        &request,
                        &mut sink,
                    )
                });
                let ended = match sent {
                    Ok(()) => block_on(sink.close()),
                    Err(status) => block_on(sink.fail(status)),
                };
                if let Err(error) = ended {
                    debug!(handlers.logger, "failed to end a fragment stream"; "error" => %error);
                }
            },
        );
    }

    fn start_checkpoint(
        &self,
        ctx: &RpcContext<'_>,
        call: Call<StartCheckpointRequest, StartCheckpointResponse>,
    ) {
        let bytes = self.bytes.clone();
        self.gate.answer(ctx, call, |caller, request| async move {
            caller.check(request.hello.as_ref())?;
            bytes.start_checkpoint(&request.job_id, request.model_artifact);
            Ok(StartCheckpointResponse::new())
        });
    }

    fn propose(&self, ctx: &RpcContext<'_>, call: Call<ProposeRequest, ProposeResponse>) {
        let leader = self.forwarding.clone();
        self.gate.answer(ctx, call, |caller, mut request| async move {
            caller.check(request.hello.as_ref())?;
            let answer = wait_for(|done| leader.propose(request.take_batch(), done)).await;
            let mut response = ProposeResponse::new();
            match answer {
                Ok(replies) => response.set_replies(replies.into()),
                Err(error) => response.set_error(to_message(error)),
            }
            Ok(response)
        });
    }

    fn read_index(&self, ctx: &RpcContext<'_>, call: Call<ReadIndexRequest, ReadIndexResponse>) {
        let leader = self.forwarding.clone();
        self.gate.answer(ctx, call, |caller, request| async move {
            caller.check(request.hello.as_ref())?;
            let mut response = ReadIndexResponse::new();
            match wait_for(|done| leader.read_index(done)).await {
                Ok(index) => response.set_index(index),
                Err(error) => response.set_error(to_message(error)),
            }
            Ok(response)
        });
    }

    fn forward(&self, ctx: &RpcContext<'_>, call: Call<ForwardRequest, ForwardResponse>) {
        let leader = self.forwarding.clone();
        self.gate.answer(ctx, call, |caller, mut request| async move {
            caller.check(request.hello.take().as_ref())?;
            Ok(leader.call(request).await)
        });
    }
}

/// Starts a call with a callback and waits for it.
async fn wait_for<T: Send + 'static>(start: impl FnOnce(Callback<T>)) -> Result<T, CallError> {
    let (sender, receiver) = oneshot::channel();
    start(Box::new(move |outcome| {
        let _ = sender.send(outcome);
    }));
    receiver.await.unwrap_or(Err(CallError::Unknown))
}
