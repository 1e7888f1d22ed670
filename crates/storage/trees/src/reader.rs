//! Opens a stored tree, and fetches its files.

use std::fs::File;
use std::io::Write;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use raftgrid_os::digest::Hasher;
use raftgrid_os::parallel::try_map;
use raftgrid_proto::checkpoints::SNAPSHOT_KIND;
use raftgrid_proto::outputs::{FOLDER_KIND, FOLDER_SUFFIX, OUTPUT_KIND};
use raftgrid_proto::v1::ArtifactInfo;

use crate::core::pages;
use crate::download::{download, span};
use crate::error::{TransferError, TreeError};
use crate::fetch::Fetch;
use crate::legacy;
use crate::limits::{BACKOFF, ENTRIES_MAX, READS_MAX, WINDOW_MAX};
use crate::link::{Link, first_bytes};
use crate::piece::{Digest, Piece};
use crate::tree::Tree;

/// Whether `Reader::open` takes this artifact.
pub fn is_tree(info: &ArtifactInfo) -> bool {
    let is_packed_output = info.kind == OUTPUT_KIND && info.name.ends_with(FOLDER_SUFFIX);
    info.is_tree || [SNAPSHOT_KIND, FOLDER_KIND].contains(&info.kind.as_str()) || is_packed_output
}

pub struct OpenTree {
    /// The id of its artifact.
    pub id: u64,
    pub tree: Tree,
    /// The tar file that it was converted from. Its pieces are ranges of that file.
    tar: Option<File>,
}

impl OpenTree {
    /// Whether its pieces are in chunks, so that a new tree can name them.
    pub fn has_chunks(&self) -> bool {
        self.tar.is_none()
    }
}

#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub link: Link<'a>,
}

impl Reader<'_> {
    /// Returns a checked tree. A folder that is stored as a tar file is downloaded into a temporary
    /// file in `scratch`.
    pub fn open(&self, info: &ArtifactInfo, scratch: &Path) -> Result<OpenTree, TransferError> {
        let id = info.artifact_id.parse();
        let id = id.map_err(|_| TransferError::NotFound("the artifact has no id".to_owned()))?;
        self.open_id(id, info, scratch).map_err(|error| match error {
            TransferError::Tree(error) if !matches!(error, TreeError::NewerFormat(_)) => {
                TransferError::Damaged(format!("artifact {id}: {error}"))
            }
            other => other,
        })
    }

    fn open_id(
        &self,
        id: u64,
        info: &ArtifactInfo,
        scratch: &Path,
    ) -> Result<OpenTree, TransferError> {
        let mut sha256 = Hasher::sha256();
        if !info.is_tree && info.kind != SNAPSHOT_KIND {
            let name = scratch.display().to_string();
            let failed = TransferError::of_file(&name);
            let mut file = tempfile::tempfile_in(scratch).map_err(&failed)?;
            self.read_whole(id, &mut |data| {
                sha256.update(data);
                file.write_all(data).map_err(&failed)
            })?;
            check_digest(&info.digest, &[sha256.digest()])?;
            return Ok(OpenTree { id, tree: legacy::from_tar(id, &file)?, tar: Some(file) });
        }
        let mut root = Vec::new();
        self.read_whole(id, &mut |data| {
            root.extend_from_slice(data);
            Ok(())
        })?;
        check_digest(&info.digest, &[sha256.digest_with(&root)])?;
        if !info.is_tree {
            return Ok(OpenTree { id, tree: legacy::from_manifest(&root)?, tar: None });
        }
        let tree = pages::read(&root, ENTRIES_MAX, |pages| self.read_pages(pages))?;
        // A snapshot has the digest of its root page, and any other tree that of its content.
        check_digest(&info.blake3, &[*Digest::of(&root).as_bytes(), tree.content_digest()])?;
        Ok(OpenTree { id, tree, tar: None })
    }

    /// It waits for the cluster, but not for an artifact that a working cluster can't read.
    fn read_whole(
        &self,
        id: u64,
        write: &mut dyn FnMut(&[u8]) -> Result<(), TransferError>,
    ) -> Result<(), TransferError> {
        let Link { store, pace, .. } = self.link;
        let mut offset = 0;
        let mut failures = 0;
        loop {
            let before = offset;
            let answer = store.get_raw(id, offset, &mut |data| {
                offset += data.len() as u64;
                write(data).and_then(|()| pace.proceed(0)).map(ControlFlow::Continue)
            });
            let Err(TransferError::Unavailable(why) | TransferError::Damaged(why)) = answer else {
                return answer;
            };
            store.reach_quorum(id)?;
            failures = if offset > before { 1 } else { failures + 1 };
            if failures == READS_MAX {
                return Err(TransferError::Damaged(format!("failed to read artifact {id}: {why}")));
            }
            self.link.pause(BACKOFF.delay_ms(failures))?;
        }
    }

    fn read_pages(&self, pages: &[Piece]) -> Result<Vec<Vec<u8>>, TransferError> {
        try_map(pages, WINDOW_MAX, |page| {
            let mut buffer = Vec::new();
            let start = download(self.link, &[*page], &mut buffer)?;
            Ok(buffer[(page.offset - start) as usize..][..page.bytes as usize].to_vec())
        })
    }

    /// Writes the missing files, without their times and permissions, and without an fsync. Returns
    /// the bytes that it has written.
    pub fn fetch(&self, open: &OpenTree, fetch: &Fetch<'_>) -> Result<u64, TransferError> {
        let Some(tar) = &open.tar else {
            let origin =
                |pieces: &[Piece], buffer: &mut Vec<u8>| download(self.link, pieces, buffer);
            let written = fetch.run(self.link, open.id, &origin);
            if let Some(team) = fetch.team.filter(|_| written.is_err()) {
                team.shelf.withdraw(open.id);
            }
            return written;
        };
        let alone = Fetch { team: None, files: fetch.files.clone(), ..*fetch };
        alone.run(self.link, open.id, &|pieces, buffer| {
            let range = span(pieces);
            let buffer = first_bytes(buffer, (range.end - range.start) as usize);
            tar.read_exact_at(buffer, range.start)
                .map_err(TransferError::of_file("its tar file"))?;
            Ok(range.start)
        })
    }
}

/// A worker may trust an input by its digest, so the bytes must have the one that was named.
fn check_digest(named: &[u8], found: &[[u8; 32]]) -> Result<(), TreeError> {
    let is_right = named.is_empty() || found.iter().any(|digest| digest == named);
    if is_right { Ok(()) } else { Err(TreeError::Malformed("it has another digest than its row")) }
}
