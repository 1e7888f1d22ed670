//! Clusters of processes on this machine: choosing ports, starting, watching, killing and stopping
//! replicas and workers.
//!
//! `gridctl dev`, `gridctl demo`, the benchmarks and all tests with real processes use it.

pub mod child;
pub mod launch;
pub mod limits;
pub mod ports;
pub mod process;
pub mod replicas;
pub mod spec;
pub mod state;
pub mod stop;
