//! The `PeerService` on the Raft port. Raft messages are passed on as they arrive. Calls that read
//! or write files run on their own threads, and the number of these is limited.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::channel::oneshot;
use futures::executor::block_on;
use futures::{SinkExt, TryStreamExt};
use grpcio::{ClientStreamingSink, DuplexSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode};
use raftgrid_proto::v1::*;
use raftgrid_raft_driver::Message;
use raftgrid_replica::PeerVersions;
use raftgrid_replica::ports::{CallError, Callback, DataPlane};
use raftgrid_rpc::local_user::SameUser;
use raftgrid_rpc::methods;
use raftgrid_rpc::request::{answer_single, read_single};
use raftgrid_rpc::serve::Handlers;
use raftgrid_rpc::status::status;
use raftgrid_rpc::tls::Tls;
use raftgrid_telemetry::Registry;
use slog::{Logger, debug, info, warn};

use crate::address_book::AddressBook;
use crate::bootstrap::answer_check;
use crate::handshake::{HandshakeValidator, Identity, KnownStores, PeerIdentity, ReplacedPeers, Superseded};
use crate::metrics::Metrics;
use crate::raft::RaftSlot;
use crate::snapshot_receive::{IncomingSnapshot, receive};
use crate::snapshots::SnapshotFiles;
use crate::wire::{receive_error, to_message};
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
    fn call(&self, request: ForwardRequest) -> Pin<Box<dyn Future<Output = ForwardResponse> + Send>>;
}

/// What the handlers of the calls need.
#[derive(Clone)]
struct Parts {
    identity: Identity,
    stores: Arc<dyn KnownStores>,
    raft_slot: RaftSlot,
    snapshots: Arc<dyn SnapshotFiles>,
    bytes: Arc<dyn DataPlane>,
    forwarding: Arc<dyn Forwarding>,
    tls: Option<Arc<Tls>>,
    same_user: Option<SameUser>,
    logger: Logger,
    metrics: Metrics,
    /// `None`: the peers' cluster versions are not recorded.
    versions: Option<PeerVersions>,
    /// `None`: the peers' addresses are not recorded.
    book: Option<Arc<AddressBook>>,
    superseded: Option<Superseded>,
    replaced: ReplacedPeers,
}

/// The service that a replica offers to the other replicas.
pub struct PeerService {
    parts: Parts,
}

#[derive(Clone)]
struct CallHandlers {
    parts: Parts,
    validator: Arc<HandshakeValidator>,
    snapshots: Arc<AtomicUsize>,
    incoming: Arc<IncomingSnapshot>,
    fragments: Arc<AtomicUsize>,
}

impl PeerService {
    /// Creates the service. Raft messages go to `raft_slot`, snapshots are staged in `snapshots`,
    /// and fragments are stored in `bytes`.
    pub fn new(
        identity: Identity,
        stores: Arc<dyn KnownStores>,
        raft_slot: RaftSlot,
        snapshots: Arc<dyn SnapshotFiles>,
        bytes: Arc<dyn DataPlane>,
        forwarding: impl Forwarding + 'static,
        logger: Logger,
    ) -> Self {
        let (forwarding, metrics) = (Arc::new(forwarding), Metrics::default());
        Self {
            parts: Parts {
                identity,
                stores,
                raft_slot,
                snapshots,
                bytes,
                forwarding,
                tls: None,
                same_user: None,
                logger,
                metrics,
                versions: None,
                book: None,
                superseded: None,
                replaced: ReplacedPeers::default(),
            },
        }
    }

    /// Reports the cluster version of each connected peer to `versions`.
    pub fn with_versions(mut self, versions: PeerVersions) -> Self {
        self.parts.versions = Some(versions);
        self
    }

    /// Registers the service's metrics in `registry`.
    pub fn with_metrics(mut self, registry: &Registry) -> Self {
        self.parts.metrics = Metrics::new(registry);
        self
    }

    /// Requires each caller to have the certificate of the node it claims to be. The port must ask
    /// for certificates.
    pub fn with_tls(mut self, tls: Option<Arc<Tls>>) -> Self {
        self.parts.tls = tls;
        self
    }

    /// Refuses the connections of other users, for a loopback port without TLS.
    pub fn with_same_user(mut self, same_user: Option<SameUser>) -> Self {
        self.parts.same_user = same_user;
        self
    }

    /// Calls `superseded` when another replica knows a different store for this one, and collects in
    /// `replaced` the replicas that lost theirs.
    pub fn with_conflicts(mut self, superseded: Superseded, replaced: ReplacedPeers) -> Self {
        (self.parts.superseded, self.parts.replaced) = (Some(superseded), replaced);
        self
    }

    /// Records the addresses that peers announce when they connect.
    pub fn with_book(mut self, book: Arc<AddressBook>) -> Self {
        self.parts.book = Some(book);
        self
    }

    pub fn build(self) -> grpcio::Service {
        let parts = self.parts;
        let validator = HandshakeValidator::new(parts.identity.clone(), parts.stores.clone(), parts.logger.clone());
        let validator = validator.with_metrics(&parts.metrics).with_versions(parts.versions.clone());
        let validator = validator.with_conflicts(parts.superseded.clone(), parts.replaced.clone());
        let validator = Arc::new(validator.with_tls(parts.tls.clone()).with_same_user(parts.same_user.clone()));
        let raft_slot = parts.raft_slot.clone();
        let handlers = CallHandlers {
            parts,
            validator,
            snapshots: Arc::default(),
            incoming: Arc::default(),
            fragments: Arc::default(),
        };
        let (raft, snapshot, put) = (handlers.clone(), handlers.clone(), handlers.clone());
        let (get, forward, progress) = (handlers.clone(), handlers.clone(), handlers.clone());
        let (propose, read_index, bootstrap) = (handlers.clone(), handlers.clone(), handlers.validator.clone());
        Handlers::new()
            .client_streaming(&methods::PEER_RAFT, move |ctx, stream, sink| raft.raft(&ctx, stream, sink))
            .client_streaming(&methods::PEER_SNAPSHOT, move |ctx, stream, sink| snapshot.snapshot(&ctx, stream, sink))
            .client_streaming(&methods::PEER_SNAPSHOT_PROGRESS, move |ctx, stream, sink| {
                progress.progress(&ctx, (stream, sink))
            })
            .client_streaming(&methods::PEER_PUT_FRAGMENT, move |ctx, stream, sink| put.put(&ctx, stream, sink))
            .duplex(&methods::PEER_GET_FRAGMENT, move |ctx, stream, sink| get.get(&ctx, stream, sink))
            .client_streaming(&methods::PEER_CHECK_BOOTSTRAP, move |ctx, stream, sink| {
                let raft_slot = raft_slot.clone();
                answer_check(&bootstrap, &ctx, move || raft_slot.has_entries(), (stream, sink))
            })
            .client_streaming(&methods::PEER_PROPOSE, move |ctx, stream, sink| propose.propose(&ctx, (stream, sink)))
            .client_streaming(&methods::PEER_READ_INDEX, move |ctx, stream, sink| {
                read_index.read_index(&ctx, (stream, sink))
            })
            .client_streaming(&methods::PEER_FORWARD, move |ctx, stream, sink| forward.forward(&ctx, (stream, sink)))
            .build()
    }
}

/// A call with one request and one response.
type Call<Req, Resp> = (RequestStream<Req>, ClientStreamingSink<Resp>);

/// One of a limited number of threads. Dropping it returns the permit.
struct Slot(Arc<AtomicUsize>);

impl Slot {
    fn take(count: &Arc<AtomicUsize>, max: usize) -> Result<Self, RpcStatus> {
        let slot = Self(count.clone());
        if count.fetch_add(1, Ordering::AcqRel) >= max {
            let message = format!("too many streams of this kind (at most {max}); try again later");
            return Err(raftgrid_rpc::status::busy(message));
        }
        Ok(slot)
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl CallHandlers {
    fn raft(&self, ctx: &RpcContext<'_>, mut stream: RequestStream<RaftFrame>, sink: ClientStreamingSink<RaftDone>) {
        let (handlers, caller) = (self.clone(), self.validator.caller(ctx));
        ctx.spawn(async move {
            let outcome = async { handlers.messages(&caller?, &mut stream).await }.await;
            let ended = match outcome {
                Ok(()) => sink.success(RaftDone::new()).await,
                Err(status) => sink.fail(status).await,
            };
            if let Err(error) = ended {
                debug!(handlers.parts.logger, "failed to end a raft stream"; "error" => %error);
            }
        });
    }

    async fn messages(&self, caller: &PeerIdentity, stream: &mut RequestStream<RaftFrame>) -> Result<(), RpcStatus> {
        let mut from = None;
        // The peer's version counts as long as its stream is open.
        let mut version_guard = None;
        while let Some(mut frame) = stream.try_next().await.map_err(|error| receive_error("raft messages", &error))? {
            let sender = match from {
                Some(sender) => sender,
                None => {
                    let sender = caller.check(frame.hello.as_ref())?;
                    let version = frame.get_hello().cluster_version;
                    if let Some(book) = &self.parts.book {
                        let hello = frame.get_hello();
                        book.learn(sender, hello.get_raft_address(), hello.raft_address_configured);
                    }
                    info!(self.parts.logger, "peer connected"; "from" => sender, "cluster_version" => version);
                    version_guard = self.parts.versions.as_ref().map(|versions| versions.register(sender, version));
                    sender
                }
            };
            from = Some(sender);
            for data in frame.take_messages().into_iter() {
                // Snapshots never arrive this way: the driver drops their messages if the files are
                // missing.
                let to = self.parts.identity.node_id;
                self.parts.raft_slot.step(Message { to, from: sender, data: data.into(), snapshot: None });
            }
        }
        drop(version_guard);
        Ok(())
    }

    /// Runs `body` on its own thread, with the caller and one of `max` slots, or with a refusal.
    /// `body` must own the stream and its sink: if they were dropped before the answer is sent, the
    /// caller would see a cancelled call.
    fn on_thread(
        &self,
        ctx: &RpcContext<'_>,
        name: &str,
        (count, max): (&Arc<AtomicUsize>, usize),
        body: impl FnOnce(Result<(PeerIdentity, Slot), RpcStatus>) + Send + 'static,
    ) {
        let admitted = self.validator.caller(ctx).and_then(|caller| Ok((caller, Slot::take(count, max)?)));
        if let Err(error) = std::thread::Builder::new().name(name.to_owned()).spawn(move || body(admitted)) {
            warn!(self.parts.logger, "failed to start a thread"; "error" => %error);
        }
    }

    fn snapshot(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<SnapshotDone>,
    ) {
        let handlers = self.clone();
        self.on_thread(ctx, "peer-snap-in", (&self.snapshots, limits::SNAPSHOTS_RECEIVED_MAX), move |admitted| {
            let parts = &handlers.parts;
            // Free the slot before the caller gets the answer, because it may try again at once.
            let received = admitted.and_then(|(caller, _slot)| {
                let (message, index) =
                    receive(&caller, &*parts.snapshots, &parts.metrics, &handlers.incoming, &mut stream)?;
                info!(parts.logger, "snapshot received"; "from" => message.from, "index" => index);
                // Raft drops such a message only after a stop.
                match parts.raft_slot.step(message) {
                    true => Ok(()),
                    false => Err(status(RpcStatusCode::UNAVAILABLE, "this replica is stopping")),
                }
            });
            let ended = match received {
                Ok(()) => block_on(sink.success(SnapshotDone::new())),
                Err(status) => {
                    warn!(parts.logger, "snapshot not received"; "reason" => status.message());
                    block_on(sink.fail(status))
                }
            };
            if let Err(error) = ended {
                debug!(parts.logger, "failed to end a snapshot stream"; "error" => %error);
            }
        });
    }

    fn progress(&self, ctx: &RpcContext<'_>, call: Call<SnapshotProgressRequest, SnapshotProgressResponse>) {
        let incoming = self.incoming.clone();
        self.answer(ctx, call, |_, caller, request| async move {
            incoming.progress(caller.check(request.hello.as_ref())?, &request)
        });
    }

    fn put(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<FragmentChunk>,
        sink: ClientStreamingSink<FragmentReceipt>,
    ) {
        let handlers = self.clone();
        self.on_thread(ctx, "peer-put", (&self.fragments, limits::FRAGMENT_STREAMS_MAX), move |admitted| {
            let ended = match admitted.and_then(|(caller, _slot)| {
                fragments::put(&caller, &*handlers.parts.bytes, &handlers.parts.metrics, &mut stream)
            }) {
                Ok(receipt) => block_on(sink.success(receipt)),
                Err(status) => block_on(sink.fail(status)),
            };
            if let Err(error) = ended {
                debug!(handlers.parts.logger, "failed to end a fragment stream"; "error" => %error);
            }
        });
    }

    fn get(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<GetFragmentRequest>,
        mut sink: DuplexSink<FragmentChunk>,
    ) {
        let handlers = self.clone();
        self.on_thread(ctx, "peer-get", (&self.fragments, limits::FRAGMENT_STREAMS_MAX), move |admitted| {
            let sent = admitted.and_then(|(caller, _slot)| {
                let request = block_on(read_single(&mut stream))?;
                fragments::get(&caller, &*handlers.parts.bytes, &handlers.parts.metrics, &request, &mut sink)
            });
            let ended = match sent {
                Ok(()) => block_on(sink.close()),
                Err(status) => block_on(sink.fail(status)),
            };
            if let Err(error) = ended {
                debug!(handlers.parts.logger, "failed to end a fragment stream"; "error" => %error);
            }
        });
    }

    /// Serves a unary call on gRPC's own thread, which `serve` must not block.
    fn answer<Req, Resp, F>(
        &self,
        ctx: &RpcContext<'_>,
        call: Call<Req, Resp>,
        serve: impl FnOnce(Arc<dyn Forwarding>, PeerIdentity, Req) -> F + Send + 'static,
    ) where
        Req: Send + 'static,
        Resp: Send + 'static,
        F: Future<Output = Result<Resp, RpcStatus>> + Send + 'static,
    {
        let (caller, leader, logger) =
            (self.validator.caller(ctx), self.parts.forwarding.clone(), self.parts.logger.clone());
        ctx.spawn(async move {
            if let Err(error) = answer_single(caller, call, |caller, request| serve(leader, caller, request)).await {
                debug!(logger, "failed to answer a peer"; "error" => %error);
            }
        });
    }

    fn propose(&self, ctx: &RpcContext<'_>, call: Call<ProposeRequest, ProposeResponse>) {
        self.answer(ctx, call, |leader, caller, mut request| async move {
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
        self.answer(ctx, call, |leader, caller, request| async move {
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
        self.answer(ctx, call, |leader, caller, mut request| async move {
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
