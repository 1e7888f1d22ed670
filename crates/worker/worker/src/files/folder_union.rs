//! Makes one folder of the folders that several ranks have stored as the same output.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use raftgrid_proto::outputs::variant_name;
use raftgrid_proto::v1::ArtifactInfo;
use raftgrid_trees::files::{Files, LocalFiles};
use raftgrid_trees::{
    Fetch, Kind, KnownPieces, NewFile, OpenTree, Reader, Stored, TransferError, Tree, Writer, paths,
};

/// A tree that grows by those of the ranks, the lowest first. It names their chunks.
#[derive(Default)]
pub(super) struct FolderUnion {
    tree: Tree,
    /// Where the other contents of a path are.
    variants: BTreeMap<String, Vec<String>>,
}

impl FolderUnion {
    /// An entry that a lower rank has with other content gets the rank in its name.
    pub(super) fn add(&mut self, rank: u32, part: Tree) {
        if self.tree.entries.is_empty() {
            self.tree.name = part.name;
        }
        // The content of a folder goes where that has gone.
        let mut folders = BTreeMap::<String, String>::new();
        for (path, stored) in part.entries {
            let above = paths::parent(&path).and_then(|parent| folders.get(parent));
            let wanted = paths::join(above.map_or("", String::as_str), paths::name(&path));
            let is_folder = stored.entry.kind == Kind::Folder;
            let place = self.place(rank, wanted, stored);
            folders.extend(is_folder.then_some((path, place)));
        }
    }

    /// Returns the path at which the union has this content.
    fn place(&mut self, rank: u32, wanted: String, stored: Stored) -> String {
        let entries = &mut self.tree.entries;
        let mut known =
            std::iter::once(&wanted).chain(self.variants.get(&wanted).into_iter().flatten());
        let is_same =
            |path: &&String| entries.get(*path).is_some_and(|it| it.has_content_of(&stored));
        if let Some(same) = known.find(is_same) {
            return same.clone();
        }
        let mut place = wanted.clone();
        while entries.contains_key(&place) {
            place = variant_name(&place, rank);
        }
        if place != wanted {
            self.variants.entry(wanted).or_default().push(place.clone());
        }
        entries.insert(place.clone(), stored);
        place
    }

    pub(super) fn finish(self) -> Tree {
        self.tree
    }
}

/// Returns the folder of another rank as a tree with chunks.
pub(super) fn tree_of_rank(
    writer: &Writer<'_>,
    info: &ArtifactInfo,
    scratch: &Path,
) -> Result<Tree, TransferError> {
    let open = Reader { link: writer.link }.open(info, scratch)?;
    if open.has_chunks() { Ok(open.tree) } else { store_again(writer, &open, scratch) }
}

/// During an upgrade, the worker of another rank may still store a tar file.
fn store_again(
    writer: &Writer<'_>,
    open: &OpenTree,
    scratch: &Path,
) -> Result<Tree, TransferError> {
    let failed = |cause| TransferError::File { path: scratch.display().to_string(), cause };
    let folder = tempfile::tempdir_in(scratch).map_err(failed)?;
    let mut files = Vec::new();
    for (path, stored) in &open.tree.entries {
        match stored.entry.kind {
            Kind::File { bytes } => files.push(NewFile { path, bytes, is_optional: false }),
            Kind::Folder => {
                fs::create_dir_all(paths::locate(folder.path(), path)).map_err(failed)?
            }
            Kind::Link { .. } => {}
        }
    }
    let local = Arc::new(LocalFiles(folder.path().to_owned()));
    let missing = &Vec::from_iter(files.iter().map(|file| file.path));
    let fetch = Fetch { wanted: &open.tree, missing, files: local.clone(), team: None };
    Reader { link: writer.link }.fetch(open, &fetch)?;
    let source = |file: usize, offset: u64, buffer: &mut [u8]| {
        local.read(files[file].path)?.read_exact_at(buffer, offset)
    };
    let mut tree = open.tree.clone();
    for (file, pieces) in
        files.iter().zip(writer.files(&files, &source, &KnownPieces::default())?)
    {
        if let Some(stored) = tree.entries.get_mut(file.path) {
            stored.pieces = pieces.unwrap_or_default();
        }
    }
    Ok(tree)
}

#[cfg(test)]
mod tests {
    use raftgrid_trees::{Digest, Entry, Piece};

    use super::*;

    /// The files of a rank are in the chunk with its number.
    fn part(rank: u32, files: &[(&str, &str)]) -> Tree {
        let mut tree = Tree { name: "out".to_owned(), ..Tree::default() };
        for (path, text) in files {
            let bytes = text.len() as u32;
            let digest = Digest::of(text.as_bytes());
            let entry = Entry { kind: Kind::File { bytes: bytes.into() }, ..Entry::plain_folder() };
            let pieces = vec![Piece { chunk: rank.into(), offset: 0, bytes, digest }];
            tree.entries.insert((*path).to_owned(), Stored { pieces, ..Stored::new(entry, 0, 0) });
        }
        tree.add_missing_folders();
        tree
    }

    #[test]
    fn equal_files_are_there_once_and_a_conflict_keeps_both() {
        let mut union = FolderUnion::default();
        union.add(0, part(0, &[("config", "c"), ("state", "0"), ("log", "l")]));
        union.add(2, part(2, &[("config", "c"), ("state", "2"), ("log/a", "a")]));
        union.add(3, part(3, &[("state", "2"), ("log/b", "b")]));
        let tree = union.finish();
        assert_eq!((tree.check(), tree.name.as_str()), (Ok(()), "out"));
        let file =
            |(path, it): (&String, &Stored)| Some(format!("{path}:{}", it.pieces.first()?.chunk));
        assert_eq!(
            Vec::from_iter(tree.entries.iter().filter_map(file)).join(" "),
            "config:0 log:0 log.rank-2/a:2 log.rank-2/b:3 state:0 state.rank-2:2"
        );
    }
}
