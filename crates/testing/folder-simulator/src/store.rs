//! The replicas: they keep the last snapshots, and delete other chunks when they are told to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftgrid_trees::limits::CHUNK_BYTES;
use raftgrid_trees::{Digest, Piece, Stored, Tree};

use crate::disk::Tag;

pub(crate) const SNAPSHOTS_KEPT: usize = 3;

#[derive(Default)]
pub(crate) struct Store {
    /// The content and size of each chunk that ever was, by its id.
    contents: Vec<(Tag, u64)>,
    /// The ids of those that exist, by their names.
    chunks: BTreeMap<String, u64>,
    snapshots: VecDeque<Tree>,
    pub(crate) full_until_ms: u64,
}

impl Store {
    pub(crate) fn has(&self, name: &str) -> bool {
        self.chunks.contains_key(name)
    }

    pub(crate) fn put(&mut self, name: String, tag: Tag, bytes: u64) -> Vec<Piece> {
        let digest = Digest::of(name.as_bytes());
        let chunk = *self.chunks.entry(name).or_insert_with(|| {
            self.contents.push((tag, bytes));
            self.contents.len() as u64 - 1
        });
        let piece = |offset: u64| {
            let bytes = (bytes - offset).min(CHUNK_BYTES as u64) as u32;
            Piece { chunk, offset, bytes, digest }
        };
        (0..bytes).step_by(CHUNK_BYTES).map(piece).collect()
    }

    pub(crate) fn tag(&self, stored: &Stored) -> Option<Tag> {
        Some(self.contents[stored.pieces.first()?.chunk as usize].0)
    }

    pub(crate) fn newest(&self) -> Option<&Tree> {
        self.snapshots.back()
    }

    /// Returns false if one of its chunks is missing.
    pub(crate) fn commit(&mut self, tree: &Tree) -> bool {
        if !tree.chunk_ids().is_subset(&self.chunks.values().copied().collect()) {
            return false;
        }
        self.snapshots.push_back(tree.clone());
        self.snapshots.drain(..self.snapshots.len().saturating_sub(SNAPSHOTS_KEPT));
        self.discard();
        true
    }

    pub(crate) fn discard(&mut self) {
        let used = BTreeSet::from_iter(self.snapshots.iter().flat_map(Tree::chunk_ids));
        self.chunks.retain(|_, id| used.contains(id));
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.chunks.values().map(|id| self.contents[*id as usize].1).sum()
    }
}
