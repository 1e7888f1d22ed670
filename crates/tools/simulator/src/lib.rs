//! A deterministic simulator: runs a whole cluster in one process, in virtual time, from one seed.
//!
//! ```no_run
//! use raftgrid_simulator::{Options, run};
//!
//! let report = run(Options { seed: 7, nodes: 3, tasks: 0, sink: None });
//! assert_eq!(report.violations, Vec::<String>::new());
//! ```
//!
//! The simulator runs the code that ships: the Raft driver, the store, the replica with its state
//! machine and controllers, and the worker's executor. It simulates the network, the disks, the
//! clocks and the processes. The same seed always gives the same events, byte for byte. `gridctl
//! sim` replays a seed, and docs/internals/run-the-campaigns.md explains how to read a failure.
//! [`embedded`] runs the state machine of another program.
//!
//! To stay deterministic, this crate must not use the machine's clock, random numbers that don't
//! come from the seed, RocksDB or gRPC. It starts threads only in `seed_runner` (one seed per
//! thread) and in `executor` (only one of a run's threads runs at a time).

mod calls;
mod check;
mod client;
mod clock;
mod digest;
pub mod disk;
pub mod embedded;
mod executor;
mod gradient_push;
mod jobs;
mod kv;
pub mod limits;
pub mod linearizability;
#[cfg(feature = "mutants")]
pub mod mutants;
mod network;
mod node;
mod operator_commands;
mod outgoing_calls;
mod panics;
mod plan;
mod ports;
mod rng;
mod seed_runner;
mod serving;
mod slice_ports;
pub mod spot;
mod tasks;
mod token_client;
mod trace;
mod train_scenario;
mod trainer;
mod uploads;
mod worker;
mod workload;
mod world;

pub use disk::SimDisk;
pub use plan::{Focus, RunSpec};
pub use rng::Rng;
pub use seed_runner::{Many, Summary, nodes_of, run_many};
pub use trace::Sink;
pub use world::{Options, Report, run, run_plan};
