//! One replica of the control plane, without its network.
//!
//! A replica applies the Raft log to its state tables, stores artifacts, and runs the controllers
//! while it leads. This crate connects the parts. The decisions are made elsewhere: `state-machine`
//! is the state machine, `controllers` schedules work, and `aggregation` combines gradients.
//!
//! # Where to look
//!
//! | you want to know | look at |
//! |---|---|
//! | what a replica offers and needs | [`ports`] |
//! | what it consists of, and how it starts | `server/assembly.rs`, `server/replica.rs` |
//! | how a write gets into the log | `log/proposals.rs` |
//! | how a committed entry is applied | `log/state_machine.rs` |
//! | how a linearizable read works | `log/reads.rs` |
//! | how the parts learn of changes | `log/change_feed.rs` |
//! | which changes of keys a watch gets | `log/watch_set.rs` |
//! | what the leader does | `leader/control_loop.rs` |
//! | how bytes are stored and repaired | `artifacts/store.rs`, `artifacts/scrubber.rs` |
//! | what happens to a gradient | `training/gradients.rs`, `training/aggregate.rs` |
//!
//! # Folders
//!
//! Lowest first. A folder may use only those above it in this table. A test in
//! `crates/testing/layers` checks this.
//!
//! | folder | contains |
//! |---|---|
//! | `log` | proposals, reads, the state machine, the change feed, disk space |
//! | `artifacts` | storing, encoding, repairing and deleting the bytes of artifacts |
//! | `training` | uploads, gradients, models, aggregation |
//! | `leader` | the control loop, and polls of workers |
//! | `server` | assembly, membership, backups, metrics |
//!
//! The files beside the folders (pools, timer, limits) are open to all.

pub mod limits;
mod metrics;
mod pool;
pub mod ports;
mod timer;

mod artifacts;
mod leader;
mod log;
mod server;
mod training;

#[cfg(test)]
mod test_fixture;

pub use leader::control_loop::Decision;
pub use log::disk_monitor::DiskGauge;
pub use log::proposals::Proposals;
pub use log::quota::ArtifactSettings;
pub use log::recent_events::{EventLimits, RecentEvents, SharedEvent};
pub use log::state_machine::describe_panic;
pub use log::watch_set::{Delivery, Pass, Watch, WatchSet};
pub use pool::PoolJob;
pub use server::cluster::ReplicaCluster;
pub use server::replica::{Replica, ReplicaConfig, StartError};
pub use server::stepped::{SteppedGroup, SteppedReplica};
pub use training::steps::{Attempt, next_steps};

pub use raftgrid_controllers::{Cron, CronError};
