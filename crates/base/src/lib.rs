//! Small pure parts that any crate may use.

pub mod exit_status;
pub mod hex;
pub mod mutant;
mod splitmix;

pub use splitmix::{mix, SplitMix64};
