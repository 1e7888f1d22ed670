//! The messages with which replicas exchange Raft's messages and snapshots. `proto` has them, too.
//! They have a crate of their own, so that embedders don't compile the messages of tasks.

#[allow(warnings, clippy::all, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/protos/mod.rs"));
}

pub use generated::transport::*;
