//! Why a backup can't be read or written.

use std::io;
use std::path::Path;

#[derive(Debug, thiserror::Error)]
#[error("{cause}; try: {hint}")]
pub struct BackupError {
    /// What failed, and why.
    pub cause: String,
    /// What to try.
    pub hint: &'static str,
}

pub(crate) type Result<T> = std::result::Result<T, BackupError>;

impl BackupError {
    pub(crate) fn new(cause: String, hint: &'static str) -> Self {
        Self { cause, hint }
    }

    /// A file or folder of a backup couldn't be written.
    pub fn write(path: &Path, error: &io::Error) -> Self {
        let cause = format!("failed to write {}: {error}", path.display());
        Self::new(cause, "a path that you may write, on a disk with enough space")
    }
}
