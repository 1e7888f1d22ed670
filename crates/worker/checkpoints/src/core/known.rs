//! Remembers the content of restored files, so that the next restore needn't hash them.
//!
//! A file that this member has written needs no such note. The snapshot has its very entry.

use std::collections::BTreeMap;

use raftgrid_trees::{Digest, Entry, Stored, Tree};
use serde::{Deserialize, Serialize};

use super::listing::Entries;
use super::restore::Steps;

/// The entry that each file has on this disk, and the digests of its pieces.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct KnownFiles(BTreeMap<String, (Entry, Vec<Digest>)>);

impl KnownFiles {
    /// `present` is the folder after these steps. Only the files that they have stamped were
    /// verified. Another one may be a person's, with other bytes.
    pub fn after_restore(restored: &Tree, steps: &Steps, present: &Entries) -> Self {
        let on_disk = |(path, _): &(String, Entry)| {
            let stored = restored.entries.get(path)?;
            let entry = present.get(path).filter(|it| it.file_bytes().is_some())?.clone();
            let is_restored = entry.kind == stored.entry.kind && entry != stored.entry;
            is_restored.then(|| (path.clone(), (entry, digests(stored).collect())))
        };
        Self(steps.stamp.iter().filter_map(on_disk).collect())
    }

    /// Whether a file that has this entry is known to have the content of `wanted`.
    pub fn has_content(&self, path: &str, entry: &Entry, wanted: &Stored) -> bool {
        let Some((known, content)) = self.0.get(path) else { return false };
        known == entry && digests(wanted).eq(content.iter().copied())
    }
}

fn digests(stored: &Stored) -> impl Iterator<Item = Digest> {
    stored.pieces.iter().map(|piece| piece.digest)
}
