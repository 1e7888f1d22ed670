//! The content of a folder or a file. docs/internals/storage-format.md says how it is stored.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;

use raftgrid_os::digest::Hasher;
use raftgrid_proto::outputs::variant_name;

use crate::entry::{Entry, Kind};
use crate::error::TreeError;
use crate::limits::{ENTRIES_MAX, PATH_BYTES_MAX, PIECE_BYTES_MAX, TREE_BYTES_MAX};
use crate::paths;
use crate::piece::Piece;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    pub entry: Entry,
    /// The content of a file, in order.
    pub pieces: Vec<Piece>,
    /// The member of a gang that has written it.
    pub writer: u32,
    /// When it did, on its Lamport clock. The clocks of an attempt begin above all these stamps.
    pub born: u64,
    /// What other members have written at the same path.
    pub variants: Vec<Stored>,
}

impl Stored {
    /// Returns one without pieces.
    pub fn new(entry: Entry, writer: u32, born: u64) -> Self {
        Self { entry, pieces: Vec::new(), writer, born, variants: Vec::new() }
    }

    /// Returns this version, and then its variants.
    pub fn all(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.variants)
    }

    pub fn without_variants(&self) -> Self {
        Self {
            variants: Vec::new(),
            entry: self.entry.clone(),
            pieces: self.pieces.clone(),
            ..*self
        }
    }

    /// Whether both have the same bytes, in whatever chunks.
    pub fn has_content_of(&self, other: &Self) -> bool {
        let digest = |piece: &Piece| piece.digest;
        self.entry.kind == other.entry.kind
            && self.pieces.iter().map(digest).eq(other.pieces.iter().map(digest))
    }

    /// Returns the variants with other content.
    pub fn conflicts(&self) -> impl Iterator<Item = &Self> {
        self.variants.iter().filter(|variant| !variant.has_content_of(self))
    }

    /// Returns each piece with its offset in the file.
    pub fn placed_pieces(&self) -> impl Iterator<Item = (u64, &Piece)> {
        self.pieces.iter().scan(0, |next: &mut u64, piece| {
            Some((std::mem::replace(next, *next + u64::from(piece.bytes)), piece))
        })
    }

    /// Whether a file has exactly these bytes. It reads the file up to the first difference.
    pub fn is_in(&self, file: &File) -> io::Result<bool> {
        if !self.is_whole() || self.entry.file_bytes() != Some(file.metadata()?.len()) {
            return Ok(false);
        }
        for (offset, piece) in self.placed_pieces() {
            if !piece.is_in(file, offset)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn is_whole(&self) -> bool {
        let bytes: u64 = self.pieces.iter().map(|piece| u64::from(piece.bytes)).sum();
        self.entry.file_bytes().unwrap_or_default() == bytes
            && self.pieces.iter().all(|piece| (1..=PIECE_BYTES_MAX).contains(&piece.bytes))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// The name of the top folder in its tar form, or "" for none.
    pub name: String,
    /// The absolute path that a checkpoint folder had. Only such a tree has the next fields, too.
    pub root: String,
    /// The processes that wrote it: those of torchrun, or else the members of the gang.
    pub ranks: u32,
    /// Names the disk of the first member. If it is empty, the writers are unknown.
    pub storage: String,
    /// The path of the newest checkpoint. `None` if the folder has only other files.
    pub newest: Option<String>,
    /// The path of the checkpoint that the newest one names as the best.
    pub best: Option<String>,
    pub entries: BTreeMap<String, Stored>,
}

impl Tree {
    /// Fails if a path leads out of the tree or through a link, or if a file lacks pieces.
    pub fn check(&self) -> Result<(), TreeError> {
        self.check_limits()?;
        let mut all_paths = self.entries.keys().chain(&self.newest).chain(&self.best);
        if let Some(path) = all_paths.find(|path| !self.is_inside(path)) {
            return Err(TreeError::Path(path.clone()));
        }
        if self.name.contains('/') || !(self.name.is_empty() || is_plain(&self.name)) {
            return Err(TreeError::Path(self.name.clone()));
        }
        match self.entries.iter().find(|(_, stored)| !stored.all().all(Stored::is_whole)) {
            Some((path, _)) => Err(TreeError::Size(path.clone())),
            None => Ok(()),
        }
    }

    /// It needs no pieces, so call it before the upload.
    pub fn check_limits(&self) -> Result<(), TreeError> {
        if self.all_versions().count() > ENTRIES_MAX {
            return Err(TreeError::TooManyEntries(ENTRIES_MAX));
        }
        if self.total_bytes() > TREE_BYTES_MAX { Err(TreeError::TooLarge) } else { Ok(()) }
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
        is_plain(path) && self.entries.get(parent).is_some_and(|it| it.entry.kind == Kind::Folder)
    }

    /// Adds the folders above its paths that it lacks.
    pub fn add_missing_folders(&mut self) {
        let above = self.entries.keys().flat_map(|path| paths::ancestors(path));
        let missing = above.filter(|folder| !self.entries.contains_key(*folder));
        for folder in BTreeSet::from_iter(missing.map(str::to_owned)) {
            self.entries.insert(folder, Stored::new(Entry::plain_folder(), 0, 0));
        }
    }

    /// Returns the folder that a member gets: where several have written a path, it gets its own.
    pub fn of_member(&self, rank: u32) -> Self {
        let mut own = self.clone();
        for stored in own.entries.values_mut().filter(|stored| !stored.variants.is_empty()) {
            let variant = stored.variants.iter().find(|variant| variant.writer == rank);
            *stored = variant.unwrap_or(stored).without_variants();
        }
        own
    }

    /// Returns the folder for a reader outside the gang. A file of another member with other
    /// content is beside that of the lowest rank, unless the tree is one file.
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
        part.best.take_if(|best| !kept.contains(best.as_str()));
        part
    }

    pub fn newest_stamp(&self) -> u64 {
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

    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.all_versions().flat_map(|stored| &stored.pieces)
    }

    /// Returns the artifacts with the bytes of its files.
    pub fn chunk_ids(&self) -> BTreeSet<u64> {
        self.pieces().map(|piece| piece.chunk).collect()
    }

    /// Returns a BLAKE3 of its name, paths, contents and permissions. Times and chunks don't count.
    pub fn content_digest(&self) -> [u8; 32] {
        let mut hasher = Hasher::blake3();
        let mut add = |field: &[u8]| {
            hasher.update(&(field.len() as u64).to_le_bytes());
            hasher.update(field);
        };
        add(self.name.as_bytes());
        for (path, all) in &self.entries {
            for stored in all.all() {
                let (tag, content) = match &stored.entry.kind {
                    Kind::File { .. } => {
                        (0, stored.pieces.iter().flat_map(|it| *it.digest.as_bytes()).collect())
                    }
                    Kind::Folder => (1, Vec::new()),
                    Kind::Link { target } => (2, target.clone().into_bytes()),
                };
                add(path.as_bytes());
                add(&[tag]);
                add(&stored.entry.mode.to_le_bytes());
                add(&content);
            }
        }
        hasher.digest()
    }
}

/// Two plain paths that differ are also different on a disk.
fn is_plain(path: &str) -> bool {
    path.len() <= PATH_BYTES_MAX
        && !path.contains('\0')
        && path.split('/').all(|part| !matches!(part, "" | "." | ".."))
        && (path.is_ascii() || paths::of_os(&paths::to_os(path)) == path)
}
