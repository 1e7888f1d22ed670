//! The content of a snapshot. docs/internals/storage-format.md describes its JSON.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::outputs::variant_name;
use serde::{Deserialize, Serialize};

use super::listing::{Entry, Kind, Stamp};
use super::paths;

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
    /// The member that has written it.
    #[serde(default)]
    pub writer: u32,
    /// When it did, on its Lamport clock. The clocks of an attempt begin above all these stamps.
    #[serde(default)]
    pub born: Stamp,
    /// What other members have written at the same path.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub variants: Vec<Stored>,
}

impl Stored {
    /// Returns one without chunks.
    pub fn new(entry: Entry, writer: u32, born: Stamp) -> Self {
        Self { entry, chunks: Vec::new(), writer, born, variants: Vec::new() }
    }

    /// Returns this version, and then its variants.
    pub fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.variants)
    }

    pub(super) fn without_variants(&self) -> Self {
        Self {
            variants: Vec::new(),
            entry: self.entry.clone(),
            chunks: self.chunks.clone(),
            ..*self
        }
    }

    /// Returns the variants with other content.
    pub fn conflicts(&self) -> impl Iterator<Item = &Self> {
        self.variants
            .iter()
            .filter(|it| it.chunks != self.chunks || it.entry.kind != self.entry.kind)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The absolute path that the checkpoint folder had.
    pub root: String,
    /// The processes that wrote it: those of torchrun, or else the members of the gang.
    pub ranks: u32,
    /// Names the disk of the first member.
    #[serde(default)]
    pub storage: String,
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
        // A member must not get a link in the place of a folder.
        let is_file = |stored: &Stored| stored.entry.file_bytes().is_some();
        let has_variants = |stored: &&Stored| !stored.variants.is_empty();
        if !self.entries.get(path).filter(has_variants).is_none_or(|it| it.all().all(is_file)) {
            return false;
        }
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

    /// Returns the folder that a member gets: where several have written a path, it gets its own.
    pub fn of_member(&self, rank: u32) -> Self {
        let mut own = self.clone();
        for stored in own.entries.values_mut() {
            let variant = stored.variants.iter().find(|variant| variant.writer == rank);
            *stored = variant.unwrap_or(stored).without_variants();
        }
        own
    }

    /// Returns the folder for a reader outside the gang. A file of another member with other
    /// content is beside that of the lowest rank, unless the checkpoint folder is one file.
    pub fn with_all_variants(&self) -> Self {
        let mut all = self.of_member(0);
        for (path, stored) in self.entries.iter().filter(|(path, _)| !path.is_empty()) {
            for variant in stored.conflicts() {
                let mut beside = variant_name(path, variant.writer);
                while all.entries.contains_key(&beside) {
                    beside = variant_name(&beside, variant.writer);
                }
                all.entries.insert(beside, variant.without_variants());
            }
        }
        all
    }

    /// Returns the part with these paths, and with the folders above them.
    pub fn with_only<'a>(&self, chosen: impl IntoIterator<Item = &'a str>) -> Self {
        let kept = BTreeSet::from_iter(chosen.into_iter().flat_map(paths::upwards));
        let mut part = self.clone();
        part.entries.retain(|path, _| kept.contains(path.as_str()));
        part.newest.take_if(|newest| !kept.contains(newest.as_str()));
        part
    }

    pub(super) fn newest_stamp(&self) -> Stamp {
        self.all_versions().map(|stored| stored.born).max().unwrap_or_default()
    }

    fn all_versions(&self) -> impl Iterator<Item = &Stored> {
        self.entries.values().flat_map(Stored::all)
    }

    /// Returns the size of all files.
    pub fn total_bytes(&self) -> u64 {
        let sizes = self.all_versions().filter_map(|stored| stored.entry.file_bytes());
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the artifacts that the snapshot needs.
    pub fn chunk_ids(&self) -> BTreeSet<u64> {
        let chunks = self.all_versions().flat_map(|stored| &stored.chunks);
        chunks.map(|chunk| chunk.artifact_id).collect()
    }
}
