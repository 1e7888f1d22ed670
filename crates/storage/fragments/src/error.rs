//! Errors of fragment files.

use std::path::{Path, PathBuf};

/// Why a fragment can't be stored or read.
#[derive(Debug, thiserror::Error)]
pub enum FragmentError {
    /// The disk failed or is full.
    #[error("failed to {action} {path}: {cause}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        cause: std::io::Error,
    },
    /// This replica doesn't have the fragment. Another one may have it.
    #[error("failed to find fragment {fragment} of artifact {artifact_id} on this replica")]
    NotFound { artifact_id: u64, fragment: u64 },
    /// The bytes on disk have changed. Another replica may have a good copy.
    #[error(
        "failed to verify fragment {fragment} of artifact {artifact_id}: its bytes have changed \
         on this disk"
    )]
    Corrupt { artifact_id: u64, fragment: u64 },
    /// The data doesn't match what was announced. It should be sent again.
    #[error("failed to store a fragment: {0}")]
    Refused(String),
}

pub(crate) fn io(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(std::io::Error) -> FragmentError {
    let path = path.to_owned();
    move |cause| FragmentError::Io { action, path, cause }
}
