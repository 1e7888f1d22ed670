//! The files of a backup: one snapshot in `state/`, its committed artifacts as `artifacts/ID`, and
//! `manifest.json`, which is written last and lists every file with its SHA-256. A backup is a
//! directory or a tar file, which may be encrypted.
//!
//! The backup of an embedded service has the same form, without artifacts.
//!
//! A backup may come from anywhere. Reading it never leaves its folder.

#[cfg(feature = "archive")]
mod archive;
mod error;
mod manifest;

#[cfg(feature = "archive")]
pub use archive::{Opened, open, pack};
pub use error::BackupError;
pub use manifest::{
    ARTIFACTS, FORMAT_MAX, FileDigest, Kept, MANIFEST, Manifest, STATE, StateFile, artifact,
    is_backup,
};
