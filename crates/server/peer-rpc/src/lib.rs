//! Streams between replicas on the Raft port: Raft messages, snapshots, fragments and forwarded
//! calls.
//!
//! The crate owns the connections to the other replicas, the hello that begins every stream, the
//! bounded queue in front of each peer and the checks of every chunk. The driver uses it as its
//! `Transport`, the replica as its `Peers`, and `controld` registers the service. The crate makes
//! no decisions about membership, terms or artifacts, and never blocks the raft thread.

mod address_book;
mod bootstrap;
mod clients;
mod dialer;
mod fragments;
mod handshake;
mod hedge;
mod known_stores;
mod lane;
pub mod limits;
mod link;
mod metrics;
mod outbox;
mod raft;
mod service;
mod snapshot_receive;
mod snapshot_send;
mod snapshot_store;
mod snapshots;
mod transport;
mod wire;

pub use address_book::{AddressBook, Hints};
pub use bootstrap::{BootstrapCheck, BootstrapError};
pub use clients::PeerClients;
pub use dialer::Dialer;
pub use handshake::{Identity, KnownStores, ReplacedPeers, StoreRefused, Superseded};
pub use known_stores::DurableStores;
pub use metrics::handshakes_failed;
pub use raft::{Raft, RaftSlot};
pub use service::{Forwarding, PeerService};
pub use snapshot_store::StoredSnapshots;
pub use snapshots::{SnapshotFile, SnapshotFiles, SnapshotSink, SnapshotSource};
pub use transport::{PeerTransport, TransportConfig};
