//! Commands that need no cluster, because they run their own.

pub mod demo;
pub mod dev;
