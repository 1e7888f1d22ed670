//! The driver's `Transport` over gRPC: Raft messages and snapshots between replicas.
//!
//! The crate owns the connections to the other replicas, the hello that begins every stream, the
//! bounded queue in front of each peer and the checks of every chunk. [`PeerTransport`] sends, and
//! [`RaftService`] receives. Further calls between replicas use [`Connections`] and [`Gate`]. The
//! crate makes no decisions about membership or terms, and never blocks the raft thread.

mod address_book;
mod bootstrap;
mod config;
mod connections;
mod dialer;
mod gate;
mod handshake;
mod known_stores;
mod lane;
pub mod limits;
mod link;
pub mod methods;
mod metrics;
mod outbox;
mod raft;
mod service;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_store;
mod snapshots;
mod successor;
mod transport;

pub use address_book::{AddressBook, Hints};
pub use bootstrap::{BootstrapCheck, BootstrapError};
pub use config::TransportConfig;
pub use connections::{ChannelKind, ConnectError, Connections};
pub use dialer::Dialer;
pub use gate::{Call, Gate, Slot};
pub use handshake::{Identity, KnownStores, PeerIdentity, ReplacedPeers, StoreRefused, Superseded};
pub use known_stores::DurableStores;
pub use metrics::handshakes_failed;
pub use raft::{Raft, RaftSlot};
pub use service::RaftService;
pub use snapshot_store::StoredSnapshots;
pub use snapshots::{SnapshotFile, SnapshotFiles, SnapshotSink, SnapshotSource};
pub use successor::is_in_successor;
pub use transport::PeerTransport;
