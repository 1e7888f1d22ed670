//! What the members of a gang tell each other. Each message replaces the one before it, so a reader
//! may miss any but the last.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::listing::Listing;
use super::manifest::Stored;

/// The state of a member's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Program {
    /// It runs, or is ready to.
    #[default]
    Running,
    Succeeded,
    /// It has failed or was stopped, at this time in Unix nanoseconds.
    Interrupted(i64),
}

/// From a member to the coordinator. The first one says that its folder is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The real absolute path of its checkpoint folder.
    pub root: String,
    /// Equal for members that share the folder's storage.
    pub storage: String,
    pub program: Program,
    /// Its program has opened a file of the restored snapshot for reading.
    pub has_resumed: bool,
    pub listing: Listing,
    /// To the newest order that it has seen.
    pub answer: Option<Answer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// That of the order.
    pub serial: u64,
    /// From after the member has copied its files.
    pub listing: Listing,
    pub upload: Upload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upload {
    Running,
    /// The files that are durable, by their paths.
    Done(BTreeMap<String, Stored>),
    /// With the reason.
    Failed(String),
}

/// From the coordinator to all members. The first one lets them start their programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A free port on the first member, at which torchrun's agents meet.
    pub port: u16,
    pub order: Option<Order>,
    /// Paths that the newest snapshot no longer has. Members delete their remnants, unless those
    /// were written after this time, in Unix nanoseconds.
    pub deleted: BTreeMap<String, i64>,
    pub end: Option<End>,
}

/// Asks all members to copy files, list their folders again, and upload the copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub serial: u64,
    /// By rank.
    pub wanted: BTreeMap<u32, Vec<Wanted>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wanted {
    pub path: String,
    pub bytes: u64,
    /// A log or the like isn't. It is skipped if it can't be copied.
    pub is_required: bool,
}

/// Says that no more snapshots follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum End {
    /// All programs have succeeded, and all their files are stored.
    Complete,
    /// Has the rank that failed first, or `None` if a member was lost. That rank reports first,
    /// because it probably caused the other failures.
    Interrupted(Option<u32>),
}
