//! A simulated disk. It loses what was not made durable when the machine loses power.
//!
//! The disk is a tree of inodes. Each file and directory has a visible content, a durable content
//! and the list of changes in between. The databases of the Raft log and of the state tables each
//! have a directory, and keep track of their unsynced batches.
//!
//! When a process crashes, the files and all written log batches remain. When the machine loses
//! power, each file, directory and log keeps its durable content and a random prefix of the later
//! changes. The last write to a file may be torn between sectors.
//!
//! After a crash, all old handles fail. So a replica that is still being dropped can't write any
//! more.

mod crash;
mod files;
mod image;
mod log_db;
mod medium;
mod node;
mod operations;
mod state_db;
mod tree;

pub use crash::Crash;
pub use log_db::SimLog;
pub use medium::{Damage, SimDisk};
pub use state_db::{SimState, SimStateView};
