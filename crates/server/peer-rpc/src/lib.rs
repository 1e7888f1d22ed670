//! What replicas of raftgrid exchange besides Raft's messages: fragments and forwarded calls.
//!
//! The calls use the port, the handshake and the connections of the crate `transport`. The replica
//! uses this crate as its `Peers`, and `controld` registers the service. The crate makes no
//! decisions about artifacts.

mod clients;
mod fragments;
mod hedge;
pub mod limits;
mod metrics;
mod service;
mod wire;

pub use clients::PeerClients;
pub use service::{Forwarding, PeerService};
