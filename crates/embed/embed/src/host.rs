//! The clock, the threads and the calls of a real process.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures_timer::Delay;
use raftgrid_base::BoxError;
use raftgrid_embed_core::{Host, Service, StateMachine, StoreId};
use raftgrid_grpc::answer::ask;
use raftgrid_grpc::grpcio::{self, CallOption, RpcStatusCode};
use raftgrid_grpc::request::status;
use raftgrid_raft_driver::NodeId;
use raftgrid_store::PeerStores;
use raftgrid_store_rocks::RocksDisk;
use raftgrid_transport::methods::PEER_EMBEDDED;
use raftgrid_transport::{AddressBook, ChannelKind, Connections, Gate, StoredSnapshots};
use raftgrid_transport_proto::{EmbeddedRequest, EmbeddedResponse};

pub(crate) struct ProcessHost {
    pub(crate) connections: Connections,
    pub(crate) book: Arc<AddressBook>,
    /// The id of this replica, and its data directory.
    pub(crate) own: (NodeId, StoreId),
    pub(crate) stores: PeerStores<RocksDisk>,
    pub(crate) snapshots: Arc<StoredSnapshots<RocksDisk>>,
    pub(crate) started: Instant,
}

impl Host for ProcessHost {
    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Delay::new(duration).boxed()
    }

    fn run_in_background(&self, job: Box<dyn FnOnce() + Send>) {
        // The driver makes one snapshot at a time.
        std::thread::spawn(job);
    }

    fn call(&self, to: NodeId, request: Bytes) -> BoxFuture<'_, Result<Bytes, BoxError>> {
        let call = async move {
            let client = self.connections.connected(to, ChannelKind::Control).await?;
            let mut forward = EmbeddedRequest::new();
            forward.set_hello(self.connections.hello(to));
            forward.set_request(request.into());
            let response = ask(&client, &PEER_EMBEDDED, &forward, CallOption::default())?;
            Ok(response.await?.take_response().into())
        };
        call.boxed()
    }

    fn snapshot_progress(&self) -> u64 {
        self.snapshots.bytes_read()
    }

    fn set_address(&self, id: NodeId, address: String) {
        self.book.set(id, address);
    }

    fn store_of(&self, id: NodeId) -> Option<StoreId> {
        let (own_id, own_store) = self.own;
        if id == own_id { Some(own_store) } else { self.stores.store_of(id) }
    }

    fn set_store(&self, id: NodeId, store: StoreId) -> Result<(), BoxError> {
        if self.stores.store_of(id) != Some(store) {
            self.stores.set(id, store)?;
        }
        Ok(())
    }
}

/// Returns the receiving end of [`ProcessHost::call`].
pub(crate) fn forwarded_calls<M: StateMachine>(
    gate: Gate,
    service: Weak<Service<M, RocksDisk>>,
) -> grpcio::Service {
    let handlers = grpcio::ServiceBuilder::new().add_client_streaming_handler(
        &PEER_EMBEDDED,
        move |ctx, stream, sink| {
            let service = service.clone();
            gate.answer(&ctx, (stream, sink), |caller, mut request: EmbeddedRequest| async move {
                let from = caller.check(request.hello.as_ref())?;
                let service = service
                    .upgrade()
                    .ok_or_else(|| status(RpcStatusCode::UNAVAILABLE, "this replica stops"))?;
                let mut response = EmbeddedResponse::new();
                response
                    .set_response(service.serve(from, request.take_request().into()).await.into());
                Ok(response)
            });
        },
    );
    handlers.build()
}
