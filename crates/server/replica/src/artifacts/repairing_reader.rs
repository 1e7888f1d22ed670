//! Reads an artifact even if its file on this disk is corrupt. The reader then continues at the
//! same byte with a file from other replicas. Each block is verified before it is returned, so the
//! bytes before were correct.

use std::sync::Arc;

use raftgrid_fragments::{FragmentError, FragmentReader};
use raftgrid_proto::v1::ArtifactRow;
use slog::warn;

use crate::artifacts::copies::COPY;
use crate::artifacts::joined::Joined;
use crate::artifacts::store::{ArtifactFiles, Artifacts, algorithm_of, coding_of};
use crate::ports::{Algorithm, CallError, Download};

/// A committed artifact that is being read. It must not serve peers: a replica that repairs a file
/// requests it from them, and they must not request it back.
pub(crate) struct RepairingReader {
    artifacts: Arc<Artifacts>,
    row: ArtifactRow,
    reader: FragmentReader,
}

impl RepairingReader {
    /// Downloads or decodes the artifact if it is not on this disk. Blocks.
    pub(crate) fn new(artifacts: Arc<Artifacts>, row: ArtifactRow) -> Result<Self, CallError> {
        let reader = artifacts.open(&row)?;
        Ok(Self { artifacts, row, reader })
    }

    /// Opens committed artifacts as one file. Blocks.
    pub(crate) fn joined(
        artifacts: &Arc<Artifacts>,
        parts: &[u64],
    ) -> Result<Joined<Self>, CallError> {
        let rows: Vec<ArtifactRow> =
            parts.iter().map(|part| artifacts.committed(*part)).collect::<Result<_, _>>()?;
        // First, because decoding one part may remove others from the cache.
        let cached: Vec<_> = rows.iter().map(|row| artifacts.cached(row)).collect();
        let open = |(row, cached): (ArtifactRow, Option<FragmentReader>)| {
            let reader = cached.map_or_else(|| artifacts.open(&row), Ok)?;
            Ok(Self { artifacts: artifacts.clone(), row, reader })
        };
        rows.into_iter().zip(cached).map(open).collect::<Result<_, _>>().map(Joined)
    }

    /// Reads from another file with the same content: one that another reader has repaired since,
    /// or a new download.
    fn read_replacement(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let id = self.row.artifact_id;
        let files = &self.artifacts.files;
        let again = match coding_of(&self.row)? {
            None if !self.row.has_lineage() => {
                files.open_fragment(id, ArtifactFiles::from_row(&self.row).number(COPY)).ok()
            }
            Some(_) | None => files.cache().get(id),
        };
        if let Some(reader) = again
            && reader.digest() == self.reader.digest()
            && let Ok(read) = reader.read_at(offset, buffer)
        {
            self.reader = reader;
            return Ok(read);
        }
        // The new file has the same bytes, so the reader can continue in the middle.
        self.reader = self.artifacts.fetch(&self.row)?;
        self.reader
            .read_at(offset, buffer)
            .map_err(|error| CallError::Unavailable(error.to_string()))
    }
}

impl Download for RepairingReader {
    fn total_bytes(&self) -> u64 {
        self.reader.total_bytes()
    }

    fn digest(&self) -> [u8; 32] {
        self.reader.digest()
    }

    fn algorithm(&self) -> Algorithm {
        algorithm_of(&self.row)
    }

    fn artifact_id(&self) -> u64 {
        self.row.artifact_id
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        match self.reader.read_at(offset, buffer) {
            Ok(read) => Ok(read),
            Err(error @ (FragmentError::Corrupt { .. } | FragmentError::Io { .. })) => {
                warn!(self.artifacts.logger, "file is corrupt; continuing with another copy";
                    "artifact" => self.row.artifact_id, "offset" => offset, "cause" => %error);
                self.artifacts.corrupt.note(self.row.artifact_id);
                self.read_replacement(offset, buffer)
            }
            Err(error @ (FragmentError::NotFound { .. } | FragmentError::Refused(_))) => {
                Err(CallError::from(error))
            }
        }
    }
}
