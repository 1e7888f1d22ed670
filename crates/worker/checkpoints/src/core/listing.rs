//! What one member has changed in its folder, compared with the snapshot that it was given.

use std::collections::BTreeMap;
use std::ops::Not;

use serde::{Deserialize, Serialize};

/// A file, folder or link. Two equal entries of a path have the same content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub kind: Kind,
    /// The permission bits.
    pub mode: u32,
    /// Its mtime, in Unix nanoseconds.
    pub modified_ns: i64,
    /// Its ctime, which no program can set.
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
    /// Returns the size of a file, and `None` for a folder or link.
    pub fn file_bytes(&self) -> Option<u64> {
        match self.kind {
            Kind::File { bytes } => Some(bytes),
            Kind::Folder | Kind::Link { .. } => None,
        }
    }
}

/// What the bytes of a file say about its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    #[default]
    Unknown,
    /// Valid JSON, or a zip archive with its directory. `torch.save` writes such archives.
    Whole,
    /// A zip archive without its directory.
    Torn,
}

/// What a member has seen of a path over time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Signs {
    /// A process has it open for writing.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_open: bool,
    /// It hasn't changed for the quiet time, while the program was running.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_quiet: bool,
    /// The program has written it to its end at least twice.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_rewritten: bool,
    /// It was there before the program started, but isn't from the snapshot.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_inherited: bool,
    pub content: Content,
    /// The state of a `Trainer` that names a best checkpoint.
    #[serde(skip_serializing_if = "Not::not")]
    pub names_best: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub entry: Entry,
    pub signs: Signs,
}

/// The changes of one member since its program started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    pub written: BTreeMap<String, Written>,
    /// Paths that are gone with all below them, and when the member noticed it, in Unix
    /// nanoseconds.
    pub deleted: BTreeMap<String, i64>,
}
