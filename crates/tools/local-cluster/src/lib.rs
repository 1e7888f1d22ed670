//! Clusters of processes on this machine: choosing ports, starting, watching, killing and stopping
//! replicas and workers.
//!
//! `gridctl dev`, `gridctl demo` and `raftgrid-bench` use it.

pub mod launch;
pub mod limits;
pub mod ports;
pub mod process;
pub mod state;
pub mod stop;
