//! The errors of this crate.

use std::io;

use crate::limits::TREE_BYTES_MAX;

/// Why entries are no tree.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TreeError {
    #[error("it is not a tree: {0}")]
    Malformed(&'static str),
    #[error("it can't be read: {0}")]
    Unreadable(String),
    #[error("it has format {0}, which needs a newer release")]
    NewerFormat(u32),
    #[error("its path `{}` is not inside one of its folders", .0.escape_debug())]
    Path(String),
    #[error("the pieces of `{}` don't have the size of that file", .0.escape_debug())]
    Size(String),
    #[error("it has more than {0} files and folders")]
    TooManyEntries(usize),
    #[error("its files have more than {} TiB", TREE_BYTES_MAX >> 40)]
    TooLarge,
}

/// Why a transfer has failed. A repeated one sends or fetches only what is missing.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The cluster didn't answer for some time, or needs an upgrade.
    #[error("{0}")]
    Unavailable(String),
    /// A disk or a limit of the cluster is used up.
    #[error("{0}")]
    Full(String),
    /// An artifact doesn't exist. If it is a chunk of a new tree, store the files again.
    #[error("{0}")]
    NotFound(String),
    #[error("the lease was lost: {0}")]
    StaleLease(String),
    /// A quota or a permission forbids it. That can change.
    #[error("{0}")]
    Denied(String),
    /// The request is wrong in itself.
    #[error("{0}")]
    Invalid(String),
    /// A working cluster can't serve the right bytes.
    #[error("{0}")]
    Damaged(String),
    #[error("the transfer was cancelled")]
    Cancelled,
    /// A file of this machine can't be read or written.
    #[error("{}: {cause}", crate::paths::shown(.path))]
    File { path: String, cause: io::Error },
    #[error(transparent)]
    Tree(#[from] TreeError),
}

impl TransferError {
    pub(crate) fn of_file(path: &str) -> impl Fn(io::Error) -> Self {
        move |cause| Self::File { path: path.to_owned(), cause }
    }
}
