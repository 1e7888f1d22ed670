//! What the members of a gang tell each other. Each message replaces the one before it, so a reader
//! may miss any but the last.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_trees::{Entry, Piece};
use serde::{Deserialize, Serialize};

use super::listing::{Listing, Seen};

/// The state of a member's program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Program {
    /// It runs, or is ready to.
    #[default]
    Running,
    Succeeded,
    /// It has failed or was stopped.
    Interrupted,
}

/// What a member has restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The real absolute path of the checkpoint folder, for the first member of a machine.
    pub root: String,
    /// Equal for members that share the folder's storage.
    pub storage: String,
    /// The path in the folder from which the program should resume.
    pub newest: Option<String>,
}

/// From a member to the coordinator. The first one says that its folder is restored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub start: Start,
    pub program: Program,
    /// Of an interrupted program: what the member had heard while the program still ran.
    pub seen_while_running: Seen,
    /// Its program has opened a file of the restored snapshot for reading.
    pub has_resumed: bool,
    pub listing: Listing,
    /// To the newest order that it has seen.
    pub answer: Option<Answer>,
}

impl Report {
    /// Whether they differ at most in their answers.
    pub(super) fn has_same_folder(&self, other: &Self) -> bool {
        let Self { start, program, seen_while_running, has_resumed, listing, answer: _ } = self;
        (start, program, has_resumed) == (&other.start, &other.program, &other.has_resumed)
            && (seen_while_running, listing) == (&other.seen_while_running, &other.listing)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// That of the order.
    pub serial: u64,
    /// From after the member has copied or opened its files.
    pub listing: Listing,
    pub upload: Upload,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upload {
    Running,
    /// The files that are durable, by their paths.
    Done(BTreeMap<String, Uploaded>),
    /// With the reason.
    Failed(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uploaded {
    pub entry: Entry,
    pub pieces: Vec<Piece>,
}

/// From the coordinator to all members. The first one lets them start their programs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// A free port on the first member, at which torchrun's agents meet.
    pub port: u16,
    /// The clocks of the reports from which this plan follows.
    pub seen: Seen,
    /// This attempt has completed a checkpoint.
    pub has_saved: bool,
    pub order: Option<Order>,
    /// By rank: checkpoints that the program has deleted on another machine, and has replaced by
    /// later ones.
    pub remnants: BTreeMap<u32, BTreeSet<String>>,
    pub end: Option<End>,
}

/// Asks all members to copy or open files, list their folders again, and upload the files.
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
    /// Otherwise it is skipped if it can't be read.
    pub is_required: bool,
    /// It is a log. Its beginning is still right when it has grown.
    pub is_growing: bool,
    /// The program will hardly write this path again, so the file needs no copy.
    pub is_lasting: bool,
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
