//! Converts the other forms of a stored folder, so that the rest of the code knows only trees.
//!
//! Before format 5, a snapshot was a JSON manifest, and any other folder a tar file. Programs
//! without this crate still upload tar files.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::path::{Component, Path, PathBuf};

use serde::Deserialize;
use tar::EntryType;

use crate::entry::{Entry, Kind};
use crate::error::TreeError;
use crate::limits::{CHUNK_BYTES, ENTRIES_MAX, IMPLIED_PATH_BYTES_MAX, PIECE_BYTES_MAX};
use crate::paths;
use crate::piece::{Digest, Piece};
use crate::tree::{Stored, Tree};

#[derive(Deserialize)]
struct Manifest {
    root: String,
    ranks: u32,
    #[serde(default)]
    storage: String,
    newest: Option<String>,
    entries: BTreeMap<String, ManifestEntry>,
}

#[derive(Deserialize)]
struct ManifestEntry {
    entry: Entry,
    /// Each but the last has `PIECE_BYTES_MAX`.
    chunks: Vec<ManifestChunk>,
    #[serde(default)]
    writer: u32,
    #[serde(default)]
    born: u64,
    #[serde(default)]
    variants: Vec<ManifestEntry>,
}

#[derive(Deserialize)]
struct ManifestChunk {
    artifact_id: u64,
    sha256: String,
}

pub(crate) fn from_manifest(json: &[u8]) -> Result<Tree, TreeError> {
    let Manifest { root, ranks, storage, newest, entries } =
        serde_json::from_slice(json).map_err(|error| TreeError::Unreadable(error.to_string()))?;
    let convert = |(path, old): (String, _)| Ok((paths::of_os(Path::new(&path)), stored(old)?));
    let entries = entries.into_iter().map(convert).collect::<Result<_, TreeError>>()?;
    let tree = Tree { root, ranks, storage, newest, entries, ..Tree::default() };
    tree.check().map(|()| tree)
}

fn stored(old: ManifestEntry) -> Result<Stored, TreeError> {
    let mut left = old.entry.file_bytes().unwrap_or_default();
    let mut pieces = Vec::new();
    for chunk in &old.chunks {
        let bytes = left.min(PIECE_BYTES_MAX.into()) as u32;
        left -= u64::from(bytes);
        let digest = Digest::Sha256(Digest::parse_hex(&chunk.sha256)?);
        pieces.push(Piece { chunk: chunk.artifact_id, offset: 0, bytes, digest });
    }
    let variants = old.variants.into_iter().map(stored).collect::<Result<_, _>>()?;
    Ok(Stored { pieces, variants, ..Stored::new(old.entry, old.writer, old.born) })
}

/// If the tar file has one folder at its top, that is the tree.
pub(crate) fn from_tar(artifact: u64, mut file: &File) -> Result<Tree, TreeError> {
    let unreadable = |error: io::Error| TreeError::Unreadable(error.to_string());
    file.rewind().map_err(unreadable)?;
    let mut tree = Tree::default();
    tree.entries.insert(String::new(), Stored::new(Entry::plain_folder(), 0, 0));
    let mut implied_bytes = 0;
    for item in tar::Archive::new(BufReader::new(file)).entries().map_err(unreadable)? {
        let mut item = item.map_err(unreadable)?;
        let path = plain_path(&item.path().map_err(unreadable)?)?;
        if let Some(stored) = read_item(artifact, &mut item, &tree).map_err(unreadable)? {
            add_folders_above(&mut tree, &path, &mut implied_bytes)?;
            tree.entries.insert(path, stored);
        }
        if tree.entries.len() > ENTRIES_MAX {
            return Err(TreeError::TooManyEntries(ENTRIES_MAX));
        }
    }
    let mut top = tree.entries.iter().filter(|(path, _)| paths::parent(path) == Some(""));
    if let (Some((name, only)), None) = (top.next(), top.next())
        && only.entry.kind == Kind::Folder
    {
        tree.name = name.clone();
        let inside = |(path, stored): (String, Stored)| {
            (paths::inside(&path, &tree.name).unwrap_or_default().to_owned(), stored)
        };
        let all = paths::take_tree(&mut tree.entries, &tree.name);
        tree.entries = all.into_iter().map(inside).collect();
    }
    tree.check().map(|()| tree)
}

/// The folders above a deep path need far more memory than the path itself, so they are counted.
fn add_folders_above(tree: &mut Tree, path: &str, bytes: &mut usize) -> Result<(), TreeError> {
    for folder in paths::ancestors(path) {
        if tree.entries.contains_key(folder) {
            break;
        }
        *bytes += folder.len();
        if *bytes > IMPLIED_PATH_BYTES_MAX {
            return Err(TreeError::Malformed("its paths are too deep"));
        }
        tree.entries.insert(folder.to_owned(), Stored::new(Entry::plain_folder(), 0, 0));
    }
    Ok(())
}

fn plain_path(path: &Path) -> Result<String, TreeError> {
    let parts = path.components().filter(|part| *part != Component::CurDir);
    match parts.clone().all(|part| matches!(part, Component::Normal(_))) {
        true => Ok(paths::of_os(&PathBuf::from_iter(parts))),
        false => Err(TreeError::Path(paths::of_os(path))),
    }
}

/// Returns `None` for pipes and devices, which have no content.
fn read_item(
    artifact: u64,
    item: &mut tar::Entry<'_, impl Read>,
    earlier: &Tree,
) -> io::Result<Option<Stored>> {
    let target = item.link_name()?.unwrap_or_default().into_owned();
    let mut pieces = Vec::new();
    let kind = match item.header().entry_type() {
        EntryType::Directory => Kind::Folder,
        EntryType::Symlink => Kind::Link { target: paths::of_os(&target) },
        EntryType::Regular | EntryType::Continuous => {
            pieces = read_pieces(artifact, item)?;
            Kind::File { bytes: item.size() }
        }
        EntryType::Link => {
            let original = plain_path(&target).ok().and_then(|path| earlier.entries.get(&path));
            let missing = || io::Error::other("a hard link leads out of the folder");
            return original.cloned().map(Some).ok_or_else(missing);
        }
        EntryType::GNUSparse => return Err(io::Error::other("it has a sparse file")),
        _ => return Ok(None),
    };
    let modified_s = i64::try_from(item.header().mtime()?).unwrap_or_default();
    let modified_ns = modified_s.saturating_mul(Entry::NS_PER_S);
    let entry = Entry { kind, mode: item.header().mode()? & 0o777, modified_ns, changed_ns: 0 };
    Ok(Some(Stored { pieces, ..Stored::new(entry, 0, 0) }))
}

fn read_pieces(chunk: u64, item: &mut tar::Entry<'_, impl Read>) -> io::Result<Vec<Piece>> {
    let mut offset = item.raw_file_position();
    let mut pieces = Vec::new();
    let mut bytes = Vec::new();
    while item.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut bytes)? > 0 {
        pieces.push(Piece { chunk, offset, bytes: bytes.len() as u32, digest: Digest::of(&bytes) });
        offset += bytes.len() as u64;
        bytes.clear();
    }
    Ok(pieces)
}
