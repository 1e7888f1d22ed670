//! The replicas: they keep the last snapshots, and delete other chunks when they are told to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftgrid_checkpoints::core::manifest::{Chunk, Manifest, Stored};

use crate::disk::Tag;

pub(crate) const SNAPSHOTS_KEPT: usize = 3;

#[derive(Default)]
pub(crate) struct Store {
    /// The content and size of each chunk that ever was, by its id.
    contents: Vec<(Tag, u64)>,
    /// The ids of those that exist, by their names.
    chunks: BTreeMap<String, u64>,
    snapshots: VecDeque<Manifest>,
    pub(crate) full_until_ms: u64,
}

impl Store {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.chunks.contains_key(name)
    }

    pub(crate) fn put(&mut self, name: String, tag: Tag, bytes: u64) -> Chunk {
        let artifact_id = *self.chunks.entry(name.clone()).or_insert_with(|| {
            self.contents.push((tag, bytes));
            self.contents.len() as u64 - 1
        });
        Chunk { artifact_id, sha256: name }
    }

    pub(crate) fn tag(&self, stored: &Stored) -> Option<Tag> {
        Some(self.contents[stored.chunks.first()?.artifact_id as usize].0)
    }

    pub(crate) fn newest(&self) -> Option<&Manifest> {
        self.snapshots.back()
    }

    /// Returns false if one of its chunks is missing.
    pub(crate) fn commit(&mut self, manifest: &Manifest) -> bool {
        if !manifest.chunk_ids().is_subset(&self.chunks.values().copied().collect()) {
            return false;
        }
        self.snapshots.push_back(manifest.clone());
        self.snapshots.drain(..self.snapshots.len().saturating_sub(SNAPSHOTS_KEPT));
        self.discard();
        true
    }

    pub(crate) fn discard(&mut self) {
        let used = BTreeSet::from_iter(self.snapshots.iter().flat_map(Manifest::chunk_ids));
        self.chunks.retain(|_, id| used.contains(id));
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.values().map(|id| self.contents[*id as usize].1).sum()
    }
}
