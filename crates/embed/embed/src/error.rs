//! Errors of the start.

use std::io;

use raftgrid_grpc::port::ListenError;
use raftgrid_grpc::tls::TlsError;
use raftgrid_store::StoreError;

/// Why a replica doesn't start. Its data are unharmed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A field of the [`Config`](crate::Config) is invalid.
    #[error("invalid `{field}`: {cause}")]
    Config {
        /// The name of the field.
        field: &'static str,
        /// What is wrong, and what to try.
        cause: String,
    },
    /// Other replicas know this id with another data directory. With an empty one, this replica
    /// could help to elect a leader that lacks acknowledged commands.
    #[error(
        "replica {id} had another data directory before; mount its disk, or start it with an \
         empty directory and a new id, and call add_member and remove_member({id})"
    )]
    LostData {
        /// Id of this replica.
        id: u64,
    },
    /// A certificate or the key can't be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The port can't be opened.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The data directory is in use, damaged, or that of another replica.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The log and the state contradict each other.
    #[error(transparent)]
    Driver(#[from] raftgrid_raft_driver::StartError),
    /// The operating system refused something.
    #[error("failed to {action}: {cause}")]
    Io {
        /// Such as "create the data directory".
        action: &'static str,
        /// The error of the operating system.
        cause: io::Error,
    },
}
