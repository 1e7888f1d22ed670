//! Runs one member of a Raft group on raft-rs, as a pure core or on threads.
//!
//! ```
//! use raftgrid_raft_driver::testing::MemoryDisk;
//! use raftgrid_raft_driver::{Config, Message, Observer, Role, Runner, Status, Transport};
//! use std::sync::mpsc::{Sender, channel};
//!
//! /// A group of one sends no messages.
//! struct Alone;
//! impl Transport for Alone {
//!     fn send(&mut self, _messages: Vec<Message>) {}
//! }
//!
//! struct Roles(Sender<Role>);
//! impl Observer for Roles {
//!     fn changed(&mut self, status: &Status) {
//!         let _ = self.0.send(status.role);
//!     }
//! }
//!
//! let (log, machine) = MemoryDisk::bootstrapped(&[1]).open();
//! let (changes, roles) = channel();
//! let (done, outcome) = channel();
//! let logger = slog::Logger::root(slog::Discard, slog::o!());
//! let (raft, _runner) =
//!     Runner::start(Config::new(1), log, machine, Alone, Roles(changes), logger)?;
//! while roles.recv()? != Role::Leader {}
//! raft.propose("hello".into(), Box::new(move |result| drop(done.send(result))));
//! println!("applied at index {}", outcome.recv()??.index);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! * [`core`]: one member as a pure object: inputs go in, effects come out. A simulator can run it
//!   in virtual time.
//! * [`runner`]: the same core on three threads (`raft`, `raft-sync`, `apply`), with a cloneable
//!   [`RaftHandle`].
//! * [`SteppedRunner`]: the same runner without threads. The caller decides when each part runs.
//! * [`pack`]: stores many proposals in one log entry.
//!
//! No public signature contains a type of raft-rs.

pub mod core;
mod error;
pub mod limits;
mod metrics;
pub mod pack;
mod peer_versions;
pub mod runner;
pub mod testing;
mod traits;
mod types;
mod waiters;

#[cfg(test)]
mod tests;

pub use crate::error::*;
pub use crate::peer_versions::{PeerVersions, VersionGuard};
pub use crate::runner::stepped::SteppedRunner;
pub use crate::runner::{Config, Fatal, RaftHandle, Runner};
pub use crate::traits::*;
pub use crate::types::*;
pub use crate::waiters::{Settled, Waiters};
pub use raftgrid_base::BoxError;
