//! The worker: runs tasks on one machine.
//!
//! `executor` is a pure state machine that decides what to do next. It has no clock, thread,
//! process or socket, so the simulator can run it too. `runtime` carries out its decisions through
//! two traits: `ControlPlane` makes the calls to the replicas, `Host` runs the processes. The crate
//! `task-api` implements `ControlPlane` over gRPC.
//!
//! Invariants:
//! - A process is killed at the latest ⅔ TTL after the last acknowledged heartbeat was *sent*.
//! - Nothing starts until every process that an earlier worker left behind is dead.
//! - When an attempt is reported, all its processes are dead, or the kernel can't kill them.
//! - An attempt ends with one report, or with none if its lease went to another attempt.

pub mod blocks;
pub mod bundle;
mod cgroup;
mod checks;
pub mod clock;
pub mod config;
pub mod confinement;
pub mod control_plane;
mod environment;
pub mod executor;
mod gang;
mod generation;
pub mod gpus;
mod group_users;
pub mod guard;
pub mod host;
mod interpreter;
pub mod limits;
mod logs;
pub mod matmul;
pub mod models;
mod monitor;
mod node;
pub mod orphans;
mod output;
mod output_files;
mod pinned;
pub mod plan;
mod probe;
mod process;
mod program;
mod random;
mod reason;
pub mod runtime;
pub mod sealed;
pub mod shim;
mod spawner;
mod stage;
pub mod table;
mod task_user;
mod tree;
mod venvs;

pub use checks::look_at_gpus;
pub use config::WorkerConfig;
pub use control_plane::{plane_of, ControlPlane, Fetch, PlaneError, ReadSeek};
pub use executor::LeaseId;
pub use host::{HostError, WorkerDir};
pub use interpreter::{look_at_python, Interpreter};
pub use monitor::Monitor;
pub use runtime::{Worker, WorkerEnd};
pub use table::{TaskContext, TaskFacts, TaskTable};
pub use task_user::TaskUser;
