//! Replicates the state machine of another program. This crate has no network, database, clock or
//! thread of its own.
//!
//! Programs use it through `raftgrid-embed`, which adds RocksDB and gRPC. The simulator runs the
//! same code with a [`Host`] and a disk of its own.
//!
//! | file | has |
//! |---|---|
//! | `state_machine`, `state` | what the embedder implements, and what it works on |
//! | `service` | the calls of the embedder, with their retries |
//! | `leader` | what the leader does for these calls |
//! | `applier`, `entries`, `sessions`, `members` | what a committed entry does |
//! | `clock`, `timers`, `timekeeper` | cluster time, and what happens at a time |

#![deny(missing_docs)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod applier;
mod clock;
mod codec;
mod entries;
mod error;
mod gaps;
mod host;
mod leader;
pub mod limits;
mod members;
mod overlay;
mod registrar;
mod request;
mod service;
mod sessions;
mod state;
mod state_machine;
mod tables;
mod timekeeper;
mod timers;

pub use applier::Applier;
pub use entries::{Applied, apply_entries};
pub use error::Error;
pub use host::{Host, StoreId};
pub use members::{RetireError, retire_members};
pub use service::{LeaderObserver, Service, Settings};
pub use state::State;
pub use state_machine::StateMachine;
