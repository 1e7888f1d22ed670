//! What a file system says about a path.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use serde::{Deserialize, Serialize};

/// A file, folder or link. Two equal entries of a path have the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub kind: Kind,
    /// The permission bits.
    pub mode: u32,
    /// Its mtime, in Unix nanoseconds.
    pub modified_ns: i64,
    /// Its ctime, which no program can set. Only those of one disk can be compared.
    pub changed_ns: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    File { bytes: u64 },
    Folder,
    Link { target: String },
}

impl Entry {
    pub const NS_PER_S: i64 = 1_000_000_000;

    pub fn new(kind: Kind, metadata: &Metadata) -> Self {
        let in_ns = |s: i64, ns: i64| s.saturating_mul(Self::NS_PER_S).saturating_add(ns);
        Self {
            kind,
            mode: metadata.mode() & 0o777,
            modified_ns: in_ns(metadata.mtime(), metadata.mtime_nsec()),
            changed_ns: in_ns(metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Returns that of a folder that exists only because of its content.
    pub fn plain_folder() -> Self {
        Self { kind: Kind::Folder, mode: 0o755, modified_ns: 0, changed_ns: 0 }
    }

    /// Returns the size of a file, and `None` for a folder or link.
    pub fn file_bytes(&self) -> Option<u64> {
        match self.kind {
            Kind::File { bytes } => Some(bytes),
            Kind::Folder | Kind::Link { .. } => None,
        }
    }
}
