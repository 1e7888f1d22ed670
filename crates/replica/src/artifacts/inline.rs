//! Inline artifacts: the files of a small round travel in its commands, and stay in their rows. That
//! saves a command and several fsyncs for each.

use raftgrid_artifacts::{FragmentError, FragmentReader, FragmentStore, FragmentWriter};
use raftgrid_manifest::views;
use raftgrid_proto::limits::INLINE_BYTES_MAX;
use raftgrid_proto::v1::ArtifactRow;

use crate::artifacts::store::{Artifacts, Description, PlacedArtifact};
use crate::limits::{INLINE_ROUND_BYTES_MAX, INLINE_TOTAL_BYTES_MAX};
use crate::ports::CallError;

/// Creates the file of a gradient, model or state. It is in memory if it may become inline.
pub(crate) fn create_round_file(files: &FragmentStore, total_bytes: u64) -> Result<FragmentWriter, FragmentError> {
    if total_bytes <= INLINE_BYTES_MAX as u64 {
        return Ok(files.create_in_memory(total_bytes));
    }
    files.create_for(total_bytes)
}

impl Artifacts {
    /// Like `place`, for one of `per_round` similar files of a round. If they are small, it stores
    /// nothing, and returns the bytes for the command.
    pub(crate) fn place_in_round(
        &self,
        description: &Description,
        written: FragmentWriter,
        digest: [u8; 32],
        per_round: u32,
    ) -> Result<PlacedArtifact, CallError> {
        let total_bytes = written.total_bytes();
        let is_small =
            total_bytes <= INLINE_BYTES_MAX as u64 && total_bytes * u64::from(per_round) <= INLINE_ROUND_BYTES_MAX;
        if self.settings.inline && is_small && self.has_inline_space()? {
            let inline = written.reader()?.read_all()?;
            return Ok(PlacedArtifact { artifact_id: 0, digest, total_bytes, receipts: Vec::new(), inline });
        }
        self.place(description, written, digest)
    }

    fn has_inline_space(&self) -> Result<bool, CallError> {
        let (rows, _) = self.views.view();
        Ok(views::inline_bytes(rows.as_ref())? < INLINE_TOTAL_BYTES_MAX)
    }

    /// Opens an inline artifact, and verifies it.
    pub(crate) fn open_inline(&self, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        let mut file = self.files.create_in_memory(row.inline.len() as u64);
        file.write(&row.inline)?;
        file.finish(Some(row.total_bytes), Some(&row.digest))?;
        Ok(file.reader()?)
    }
}
