//! Clusters of processes on this machine: choosing ports, starting, watching, killing and stopping
//! replicas and workers.
//!
//! `gridctl dev`, `gridctl demo` and `raftgrid-bench` use it. It also has what these programs share
//! besides: their errors ([`failure`]), tables and JSON ([`output`]), and the handling of Ctrl-C
//! ([`interrupt`]).

pub mod failure;
pub mod interrupt;
pub mod launch;
pub mod limits;
pub mod output;
pub mod ports;
pub mod process;
pub mod state;
pub mod stop;
