//! The task API: the local gRPC service through which the Python processes of a worker's tasks get
//! models and shards and send gradients. Also connects a worker to the control plane; `run_worker`
//! starts everything.
//!
//! A process identifies itself with the token of its task. The task API retries calls while the
//! control plane is unavailable, and passes on nothing from a task that has lost its lease. A
//! process gets the acknowledgement of a gradient only after the worker has written it to a file.

mod access;
mod acks;
mod calls;
mod control_plane;
mod discovery;
mod enrolment;
mod error;
mod errors;
mod gradient_service;
mod leader_link;
pub mod limits;
mod parts;
mod retry;
mod run;
mod service;
mod slice_port;
pub mod slices;
mod source_reader;
mod spool;
mod state_service;
mod trainer_calls;
mod upload;

pub use access::{Access, AccessOptions};
pub use discovery::Hints;
pub use error::RunError;
pub use parts::Parts;
pub use raftgrid_client::WORKER_IDENTITY_FILE;
pub use run::{DrainTriggers, Handle, check_worker, run_worker, run_worker_in};
pub use service::TaskApiServer;
pub use slice_port::SliceServer;
