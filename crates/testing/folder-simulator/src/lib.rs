//! Runs the real members, coordinator and restore of a checkpoint folder in virtual time
//! (docs/internals/checkpoint-model.md).
//!
//! A seed gives a `script`, the machines and their faults. Each operation of the script acts on the
//! `disk` of its member, and on the `model`: one disk that all ranks share. The model checks each
//! snapshot, each restore and each deletion of a worker.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod attempt;
mod disk;
mod job;
mod model;
mod programs;
pub mod script;
mod setting;
mod store;
mod upload;
mod world;

pub use job::{Outcome, run};
pub use model::Violation;
