//! The decisions about transfers. They use no clock, file or thread, so the simulator runs them.
#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod packing;
pub mod pages;
pub mod queue;
pub mod sharing;
pub mod syncs;
pub mod upload;
