//! Why a worker doesn't start.

use std::path::PathBuf;

use raftgrid_client::{AccessFileError, ClientError};
use raftgrid_rpc::serve::ListenError;
use raftgrid_worker::HostError;

/// Why a worker didn't start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error(transparent)]
    Endpoints(#[from] ClientError),
    /// The worker's directory is in use or can't be written.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The task API has no port, or can't create its files.
    #[error("failed to start the task API: {0}")]
    TaskApi(#[from] ListenError),
    /// The program that starts tasks doesn't exist.
    #[error("the program {0}, which starts tasks, does not exist; install workerd beside controld")]
    Shim(PathBuf),
    #[error("{0} in the worker's mounts does not exist; create it, or remove it from that list")]
    Mount(String),
    /// The join file or the identity file can't be used.
    #[error(transparent)]
    Access(#[from] AccessFileError),
    #[error(
        "the token in {path} belongs to node {node_id}; keep that --node-id, or give --join for \
         the new one"
    )]
    Renamed { path: PathBuf, node_id: String },
}
