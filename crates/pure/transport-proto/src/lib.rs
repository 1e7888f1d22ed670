//! The messages with which replicas exchange Raft's messages and snapshots. `proto` has them, too.
//! They have a crate of their own, so that embedders don't compile the messages of tasks.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

#[allow(warnings, clippy::all, reason = "generated")]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/protos/mod.rs"));
}

pub use generated::transport::*;
