//! Reads a tree as one stream, for programs that know only files.

use std::sync::Arc;

use raftgrid_os::digest::Algorithm;
use raftgrid_proto::v1::ArtifactRow;
use raftgrid_trees::core::pages;
use raftgrid_trees::tar_form::{Bytes, TarForm};
use raftgrid_trees::{Piece, TreeError};

use crate::artifacts::repairing_reader::RepairingReader;
use crate::artifacts::store::Artifacts;
use crate::ports::{CallError, Download};

impl From<TreeError> for CallError {
    fn from(error: TreeError) -> Self {
        Self::Precondition(match error {
            TreeError::TooManyEntries(_) => format!(
                "failed to make a tar file: {error}; try: gridctl artifact get ARTIFACT FOLDER/"
            ),
            _ => format!("failed to read the artifact: {error}"),
        })
    }
}

pub(crate) struct TreeReader {
    chunks: Chunks,
    row: ArtifactRow,
    form: TarForm,
}

/// Opens only the chunks that the tree keeps. Its writer chose the bytes of the pages, and may have
/// named the chunks of others there.
struct Chunks {
    artifacts: Arc<Artifacts>,
    /// Sorted.
    kept: Vec<u64>,
    open: Option<RepairingReader>,
}

impl Chunks {
    fn read(&mut self, chunk: u64, offset: u64, buffer: &mut [u8]) -> Result<(), CallError> {
        let invalid = || TreeError::Malformed("it names a piece that it doesn't have");
        self.kept.binary_search(&chunk).map_err(|_| invalid())?;
        let reader = match self.open.take().filter(|open| open.artifact_id() == chunk) {
            Some(reader) => reader,
            None => RepairingReader::new(self.artifacts.clone(), self.artifacts.committed(chunk)?)?,
        };
        let read = self.open.insert(reader).read_at(offset, buffer)?;
        if read == buffer.len() { Ok(()) } else { Err(invalid().into()) }
    }

    fn read_pages(&mut self, pages: &[Piece]) -> Result<Vec<Vec<u8>>, CallError> {
        let mut all = Vec::new();
        let mut below = Vec::new();
        for page in pages {
            let mut bytes = vec![0; page.bytes as usize];
            self.read(page.chunk, page.offset, &mut bytes)?;
            below.extend(self.artifacts.committed(page.chunk)?.chunks);
            all.push(bytes);
        }
        self.kept.extend(below);
        self.kept.sort();
        self.kept.dedup();
        Ok(all)
    }
}

impl TreeReader {
    /// Blocks.
    pub(crate) fn open(
        artifacts: &Arc<Artifacts>,
        row: ArtifactRow,
        entries_max: usize,
    ) -> Result<Self, CallError> {
        let mut root = vec![0; row.total_bytes as usize];
        RepairingReader::new(artifacts.clone(), row.clone())?.read_at(0, &mut root)?;
        let mut chunks =
            Chunks { artifacts: artifacts.clone(), kept: row.chunks.clone(), open: None };
        let tree = pages::read(&root, entries_max, |pages| chunks.read_pages(pages))?;
        Ok(Self { chunks, row, form: TarForm::new(&tree)? })
    }
}

impl Download for TreeReader {
    fn total_bytes(&self) -> u64 {
        self.form.total_bytes()
    }

    fn digest(&self) -> [u8; 32] {
        self.row.content_blake3.as_slice().try_into().unwrap_or_default()
    }

    fn has_digest(&self) -> bool {
        !self.row.content_blake3.is_empty()
    }

    fn algorithm(&self) -> Algorithm {
        Algorithm::Blake3
    }

    fn artifact_id(&self) -> u64 {
        self.row.artifact_id
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let mut filled = 0;
        while filled < buffer.len() {
            let rest = &mut buffer[filled..];
            filled += match self.form.at(offset + filled as u64)? {
                None => break,
                Some(Bytes::Here(bytes)) => {
                    let count = bytes.len().min(rest.len());
                    rest[..count].copy_from_slice(&bytes[..count]);
                    count
                }
                Some(Bytes::InChunk { chunk, offset, bytes }) => {
                    let count = bytes.min(rest.len());
                    self.chunks.read(chunk, offset, &mut rest[..count])?;
                    count
                }
            };
        }
        Ok(filled)
    }
}
