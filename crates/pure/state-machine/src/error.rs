//! Errors of commands. A refused command is a normal reply. An [`ApplyError`] stops the process,
//! because a replica that skips a command would diverge from the others.

use raftgrid_proto::v1::CommandReply;

use crate::rows::RowsError;

/// An entry can't be applied. A retry doesn't help.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ApplyError {
    /// The tables can't be read, or a row is corrupt.
    #[error(transparent)]
    Rows(#[from] RowsError),
    /// Like `Rows`, while an entry is applied.
    #[error("failed to apply entry {index}: {cause}")]
    EntryRows {
        /// The log index of the entry.
        index: u64,
        /// The error of the tables.
        cause: RowsError,
    },
    /// A payload is not a `CommandBatch`.
    #[error("failed to decode payload {payload} of entry {index}; this replica must stop: {cause}")]
    Payload {
        /// The log index of the entry.
        index: u64,
        /// Its number in the entry, from 0.
        payload: usize,
        /// The error of the decoder.
        cause: String,
    },
    /// This binary doesn't know the kind of a command.
    #[error(
        "failed to apply entry {index}: it holds a command that this version does not know; \
         upgrade this replica"
    )]
    UnknownCommand {
        /// The log index of the entry.
        index: u64,
    },
    /// This binary doesn't support the new cluster version.
    #[error(
        "failed to apply entry {index}: it sets cluster version {wanted}, this replica knows \
         {known} at most; upgrade this replica"
    )]
    UnknownVersion {
        /// The log index of the entry.
        index: u64,
        /// The new cluster version.
        wanted: u64,
        /// The newest one that this binary supports.
        known: u64,
    },
}

/// Why a command has no effect.
pub(crate) enum Fault {
    /// It was refused. The reply says why.
    Refused(Box<CommandReply>),
    /// The process must stop.
    Stop(ApplyError),
}

impl Fault {
    pub(crate) fn refused(reply: CommandReply) -> Self {
        Self::Refused(Box::new(reply))
    }
}

impl From<RowsError> for Fault {
    fn from(error: RowsError) -> Self {
        Self::Stop(ApplyError::Rows(error))
    }
}

/// The result of a command's handler.
pub(crate) type Handled = Result<CommandReply, Fault>;
