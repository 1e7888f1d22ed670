//! The connections for calls other than Raft's. Each is opened at its first use, and again when the
//! address or the certificates change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use grpcio::Client;
use parking_lot::Mutex;
use raftgrid_raft_driver::NodeId;
use raftgrid_transport_proto::PeerHello;

use crate::address_book::AddressBook;
use crate::dialer::Dialer;
use crate::handshake::Identity;
use crate::limits;

/// Each kind has its own connection, so that bulk data don't delay small calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelKind {
    Control,
    Bulk,
    /// Large transfers. It outlasts a short outage.
    Patient,
}

struct Connection {
    /// The address, and the generation of the certificates.
    key: (String, u64),
    client: Client,
    since: Instant,
}

/// Why there is no connection. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("replica {0} has no known address")]
    NoAddress(NodeId),
    #[error("replica {0} cannot be reached")]
    Unreachable(NodeId),
}

/// The connections of one replica to the others.
pub struct Connections {
    dialer: Dialer,
    identity: Identity,
    book: Arc<AddressBook>,
    open: Mutex<BTreeMap<(NodeId, ChannelKind), Connection>>,
}

impl Connections {
    pub fn new(dialer: Dialer, identity: Identity, book: Arc<AddressBook>) -> Self {
        Self { dialer, identity, book, open: Mutex::default() }
    }

    /// Returns the hello with which each call of `node` must begin.
    pub fn hello(&self, node: NodeId) -> PeerHello {
        self.dialer.hello(&self.identity, node)
    }

    /// Returns a client for this node, which may not be connected yet.
    pub fn client(&self, node: NodeId, kind: ChannelKind) -> Result<Client, ConnectError> {
        let address = self.book.get(node).ok_or(ConnectError::NoAddress(node))?;
        let key = (address, self.dialer.generation());
        let mut open = self.open.lock();
        if let Some(known) = open.get(&(node, kind)).filter(|known| known.key == key) {
            return Ok(known.client.clone());
        }
        let client = Client::new(match kind {
            ChannelKind::Control => self.dialer.channel(node, &key.0),
            ChannelKind::Bulk => self.dialer.bulk_channel(node, &key.0),
            ChannelKind::Patient => self.dialer.patient_channel(node, &key.0),
        });
        open.insert(
            (node, kind),
            Connection { key, client: client.clone(), since: Instant::now() },
        );
        Ok(client)
    }

    /// Returns a connected client. Waits for at most [`limits::CONNECT_TIMEOUT`].
    pub async fn connected(&self, node: NodeId, kind: ChannelKind) -> Result<Client, ConnectError> {
        let client = self.client(node, kind)?;
        let connected = client.channel().wait_for_connected(limits::CONNECT_TIMEOUT);
        if connected.await {
            return Ok(client);
        }
        // A distant peer may need more time, so the next call goes on with the same connection.
        // After a while, connect from scratch.
        let mut open = self.open.lock();
        if open
            .get(&(node, kind))
            .is_some_and(|known| known.since.elapsed() >= limits::CONNECT_TIME_MAX)
        {
            open.remove(&(node, kind));
        }
        Err(ConnectError::Unreachable(node))
    }

    /// Makes the next call connect again.
    pub fn close(&self, node: NodeId, kind: ChannelKind) {
        self.open.lock().remove(&(node, kind));
    }
}
