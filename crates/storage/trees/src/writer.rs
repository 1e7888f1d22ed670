//! Stores files as chunks, and a tree as pages.

use std::collections::BTreeMap;
use std::io;

use raftgrid_os::parallel::try_map;
use raftgrid_proto::v1::{BeginChunkRequest, ChunkUse, CommitTree, Holder, PutArtifactResponse};

use crate::core::packing::{self, Cut};
use crate::core::pages::{self, Page};
use crate::core::queue::Direction;
use crate::error::TransferError;
use crate::limits::WINDOW_MAX;
use crate::link::{Buffers, Link, first_bytes};
use crate::piece::{Digest, Piece};
use crate::tree::Tree;
use crate::upload::store_chunk;

#[derive(Clone, Copy, Debug)]
pub struct NewFile<'a> {
    /// Its path in the tree.
    pub path: &'a str,
    pub bytes: u64,
    /// It is left out if it can't be read.
    pub is_optional: bool,
}

/// The bytes of new files.
pub trait Source: Sync {
    /// Fills `buffer` from the file with this position in the list. It must fail if the file has
    /// changed. Several threads call it, in any order.
    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

impl<F: Fn(usize, u64, &mut [u8]) -> io::Result<()> + Sync> Source for F {
    fn read(&self, file: usize, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self(file, offset, buffer)
    }
}

/// The pieces of a tree that the cluster keeps. A new tree can name them without an upload.
#[derive(Default)]
pub struct KnownPieces(BTreeMap<Digest, Piece>);

impl KnownPieces {
    pub fn of(tree: &Tree) -> Self {
        Self(tree.pieces().map(|piece| (piece.digest, *piece)).collect())
    }
}

/// The pages of the last tree that was stored. They are valid only if it was committed.
#[derive(Default)]
pub struct KnownPages(BTreeMap<Digest, Piece>);

pub struct Writer<'a> {
    pub link: Link<'a>,
    /// Keeps the chunks until the commit. The default is a writer without a lease.
    pub holder: Holder,
    /// Only their owner may read the chunks.
    pub is_private: bool,
}

impl Writer<'_> {
    /// Returns the pieces of each file, or `None` for an optional one that it couldn't read.
    pub fn files(
        &self,
        files: &[NewFile<'_>],
        source: &dyn Source,
        known: &KnownPieces,
    ) -> Result<Vec<Option<Vec<Piece>>>, TransferError> {
        let sizes = Vec::from_iter(files.iter().map(|file| (file.path, file.bytes)));
        let chunks = packing::chunks(&sizes);
        let buffers = Buffers::default();
        let read = |cut: &Cut, buffer: &mut [u8]| match source.read(cut.file, cut.offset, buffer) {
            Ok(()) => Ok(true),
            Err(_) if files[cut.file].is_optional => Ok(false),
            Err(cause) => Err(TransferError::of_file(files[cut.file].path)(cause)),
        };
        let stored = try_map(&chunks, WINDOW_MAX, |cuts: &Vec<Cut>| {
            let _permit = self.link.wait_for_turn(Direction::Up)?;
            buffers.with(|buffer| self.store_cuts(cuts, read, known, buffer))
        })?;
        let mut pieces = vec![Some(Vec::new()); files.len()];
        for (cut, piece) in chunks.iter().flatten().zip(stored.into_iter().flatten()) {
            match (piece, &mut pieces[cut.file]) {
                (Some(piece), Some(earlier)) => earlier.push(piece),
                (_, unreadable) => *unreadable = None,
            }
        }
        Ok(pieces)
    }

    /// Stores the ranges that aren't known as one chunk. `read` says whether it has read one.
    fn store_cuts(
        &self,
        cuts: &[Cut],
        read: impl Fn(&Cut, &mut [u8]) -> Result<bool, TransferError>,
        known: &KnownPieces,
        buffer: &mut Vec<u8>,
    ) -> Result<Vec<Option<Piece>>, TransferError> {
        const NEW: u64 = 0;
        let total_bytes = cuts.iter().map(|cut| cut.bytes as usize).sum();
        let buffer = first_bytes(buffer, total_bytes);
        let mut filled = 0;
        let mut pieces = Vec::new();
        for cut in cuts {
            let bytes = &mut buffer[filled..][..cut.bytes as usize];
            let digest = read(cut, bytes)?.then(|| Digest::of(bytes));
            pieces.push(digest.map(|digest| {
                known.0.get(&digest).copied().unwrap_or_else(|| {
                    let offset = filled as u64;
                    filled += cut.bytes as usize;
                    Piece { chunk: NEW, offset, bytes: cut.bytes, digest }
                })
            }));
        }
        let mut new = Vec::from_iter(pieces.iter_mut().flatten().filter(|it| it.chunk == NEW));
        let digest = match &new[..] {
            [] => None,
            [only] => Some(only.digest),
            _ => Some(Digest::of(&buffer[..filled])),
        };
        if let Some(digest) = digest {
            let chunk = self.store(&buffer[..filled], digest, ChunkUse::default())?;
            new.iter_mut().for_each(|piece| piece.chunk = chunk);
        }
        self.link.pace.proceed(total_bytes as u64)?;
        Ok(pieces)
    }

    fn store(&self, bytes: &[u8], digest: Digest, chunk: ChunkUse) -> Result<u64, TransferError> {
        let holder = Some(self.holder.clone()).into();
        let request = BeginChunkRequest {
            blake3: digest.as_bytes().to_vec(),
            total_bytes: bytes.len() as u64,
            chunk: Some(ChunkUse { holder, is_private: self.is_private, ..chunk }).into(),
            ..BeginChunkRequest::default()
        };
        store_chunk(self.link, &request, bytes).inspect(|id| self.link.pace.note_chunk(*id))
    }

    /// Stores the pages of a tree that aren't known, and returns the id of its root.
    pub fn root(&self, tree: &Tree, known: &mut KnownPages) -> Result<u64, TransferError> {
        tree.check()?;
        let old = std::mem::take(&mut known.0);
        let mut used = BTreeMap::new();
        let store_page = |Page { bytes, references }| {
            let digest = Digest::of(&bytes);
            if let Some(piece) = old.get(&digest) {
                return Ok(*piece);
            }
            let _permit = self.link.wait_for_turn(Direction::Up)?;
            let chunk =
                self.store(&bytes, digest, ChunkUse { references, ..ChunkUse::default() })?;
            Ok::<_, TransferError>(Piece { chunk, offset: 0, bytes: bytes.len() as u32, digest })
        };
        let Page { bytes, references } = pages::write(tree, |level| {
            let pieces = try_map(level, WINDOW_MAX, store_page)?;
            used.extend(pieces.iter().map(|piece| (piece.digest, *piece)));
            Ok::<_, TransferError>(pieces)
        })?;
        let root = ChunkUse { references, is_root: true, ..ChunkUse::default() };
        let id = self.store(&bytes, Digest::of(&bytes), root)?;
        known.0 = used;
        Ok(id)
    }

    /// Stores the pages of a tree, and makes it an artifact. `commit` needs only its kind, its name
    /// and what it keeps.
    pub fn commit(
        &self,
        tree: &Tree,
        commit: CommitTree,
    ) -> Result<PutArtifactResponse, TransferError> {
        self.link.store.commit_tree(&CommitTree {
            root: self.root(tree, &mut KnownPages::default())?,
            holder: Some(self.holder.clone()).into(),
            tree_bytes: tree.total_bytes(),
            tree_digest: tree.content_digest().to_vec(),
            ..commit
        })
    }
}
