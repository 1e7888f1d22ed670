//! Finds the addresses of replicas by gossip: SWIM over UDP, with the library `foca`.
//!
//! The results are only hints. A caller tries them when its known addresses fail, and checks who
//! answers there. Gossip decides nothing about membership, liveness or leases.
//!
//! `node` is the protocol, without a socket or a clock. `service` runs it on a thread.

mod config;
mod key;
mod limits;
mod local_user;
mod member;
mod node;
mod service;
mod wire;

pub use config::{Config, GossipError};
pub use key::Key;
pub use member::{Member, Replica, Role};
pub use node::{Node, Refusal};
pub use service::{Directory, Gossip};
