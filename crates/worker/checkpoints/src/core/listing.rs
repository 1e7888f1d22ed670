//! What one member has changed in its folder, compared with the snapshot that it was given.

use std::collections::BTreeMap;
use std::ops::Not;

use raftgrid_trees::Entry;
use serde::{Deserialize, Serialize};

/// A reading of a member's Lamport clock. The clock ticks with each change that the member sees.
pub type Stamp = u64;

/// A vector clock: for each rank, the newest stamp of which a member has heard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen(pub Vec<Stamp>);

impl Seen {
    /// Whether this change of a rank has certainly happened before.
    pub fn includes(&self, rank: u32, stamp: Stamp) -> bool {
        self.0.get(rank as usize).is_some_and(|newest| stamp <= *newest)
    }
}

/// The content of a folder, by path.
pub type Entries = BTreeMap<String, Entry>;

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
    /// When it had rested for the quiet time, while the program was running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quiet_at: Option<Stamp>,
    /// The program has written an earlier file with the same shape to its end.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_repeated: bool,
    /// A log that is large, or changes again and again. Until it rests, its entry has only its
    /// size, rounded up.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_growing: bool,
    /// It was there before the program started, but isn't from the snapshot.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_inherited: bool,
    pub content: Content,
    /// The name of the checkpoint that this file calls the best one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub best: Option<String>,
    /// The settings of a `Trainer` in which all ranks read files that only rank 0 writes.
    #[serde(skip_serializing_if = "Not::not")]
    pub loads_best: bool,
    /// A renamed or copied folder of the snapshot, of which this member got only its own files.
    #[serde(skip_serializing_if = "Not::not")]
    pub is_partial: bool,
}

/// Where a path was before the program renamed or copied a folder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// At which it was written or restored.
    pub path: String,
    pub is_copy: bool,
    /// It has the content of the snapshot's file there.
    pub is_restored: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    pub entry: Entry,
    pub signs: Signs,
    /// When the member found it so, at this path.
    pub at: Stamp,
    /// When its content was written. A rename keeps it, and so does a path with a step in it.
    pub born: Stamp,
    /// How often this attempt had written its path, or that of its origin. Of a renamed folder: how
    /// often its origin was renamed. `None` if the member can't count.
    pub writes: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The changes of one member since its program started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing {
    /// Its newest stamp so far.
    pub clock: Stamp,
    pub written: BTreeMap<String, Written>,
    /// Folders and restored files that were deleted or renamed, with what came before that. The
    /// program may have made them again since.
    pub deleted: BTreeMap<String, Seen>,
    /// Restored files that have got other content, with what came before that.
    pub replaced: BTreeMap<String, Seen>,
    /// Restored files that the program has read long after its start.
    pub late_reads: BTreeMap<String, Stamp>,
    /// How often the program has written files of each shape, also those that are gone.
    pub shapes: BTreeMap<String, u32>,
}

/// The listing of each disk, by the lowest rank that uses it.
pub(super) type Listings = BTreeMap<u32, Listing>;
