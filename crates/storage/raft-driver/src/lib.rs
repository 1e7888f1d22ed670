//! Runs one member of a Raft group on raft-rs, as a pure core or on threads.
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
pub mod runner;
pub mod testing;
mod traits;
mod types;
mod waiters;

#[cfg(test)]
mod tests;

pub use crate::error::*;
pub use crate::runner::stepped::SteppedRunner;
pub use crate::runner::{Config, Fatal, RaftHandle, Runner};
pub use crate::traits::*;
pub use crate::types::*;
pub use crate::waiters::{Settled, Waiters};
pub use raftgrid_base::BoxError;
