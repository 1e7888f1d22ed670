//! Errors of the embedder's calls.

use raftgrid_base::rows::RowsError;

use crate::limits::REPLY_BYTES_MAX;

/// Why a call failed. Each variant says whether the call took effect.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The call didn't end in time, or this replica has stopped. It may have taken effect, or may
    /// still do so, at most once.
    #[error("the call got no answer, and may still take effect: {cause}")]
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
    #[error(
        "the command was applied, but its reply has more than {REPLY_BYTES_MAX} bytes or can't \
         be decoded here"
    )]
    Reply,
    /// The state can't be read on this replica.
    #[error(transparent)]
    Storage(#[from] RowsError),
}
