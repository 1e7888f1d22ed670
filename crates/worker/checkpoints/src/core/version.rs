//! One member's version of a path in the merged folder.

use std::collections::BTreeMap;

use raftgrid_trees::{Entry, Stored};

use super::listing::{Origin, Signs, Written};

/// Where the bytes of a version are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// On its writer's disk, at this path. It differs from the merged one if another member has
    /// renamed the folder.
    Disk(String),
    Snapshot,
    /// Its writer has overwritten it, although another member had renamed or copied its folder.
    Lost,
}

#[derive(Clone, Debug)]
pub(super) struct Version {
    /// It has pieces only if they are in a snapshot.
    pub(super) stored: Stored,
    pub(super) source: Source,
    pub(super) signs: Signs,
    pub(super) writes: Option<u32>,
    pub(super) origin: Option<Origin>,
    /// The newest snapshot doesn't have it at this path.
    pub(super) is_unstored: bool,
    /// The newest snapshot has some version of this path.
    pub(super) is_known: bool,
}

/// The versions of each path, ordered by their writers. No list is empty.
pub(super) type Versions = BTreeMap<String, Vec<Version>>;

impl Version {
    pub(super) fn on_disk(path: &str, written: &Written, writer: u32) -> Self {
        Self {
            source: Source::Disk(path.to_owned()),
            signs: written.signs.clone(),
            writes: written.writes,
            origin: written.origin.clone(),
            ..Self::in_snapshot(&Stored::new(written.entry.clone(), writer, written.born))
        }
    }

    pub(super) fn in_snapshot(stored: &Stored) -> Self {
        Self {
            stored: stored.without_variants(),
            source: Source::Snapshot,
            signs: Signs::default(),
            writes: Some(0),
            origin: None,
            is_unstored: false,
            is_known: true,
        }
    }

    pub(super) fn entry(&self) -> &Entry {
        &self.stored.entry
    }

    pub(super) fn writer(&self) -> u32 {
        self.stored.writer
    }

    /// Whether this attempt has written it.
    pub(super) fn is_written(&self) -> bool {
        self.source != Source::Snapshot && !self.signs.is_inherited
    }

    /// Whether this attempt has put it here, and the newest snapshot doesn't have it.
    pub(super) fn is_new(&self) -> bool {
        self.is_unstored && !self.signs.is_inherited
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.signs.quiet_at.is_some() || self.source == Source::Snapshot
    }

    /// Whether both are on one disk, and this one was begun later.
    pub(super) fn follows(&self, other: &Self) -> bool {
        let is_rewritten = other.writes > Some(1) || other.is_known;
        let is_later = !is_rewritten || self.signs.is_open || !self.precedes(other);
        self.writer() == other.writer() && self.stored.born > other.stored.born && is_later
    }

    /// Whether both are on one disk, and this one has changed first. A tie counts.
    pub(super) fn precedes(&self, other: &Self) -> bool {
        self.writer() == other.writer() && self.entry().changed_ns <= other.entry().changed_ns
    }
}
