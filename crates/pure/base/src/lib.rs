//! Small pure parts that any crate may use.

#![cfg_attr(not(test), warn(clippy::disallowed_methods, clippy::disallowed_types))]

mod backoff;
mod error;
pub mod exit_status;
mod failure_detector;
pub mod hex;
mod loopback;
pub mod mutant;
pub mod panics;
pub mod rows;
mod splitmix;
mod unknown_fields;

pub use backoff::Backoff;
pub use error::{BoxError, Unhealthy};
pub use failure_detector::FailureDetector;
pub use loopback::is_loopback_host;
pub use splitmix::{SplitMix64, mix};
pub use unknown_fields::skipping_unknown_fields;
