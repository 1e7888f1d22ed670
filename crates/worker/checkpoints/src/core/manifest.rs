//! The content of a snapshot. docs/internals/storage-format.md describes its JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::listing::{Entry, Kind};
use super::paths;
use super::rules::Rules;

/// A piece of a file, stored as an artifact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    pub artifact_id: u64,
    /// In hexadecimal digits.
    pub sha256: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stored {
    pub entry: Entry,
    /// Of a file, in order. Each but the last has `CHUNK_BYTES`.
    pub chunks: Vec<Chunk>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The absolute path that the checkpoint folder had.
    pub root: String,
    /// The processes that wrote it: those of torchrun, or else the members of the gang.
    pub ranks: u32,
    /// The path of the newest checkpoint. `None` if the folder has only other files.
    pub newest: Option<String>,
    pub entries: BTreeMap<String, Stored>,
}

/// Why bytes aren't a manifest.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("it is not the manifest of a snapshot: {0}")]
    Json(#[from] serde_json::Error),
    #[error("its path `{}` is not inside one of its folders", .0.escape_default())]
    Path(String),
}

impl Manifest {
    /// Reads a manifest. No path of the result leads out of the folder, or through a link.
    pub fn parse(bytes: &[u8]) -> Result<Self, ManifestError> {
        let manifest: Self = serde_json::from_slice(bytes)?;
        let mut all_paths = manifest.entries.keys().chain(&manifest.newest);
        match all_paths.find(|path| !manifest.is_inside(path)) {
            Some(path) => Err(ManifestError::Path(path.clone())),
            None => Ok(manifest),
        }
    }

    fn is_inside(&self, path: &str) -> bool {
        let Some(parent) = paths::parent(path) else {
            let is_link = |root: &Stored| matches!(root.entry.kind, Kind::Link { .. });
            return !self.entries.get(path).is_some_and(is_link);
        };
        let is_plain = path.split('/').all(|part| !matches!(part, "" | "." | ".."));
        is_plain && self.entries.get(parent).is_some_and(|above| above.entry.kind == Kind::Folder)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("all keys are text")
    }

    /// Chooses the newest checkpoint again, if the job has got a pattern that it doesn't match.
    pub fn apply_pattern(&mut self, rules: &Rules) {
        if self.newest.as_deref().is_some_and(|path| rules.matches_pattern(path)) {
            return;
        }
        let matching = self.entries.keys().filter(|path| rules.matches_pattern(path));
        let newest = matching.max_by_key(|path| (self.modified_ns(path), path.len(), *path));
        self.newest = newest.or(self.newest.as_ref()).cloned();
    }

    /// Returns the mtime of the newest file of its newest checkpoint.
    pub(super) fn newest_ns(&self) -> Option<i64> {
        self.modified_ns(self.newest.as_deref()?)
    }

    fn modified_ns(&self, top: &str) -> Option<i64> {
        let all = paths::tree(&self.entries, top).map(|(_, it)| &it.entry);
        all.filter(|entry| entry.file_bytes().is_some()).map(|entry| entry.modified_ns).max()
    }

    /// Returns the size of all files.
    pub fn total_bytes(&self) -> u64 {
        let sizes = self.entries.values().filter_map(|stored| stored.entry.file_bytes());
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the artifacts that the snapshot needs.
    pub fn chunk_ids(&self) -> BTreeSet<u64> {
        let chunks = self.entries.values().flat_map(|stored| &stored.chunks);
        chunks.map(|chunk| chunk.artifact_id).collect()
    }
}
