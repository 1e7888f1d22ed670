//! The error of this crate.

/// A mistake in a job file, or in a file that it names.
#[derive(Debug, thiserror::Error)]
#[error("{cause}; try: {hint}")]
pub struct Error {
    /// What is wrong, in one line.
    pub cause: String,
    /// An example, or an action.
    pub hint: String,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

impl Error {
    pub(crate) fn new(cause: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { cause: cause.into(), hint: hint.into() }
    }
}
