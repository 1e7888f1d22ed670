//! Uploads the files of a data set that an earlier version lacks.

use std::io;

use raftgrid_client::Client;
use raftgrid_proto::outputs::FOLDER_KIND;
use raftgrid_proto::v1::Holder;
use raftgrid_terminal::output::Output;
use raftgrid_trees::{Entry, KnownPieces, NewFile, Pace, Stored, TransferError, Tree, Writer};

use super::held_chunks::HeldChunks;
use super::transfer::{link, with_progress};

pub(super) const FILE_KIND: &str = "file";
pub(super) const CHANGED: &str = "it has changed during the upload";

/// Reads the files of a data set.
pub(super) trait Content: Sync {
    /// Fills `buffer`. It fails with `CHANGED` if the file is no longer the one of `entry`.
    fn read(&self, path: &str, entry: &Entry, offset: u64, buffer: &mut [u8]) -> io::Result<()>;
}

pub(super) struct DataSet {
    /// Its files have no pieces until the upload.
    pub(super) tree: Tree,
    pub(super) content: Box<dyn Content>,
}

impl DataSet {
    pub(super) fn kind(&self) -> &'static str {
        let is_file = self.tree.entries.get("").is_some_and(|it| it.entry.file_bytes().is_some());
        if is_file { FILE_KIND } else { FOLDER_KIND }
    }

    /// Gives all files their pieces. Returns the bytes that it had to read.
    pub(super) fn upload(
        &mut self,
        client: &Client,
        base: &Tree,
        held: &HeldChunks,
        output: Output,
    ) -> Result<u64, TransferError> {
        let mut new = Vec::new();
        for (path, stored) in &mut self.tree.entries {
            match (unchanged(base, path, &stored.entry), stored.entry.file_bytes()) {
                (Some(old), _) => stored.pieces.clone_from(&old.pieces),
                (None, Some(bytes)) => {
                    new.push((NewFile { path, bytes, is_optional: false }, stored));
                }
                (None, None) => {}
            }
        }
        let files = Vec::from_iter(new.iter().map(|(file, _)| *file));
        let total_bytes = files.iter().map(|file| file.bytes).sum();
        let source = |at: usize, offset: u64, buffer: &mut [u8]| {
            self.content.read(files[at].path, &new[at].1.entry, offset, buffer)
        };
        let all_pieces = with_progress("uploading", total_bytes, output, |pace| {
            writer(client, &held.following(pace)).files(&files, &source, &KnownPieces::of(base))
        })?;
        for ((_, stored), pieces) in new.into_iter().zip(all_pieces) {
            stored.pieces = pieces.unwrap_or_default();
        }
        Ok(total_bytes)
    }
}

pub(super) fn writer<'a>(client: &'a Client, pace: &'a dyn Pace) -> Writer<'a> {
    Writer { link: link(client, pace), holder: Holder::default(), is_private: false }
}

/// Returns the file of `base` that is certainly the same. A program can set an mtime, so that alone
/// proves nothing.
pub(super) fn unchanged<'a>(base: &'a Tree, path: &str, entry: &Entry) -> Option<&'a Stored> {
    base.entries.get(path).filter(|old| old.entry == *entry && entry.changed_ns != 0)
}
