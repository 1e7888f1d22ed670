//! Errors of the embedder's calls.

use raftgrid_raft_driver::StartError;
use raftgrid_rows::RowsError;
use raftgrid_store::DiskError;

use crate::limits::REPLY_BYTES_MAX;

/// Why a call failed. Each variant says whether the call took effect.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call didn't end in time, or this replica has stopped. It may have taken effect, or may still
    /// do so, at most once.
    #[error("the call got no answer, and may still take effect: {cause}; check that a majority of the replicas runs")]
    Unavailable {
        /// What the last attempt found.
        cause: String,
    },
    /// The call had no effect, and repeating it doesn't help.
    #[error("the call was refused: {cause}")]
    Refused {
        /// What is wrong with the call.
        cause: String,
    },
    /// The command was applied, but its reply can't be delivered.
    #[error("the command was applied, but its reply has more than {REPLY_BYTES_MAX} bytes or can't be decoded here")]
    Reply,
    /// The state can't be read on this replica.
    #[error(transparent)]
    Storage(#[from] RowsError),
}

/// Why a [`Service`](crate::Service) doesn't start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory can't be written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The state can't be read.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// The Raft driver refuses its settings or its log.
    #[error(transparent)]
    Driver(#[from] StartError),
}
