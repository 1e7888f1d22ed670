//! Reads a tree as one stream of bytes, for programs that don't know trees: as a tar file, or as
//! the file that is its root.

use std::io;

use tar::{EntryType, Header};

use crate::entry::{Entry, Kind};
use crate::error::TreeError;
use crate::paths;
use crate::piece::Piece;
use crate::tree::Tree;

const BLOCK_BYTES: u64 = 512;

enum Part {
    /// Of the entry with this position.
    Header(usize),
    Piece(Piece),
    Zeros,
}

/// What a stream has at some offset.
pub enum Bytes {
    Here(Vec<u8>),
    /// This range of a chunk.
    InChunk {
        chunk: u64,
        offset: u64,
        bytes: usize,
    },
}

pub struct TarForm {
    /// With their paths in the tar file.
    entries: Vec<(String, Entry)>,
    /// With their offsets.
    parts: Vec<(u64, Part)>,
    total_bytes: u64,
}

impl TarForm {
    pub fn new(tree: &Tree) -> Result<Self, TreeError> {
        let mut form = Self { entries: Vec::new(), parts: Vec::new(), total_bytes: 0 };
        if let Some(file) = tree.entries.get("").filter(|root| root.entry.kind != Kind::Folder) {
            file.pieces.iter().for_each(|piece| form.push(Part::Piece(*piece), piece.bytes.into()));
            return Ok(form);
        }
        for (path, stored) in tree.with_all_variants().entries {
            let path =
                if path.is_empty() { tree.name.clone() } else { paths::join(&tree.name, &path) };
            if path.is_empty() {
                continue;
            }
            form.push(Part::Header(form.entries.len()), header(&path, &stored.entry)?.len() as u64);
            stored.pieces.iter().for_each(|it| form.push(Part::Piece(*it), it.bytes.into()));
            form.push(
                Part::Zeros,
                form.total_bytes.next_multiple_of(BLOCK_BYTES) - form.total_bytes,
            );
            form.entries.push((path, stored.entry));
        }
        // Two empty blocks end a tar file.
        form.push(Part::Zeros, 2 * BLOCK_BYTES);
        Ok(form)
    }

    fn push(&mut self, part: Part, bytes: u64) {
        self.parts.extend((bytes > 0).then_some((self.total_bytes, part)));
        self.total_bytes += bytes;
    }

    pub fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns at least one byte from `offset` on, or `None` at the end.
    pub fn at(&self, offset: u64) -> Result<Option<Bytes>, TreeError> {
        if offset >= self.total_bytes {
            return Ok(None);
        }
        let next = self.parts.partition_point(|(start, _)| *start <= offset);
        let (start, part) = &self.parts[next - 1];
        let end = self.parts.get(next).map_or(self.total_bytes, |(start, _)| *start);
        let skipped = offset - start;
        let bytes = (end - offset) as usize;
        Ok(Some(match part {
            Part::Header(position) => {
                let (path, entry) = &self.entries[*position];
                Bytes::Here(header(path, entry)?.split_off(skipped as usize))
            }
            Part::Piece(piece) => {
                let offset = piece.offset.saturating_add(skipped);
                Bytes::InChunk { chunk: piece.chunk, offset, bytes }
            }
            Part::Zeros => Bytes::Here(vec![0; bytes]),
        }))
    }
}

/// A long path makes it longer than one block.
fn header(path: &str, entry: &Entry) -> Result<Vec<u8>, TreeError> {
    let mut header = Header::new_gnu();
    header.set_mode(entry.mode);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime((entry.modified_ns / Entry::NS_PER_S).try_into().unwrap_or_default());
    header.set_size(entry.file_bytes().unwrap_or_default());
    header.set_entry_type(match entry.kind {
        Kind::File { .. } => EntryType::Regular,
        Kind::Folder => EntryType::Directory,
        Kind::Link { .. } => EntryType::Symlink,
    });
    let mut builder = tar::Builder::new(Vec::new());
    let name = paths::to_os(path);
    let appended = match &entry.kind {
        Kind::Link { target } => builder.append_link(&mut header, name, paths::to_os(target)),
        Kind::File { .. } | Kind::Folder => builder.append_data(&mut header, name, io::empty()),
    };
    appended.map_err(|_| TreeError::Path(path.to_owned()))?;
    Ok(std::mem::take(builder.get_mut()))
}
