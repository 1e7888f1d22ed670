//! The errors of settings.

use crate::usage::UsageError;

/// Each message is one line with the cause and the next step.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Usage(#[from] UsageError),
    #[error("failed to read {path}: {cause}; check the path of the settings file")]
    Unreadable { path: String, cause: String },
    /// The file is not valid TOML or JSON.
    #[error("failed to parse {path}: {cause}")]
    Unparsable { path: String, cause: String },
    #[error("failed to use {path}: unknown key `{key}`; {hint}")]
    UnknownKey { path: String, key: String, hint: String },
    #[error("failed to use `{key}` = `{value}` ({origin}): {cause}")]
    BadValue { key: String, value: String, origin: String, cause: String },
    /// A required key is not set.
    #[error(
        "failed to start: `{key}` is not set; give {flag} or put `{key}` into the file of --config"
    )]
    Missing { key: String, flag: String },
}
