//! Connects to other replicas, with or without TLS.

use std::sync::Arc;

use grpcio::{Channel, Environment};
use raftgrid_grpc::channel::{Proof, bulk_channel_to, channel_to, patient_channel_to};
use raftgrid_grpc::tls::Tls;
use raftgrid_raft_driver::NodeId;
use raftgrid_transport_proto::PeerHello;

use crate::handshake::{Identity, KnownStores};

/// Connects to other replicas. Clones share the environment and the certificates.
#[derive(Clone)]
pub struct Dialer {
    env: Arc<Environment>,
    tls: Option<Arc<Tls>>,
    /// `None`: the other replicas aren't told which stores this one knows.
    stores: Option<Arc<dyn KnownStores>>,
}

impl From<Arc<Environment>> for Dialer {
    /// Creates a dialer without TLS.
    fn from(env: Arc<Environment>) -> Self {
        Self::new(env, None)
    }
}

impl Dialer {
    /// Creates a dialer that uses mutual TLS if `tls` is given.
    pub fn new(env: Arc<Environment>, tls: Option<Arc<Tls>>) -> Self {
        Self { env, tls, stores: None }
    }

    /// Tells each replica which store is known for it. A replica that lost its data directory then
    /// learns it from any other.
    pub fn with_stores(mut self, stores: Arc<dyn KnownStores>) -> Self {
        self.stores = Some(stores);
        self
    }

    /// Returns the hello with which `identity` begins a stream to `to`.
    pub fn hello(&self, identity: &Identity, to: NodeId) -> PeerHello {
        let mut hello = identity.hello(to);
        hello.set_to_store_uuid(
            self.stores.as_ref().map_or_else(Vec::new, |stores| stores.store_of(to)),
        );
        hello
    }

    fn proof(&self, to: NodeId) -> Option<Proof<'_>> {
        self.tls.as_deref().map(|tls| Proof { tls, node_id: to })
    }

    /// Opens a connection for small calls.
    pub(crate) fn channel(&self, to: NodeId, address: &str) -> Channel {
        channel_to(&self.env, address, self.proof(to))
    }

    /// Opens a connection for bulk data.
    pub(crate) fn bulk_channel(&self, to: NodeId, address: &str) -> Channel {
        bulk_channel_to(&self.env, address, self.proof(to))
    }

    /// Opens a connection that outlasts a short outage.
    pub(crate) fn patient_channel(&self, to: NodeId, address: &str) -> Channel {
        patient_channel_to(&self.env, address, self.proof(to))
    }

    /// Changes when the certificates are replaced, so that callers can replace their connections.
    pub(crate) fn generation(&self) -> u64 {
        self.tls.as_ref().map_or(0, |tls| tls.generation())
    }
}
