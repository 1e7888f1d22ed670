//! The worker: runs tasks on one machine.
//!
//! ```
//! use raftgrid_worker::{
//!     ControlPlane, HostError, TaskTable, Worker, WorkerConfig, WorkerDir, WorkerEnd,
//! };
//! use std::sync::Arc;
//!
//! /// Runs commands until the worker is drained. Tasks in Python also need the service of
//! /// `worker-rpc`.
//! fn work(
//!     replicas: Arc<dyn ControlPlane>,
//!     logger: &slog::Logger,
//! ) -> Result<WorkerEnd, HostError> {
//!     let config = WorkerConfig::new("node-1", "/var/lib/my-worker", "python3");
//!     let dir = WorkerDir::take(&config.dir, logger)?;
//!     Ok(Worker::start(config, dir, String::new(), replicas, TaskTable::new(), logger)?.join())
//! }
//! ```
//!
//! `executor` is a pure state machine that decides what to do next. It has no clock, thread,
//! process or socket, so the simulator can run it too. `runtime` carries out its decisions through
//! two traits: `ControlPlane` makes the calls to the replicas, `Host` runs the processes. The crate
//! `worker-rpc` implements `ControlPlane` over gRPC.
//!
//! Invariants:
//! - A process is frozen at the latest ⅔ TTL after the last acknowledged heartbeat was *sent*.
//! - Nothing starts until every process that an earlier worker left behind is dead.
//! - When an attempt is reported, all its processes are dead, or the kernel can't kill them.
//! - An attempt ends with one report, or with none if its lease went to another attempt.

mod checkpoints;
pub mod config;
pub mod control_plane;
pub mod encoding;
pub mod executor;
pub mod files;
mod generation;
pub mod holder;
pub mod host;
pub mod limits;
pub mod machine;
pub mod matmul;
mod meter;
mod monitor;
pub mod parallel;
pub mod peers;
pub mod process;
mod progress;
mod random;
pub mod runtime;
pub mod sandbox;
pub mod settings;
mod shared;
pub mod states;
pub mod table;
pub mod update_slices;
mod witness;

pub use config::WorkerConfig;
pub use control_plane::{ControlPlane, ControlPlaneError, Fetch, ReadSeek, control_plane_of};
pub use executor::LeaseId;
pub use host::{HostError, WorkerDir};
pub use machine::gpus::look_at_gpus;
pub use machine::interpreter::{Interpreter, UnusablePython, look_at_python};
pub use machine::notices::{Notices, watch_notices};
pub use machine::nvml::print_survey;
pub use machine::task_user::{TaskUser, TaskUserError};
pub use monitor::Monitor;
pub use runtime::{Worker, WorkerEnd};
pub use table::{TaskContext, TaskFacts, TaskTable};
