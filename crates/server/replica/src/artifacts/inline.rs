//! Inline artifacts: the files of a small round travel in its commands, and stay in their rows.
//! That saves a command and several fsyncs for each.

use raftgrid_fragments::{FragmentReader, FragmentWriter};
use raftgrid_proto::limits::INLINE_BYTES_MAX;
use raftgrid_proto::v1::ArtifactRow;
use raftgrid_state_machine::views;

use crate::artifacts::sources::FinishedFile;
use crate::artifacts::store::{Artifacts, Description, PlacedArtifact};
use crate::limits::{INLINE_ROUND_BYTES_MAX, INLINE_TOTAL_BYTES_MAX};
use crate::ports::CallError;

impl PlacedArtifact {
    /// Stores nothing, and returns the bytes for the command.
    pub(crate) fn inline(written: &FragmentWriter, digest: [u8; 32]) -> Result<Self, CallError> {
        let total_bytes = written.total_bytes();
        let inline = written.reader()?.read_all()?;
        Ok(Self { artifact_id: 0, digest, total_bytes, receipts: Vec::new(), inline })
    }
}

impl Artifacts {
    /// Like `place`, for the model or state of a round, which may become inline.
    pub(crate) fn place_result(
        &self,
        description: &Description,
        FinishedFile { writer: written, digest }: FinishedFile,
    ) -> Result<PlacedArtifact, CallError> {
        if self.is_inline(written.total_bytes(), 1)? {
            return PlacedArtifact::inline(&written, digest);
        }
        self.place(description, written, digest)
    }

    /// Returns whether one of `per_round` similar files of a round becomes inline.
    pub(crate) fn is_inline(&self, total_bytes: u64, per_round: u32) -> Result<bool, CallError> {
        let is_small = total_bytes <= INLINE_BYTES_MAX as u64
            && total_bytes * u64::from(per_round) <= INLINE_ROUND_BYTES_MAX;
        Ok(self.settings.inline
            && is_small
            && views::inline_bytes(self.views.view().0.as_ref())? < INLINE_TOTAL_BYTES_MAX)
    }

    /// Opens an inline artifact, and verifies it.
    pub(crate) fn open_inline(&self, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        let mut file = self.files.create_in_memory(row.inline.len() as u64);
        file.write(&row.inline)?;
        file.finish(Some(row.total_bytes), Some(&row.digest))?;
        Ok(file.reader()?)
    }
}
