//! Stores the entries of a tree as a tree of pages.
//!
//! The paths decide where a page ends. So a change leaves the other pages as they are, and a commit
//! costs as much as its changes.

use std::collections::BTreeSet;

use protobuf::Message;
use raftgrid_proto::v1::{
    TreeHeader, TreePage, TreePiece, TreeRecord, TreeRecord_oneof_kind as RecordKind,
};

use crate::entry::{Entry, Kind};
use crate::error::TreeError;
use crate::limits::{PAGE_ITEMS, PAGE_ITEMS_MAX, PAGE_LEVELS_MAX, RECORD_PIECES_MAX};
use crate::piece::{Digest, Piece};
use crate::tree::{Stored, Tree};

const FORMAT: u32 = 1;
/// Pages that are in memory together while a tree is read.
const PAGES_AT_ONCE: usize = 64;
/// Bytes of a page that a reader accepts: those of full records with the longest paths.
const PAGE_BYTES_MAX: u32 = 8 << 20;

#[derive(Debug)]
pub struct Page {
    pub bytes: Vec<u8>,
    /// The chunks that it keeps.
    pub references: Vec<u64>,
}

/// Returns the root. `store` stores the pages of one level, and returns them as pieces.
pub fn write<E>(
    tree: &Tree,
    mut store: impl FnMut(Vec<Page>) -> Result<Vec<Piece>, E>,
) -> Result<Page, E> {
    let records = tree.entries.iter().flat_map(|(path, all)| all.all().map(move |it| (path, it)));
    let records = records.flat_map(|(path, stored)| records_of(path, stored));
    let ends_page =
        |record: &TreeRecord| is_boundary(Digest::of(record.path.as_bytes()).as_bytes());
    let mut level: Vec<TreePage> = split(records, ends_page, |record| record.pieces.len())
        .map(|records| TreePage { records: records.into(), ..TreePage::default() })
        .collect();
    while level.len() > 1 {
        let pages = store(level.iter().map(encode).collect())?;
        level = split(pages.iter().map(encode_piece), |page| is_boundary(&page.digest), |_| 0)
            .map(|pages| TreePage { pages: pages.into(), ..TreePage::default() })
            .collect();
    }
    let mut root = level.pop().unwrap_or_default();
    root.set_header(TreeHeader {
        format: FORMAT,
        name: tree.name.clone(),
        root: tree.root.clone(),
        ranks: tree.ranks,
        storage: tree.storage.clone(),
        newest: tree.newest.iter().cloned().collect(),
        best: tree.best.iter().cloned().collect(),
        ..TreeHeader::default()
    });
    Ok(encode(&root))
}

fn is_boundary(digest: &[u8]) -> bool {
    digest.first().is_some_and(|byte| u64::from(*byte).is_multiple_of(PAGE_ITEMS))
}

/// Groups items into pages. Each but the last has several, so that each level is shorter.
fn split<T>(
    mut items: impl Iterator<Item = T>,
    ends_page: impl Fn(&T) -> bool,
    pieces_of: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    const ITEMS_MIN: usize = 16;
    std::iter::from_fn(move || {
        let mut page = Vec::new();
        let mut pieces = 0;
        for item in items.by_ref() {
            pieces += pieces_of(&item);
            let is_last = page.len() >= ITEMS_MIN && ends_page(&item);
            page.push(item);
            if is_last || page.len() == PAGE_ITEMS_MAX || pieces >= 2 * RECORD_PIECES_MAX {
                break;
            }
        }
        (!page.is_empty()).then_some(page)
    })
}

fn records_of(path: &str, stored: &Stored) -> Vec<TreeRecord> {
    let Stored { entry, writer, born, .. } = stored;
    let mut parts = stored.pieces.chunks(RECORD_PIECES_MAX);
    let record = |kind, pieces: &[Piece]| TreeRecord {
        path: path.to_owned(),
        kind: Some(kind),
        pieces: pieces.iter().map(encode_piece).collect(),
        ..TreeRecord::default()
    };
    let kind = match &entry.kind {
        Kind::File { bytes } => RecordKind::file_bytes(*bytes),
        Kind::Folder => RecordKind::folder(true),
        Kind::Link { target } => RecordKind::link_target(target.clone()),
    };
    let first = TreeRecord {
        mode: entry.mode,
        modified_ns: entry.modified_ns,
        changed_ns: entry.changed_ns,
        writer: *writer,
        born: *born,
        ..record(kind, parts.next().unwrap_or_default())
    };
    let rest = parts.map(|pieces| record(RecordKind::continues(true), pieces));
    std::iter::once(first).chain(rest).collect()
}

fn encode(page: &TreePage) -> Page {
    let pieces = page.records.iter().flat_map(|record| &record.pieces).chain(&page.pages);
    let references = BTreeSet::from_iter(pieces.map(|piece| piece.chunk));
    let bytes = page.write_to_bytes().expect("it has no required field");
    Page { bytes, references: references.into_iter().collect() }
}

fn encode_piece(piece: &Piece) -> TreePiece {
    TreePiece {
        chunk: piece.chunk,
        offset: piece.offset,
        bytes: piece.bytes,
        digest: piece.digest.as_bytes().to_vec(),
        is_sha256: matches!(piece.digest, Digest::Sha256(_)),
        ..TreePiece::default()
    }
}

fn decode_piece(piece: &TreePiece) -> Result<Piece, TreeError> {
    let digest = piece.digest.as_slice().try_into();
    let digest = digest.map_err(|_| TreeError::Malformed("a digest doesn't have 32 bytes"))?;
    let digest = if piece.is_sha256 { Digest::Sha256(digest) } else { Digest::Blake3(digest) };
    Ok(Piece { chunk: piece.chunk, offset: piece.offset, bytes: piece.bytes, digest })
}

/// Returns a checked tree. `fetch` returns the verified bytes of some pages.
pub fn read<E: From<TreeError>>(
    root: &[u8],
    entries_max: usize,
    mut fetch: impl FnMut(&[Piece]) -> Result<Vec<Vec<u8>>, E>,
) -> Result<Tree, E> {
    let mut root = parse(root)?;
    let mut builder = Builder::new(root.take_header(), entries_max)?;
    let mut level = builder.add(root)?;
    for _ in 0..PAGE_LEVELS_MAX {
        for pages in std::mem::take(&mut level).chunks(PAGES_AT_ONCE) {
            for bytes in fetch(pages)? {
                level.extend(builder.add(parse(&bytes)?)?);
            }
        }
    }
    if !level.is_empty() {
        return Err(TreeError::Malformed("its pages have too many levels").into());
    }
    builder.tree.check()?;
    Ok(builder.tree)
}

fn parse(bytes: &[u8]) -> Result<TreePage, TreeError> {
    TreePage::parse_from_bytes(bytes).map_err(|error| TreeError::Unreadable(error.to_string()))
}

/// Collects records. Pages can name each other many times, so it counts all that it gets.
struct Builder {
    tree: Tree,
    entries_max: usize,
    items: usize,
    pieces: usize,
    path_bytes: usize,
}

impl Builder {
    fn new(mut header: TreeHeader, entries_max: usize) -> Result<Self, TreeError> {
        match header.format {
            FORMAT => {}
            0 => return Err(TreeError::Malformed("its root has no header")),
            newer => return Err(TreeError::NewerFormat(newer)),
        }
        let tree = Tree {
            newest: header.newest.pop(),
            best: header.best.pop(),
            name: header.name,
            root: header.root,
            ranks: header.ranks,
            storage: header.storage,
            ..Tree::default()
        };
        Ok(Self { tree, entries_max, items: 0, pieces: 0, path_bytes: 0 })
    }

    /// Returns the pages that this one names.
    fn add(&mut self, page: TreePage) -> Result<Vec<Piece>, TreeError> {
        self.items += page.records.len() + page.pages.len();
        for record in &page.records {
            self.pieces += record.pieces.len();
            self.path_bytes += record.path.len() + record.get_link_target().len();
        }
        let most = self.entries_max;
        if self.items > most + most / 8 || self.pieces > 4 * most || self.path_bytes > 512 * most {
            return Err(TreeError::TooManyEntries(most));
        }
        if page.pages.iter().any(|page| page.bytes > PAGE_BYTES_MAX) {
            return Err(TreeError::Malformed("a page is too large"));
        }
        page.records.into_iter().try_for_each(|record| self.add_record(record))?;
        page.pages.iter().map(decode_piece).collect()
    }

    fn add_record(&mut self, record: TreeRecord) -> Result<(), TreeError> {
        let pieces = record.pieces.iter().map(decode_piece).collect::<Result<Vec<_>, _>>()?;
        let known = self.tree.entries.get_mut(&record.path);
        let kind = match record.kind {
            Some(RecordKind::file_bytes(bytes)) => Kind::File { bytes },
            Some(RecordKind::folder(_)) => Kind::Folder,
            Some(RecordKind::link_target(target)) => Kind::Link { target },
            Some(RecordKind::continues(_)) => {
                let known = known.ok_or(TreeError::Malformed("a record continues nothing"))?;
                match known.variants.last_mut() {
                    Some(variant) => variant.pieces.extend(pieces),
                    None => known.pieces.extend(pieces),
                }
                return Ok(());
            }
            None => return Err(TreeError::Malformed("a record has no kind")),
        };
        let TreeRecord { mode, modified_ns, changed_ns, writer, born, .. } = record;
        let entry = Entry { kind, mode: mode & 0o777, modified_ns, changed_ns };
        let stored = Stored { pieces, ..Stored::new(entry, writer, born) };
        match known {
            Some(known) => known.variants.push(stored),
            None => drop(self.tree.entries.insert(record.path, stored)),
        }
        Ok(())
    }
}
