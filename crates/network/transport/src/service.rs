//! Receives Raft messages and snapshots. Messages are passed on as they arrive. Snapshots are
//! written on a thread of their own.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use futures::TryStreamExt;
use futures::executor::block_on;
use grpcio::{ClientStreamingSink, RequestStream, RpcContext, RpcStatus, RpcStatusCode};
use raftgrid_grpc::local_user::SameUser;
use raftgrid_grpc::request::receive_error;
use raftgrid_grpc::request::status;
use raftgrid_grpc::tls::Tls;
use raftgrid_raft_driver::{Message, PeerVersions};
use raftgrid_telemetry::Registry;
use raftgrid_transport_proto::{
    RaftDone, RaftFrame, SnapshotChunk, SnapshotDone, SnapshotProgressRequest,
    SnapshotProgressResponse,
};
use slog::{Logger, debug, info, warn};

use crate::address_book::AddressBook;
use crate::bootstrap::answer_check;
use crate::gate::{Call, Gate};
use crate::handshake::{
    HandshakeValidator, Identity, KnownStores, PeerIdentity, ReplacedPeers, Superseded,
};
use crate::limits;
use crate::methods;
use crate::metrics::Metrics;
use crate::raft::RaftSlot;
use crate::snapshot_receive::{IncomingSnapshot, receive};
use crate::snapshots::SnapshotFiles;

/// What the handlers of the calls need.
#[derive(Clone)]
struct Parts {
    identity: Identity,
    stores: Arc<dyn KnownStores>,
    raft_slot: RaftSlot,
    snapshots: Arc<dyn SnapshotFiles>,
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

/// The receiving end of the other replicas' transports.
pub struct RaftService {
    parts: Parts,
}

#[derive(Clone)]
struct CallHandlers {
    parts: Parts,
    gate: Gate,
    snapshots: Arc<AtomicUsize>,
    incoming: Arc<IncomingSnapshot>,
}

impl RaftService {
    /// Creates the service. Raft messages go to `raft_slot`, and snapshots are staged in
    /// `snapshots`.
    pub fn new(
        identity: Identity,
        stores: Arc<dyn KnownStores>,
        raft_slot: RaftSlot,
        snapshots: Arc<dyn SnapshotFiles>,
        logger: Logger,
    ) -> Self {
        Self {
            parts: Parts {
                identity,
                stores,
                raft_slot,
                snapshots,
                tls: None,
                same_user: None,
                logger,
                metrics: Metrics::default(),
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

    /// Calls `superseded` when another replica knows a different store for this one, and collects
    /// in `replaced` the replicas that lost theirs.
    pub fn with_conflicts(mut self, superseded: Superseded, replaced: ReplacedPeers) -> Self {
        self.parts.superseded = Some(superseded);
        self.parts.replaced = replaced;
        self
    }

    /// Records the addresses that peers announce when they connect.
    pub fn with_book(mut self, book: Arc<AddressBook>) -> Self {
        self.parts.book = Some(book);
        self
    }

    /// Returns the service, and the gate for further services on the same port.
    pub fn build(self) -> (grpcio::Service, Gate) {
        let parts = self.parts;
        let validator = HandshakeValidator::new(
            parts.identity.clone(),
            parts.stores.clone(),
            parts.logger.clone(),
        );
        let validator =
            validator.with_metrics(&parts.metrics).with_versions(parts.versions.clone());
        let validator = validator.with_conflicts(parts.superseded.clone(), parts.replaced.clone());
        let validator =
            Arc::new(validator.with_tls(parts.tls.clone()).with_same_user(parts.same_user.clone()));
        let raft_slot = parts.raft_slot.clone();
        let gate = Gate { validator: validator.clone(), logger: parts.logger.clone() };
        let raft = CallHandlers {
            parts,
            gate: gate.clone(),
            snapshots: Arc::default(),
            incoming: Arc::default(),
        };
        let snapshot = raft.clone();
        let progress = raft.clone();
        let service = grpcio::ServiceBuilder::new()
            .add_client_streaming_handler(&methods::PEER_RAFT, move |ctx, stream, sink| {
                raft.raft(&ctx, stream, sink)
            })
            .add_client_streaming_handler(&methods::PEER_SNAPSHOT, move |ctx, stream, sink| {
                snapshot.snapshot(&ctx, stream, sink)
            })
            .add_client_streaming_handler(
                &methods::PEER_SNAPSHOT_PROGRESS,
                move |ctx, stream, sink| progress.progress(&ctx, (stream, sink)),
            )
            .add_client_streaming_handler(
                &methods::PEER_CHECK_BOOTSTRAP,
                move |ctx, stream, sink| {
                    let raft_slot = raft_slot.clone();
                    answer_check(&validator, &ctx, move || raft_slot.last_index(), (stream, sink))
                },
            )
            .build();
        (service, gate)
    }
}

impl CallHandlers {
    fn raft(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<RaftFrame>,
        sink: ClientStreamingSink<RaftDone>,
    ) {
        let handlers = self.clone();
        let caller = self.gate.validator.caller(ctx);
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

    async fn messages(
        &self,
        caller: &PeerIdentity,
        stream: &mut RequestStream<RaftFrame>,
    ) -> Result<(), RpcStatus> {
        let mut from = None;
        // The peer's version counts as long as its stream is open.
        let mut version_guard = None;
        while let Some(mut frame) =
            stream.try_next().await.map_err(|error| receive_error("raft messages", &error))?
        {
            let sender = match from {
                Some(sender) => sender,
                None => {
                    let sender = caller.check(frame.hello.as_ref())?;
                    let version = frame.get_hello().cluster_version;
                    if let Some(book) = &self.parts.book {
                        let hello = frame.get_hello();
                        book.learn(sender, hello.get_raft_address(), hello.raft_address_configured);
                    }
                    info!(
                        self.parts.logger,
                        "peer connected";
                        "from" => sender,
                        "cluster_version" => version
                    );
                    version_guard = self
                        .parts
                        .versions
                        .as_ref()
                        .map(|versions| versions.register(sender, version));
                    sender
                }
            };
            from = Some(sender);
            for data in frame.take_messages().into_iter() {
                // Snapshots never arrive this way: the driver drops their messages if the files are
                // missing.
                let to = self.parts.identity.node_id;
                self.parts.raft_slot.step(Message {
                    to,
                    from: sender,
                    data: data.into(),
                    snapshot: None,
                });
            }
        }
        drop(version_guard);
        Ok(())
    }

    fn snapshot(
        &self,
        ctx: &RpcContext<'_>,
        mut stream: RequestStream<SnapshotChunk>,
        sink: ClientStreamingSink<SnapshotDone>,
    ) {
        let handlers = self.clone();
        let slots = (&self.snapshots, limits::SNAPSHOTS_RECEIVED_MAX);
        self.gate.on_thread(ctx, "peer-snap-in", slots, move |admitted| {
            let parts = &handlers.parts;
            // Free the slot before the caller gets the answer, because it may try again at once.
            let received = admitted.and_then(|(caller, _slot)| {
                let (message, index) = receive(
                    &caller,
                    &*parts.snapshots,
                    &parts.metrics,
                    &handlers.incoming,
                    &mut stream,
                )?;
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

    fn progress(
        &self,
        ctx: &RpcContext<'_>,
        call: Call<SnapshotProgressRequest, SnapshotProgressResponse>,
    ) {
        let incoming = self.incoming.clone();
        self.gate.answer(ctx, call, |caller, request| async move {
            incoming.progress(caller.check(request.hello.as_ref())?, &request)
        });
    }
}
