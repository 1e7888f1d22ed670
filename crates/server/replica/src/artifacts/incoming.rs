//! Receives fragments from peers.
//!
//! A peer may be faulty. The announced fragment is compared with the artifact's row before any
//! byte is accepted. After the last byte, its digest is compared with the announcement and the
//! row, if they have one. Otherwise a wrong fragment could replace a good one under the same name.
//! Readers would notice that, but the artifact would have one fragment less.

use std::cmp::Ordering;
use std::sync::Arc;

use raftgrid_crashpoint::{Point, reach};
use raftgrid_fragments::coding::SHARD_ALIGN_BYTES;
use raftgrid_fragments::{FragmentStore, FragmentWriter, fragment_of, generation_of};
use raftgrid_proto::v1::{ArtifactRow, ArtifactState};
use raftgrid_state_machine::{Rows, views};

use crate::artifacts::copies::COPY;
use crate::artifacts::decode::fragment_digest;
use crate::artifacts::store::{Artifacts, coding_of, digest_of};
use crate::log::views::Views;
use crate::ports::{CallError, FragmentSink};

/// A fragment as its sender announces it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnnouncedFragment {
    pub artifact_id: u64,
    /// Number in the name of the file.
    pub number: u64,
    pub total_bytes: u64,
    /// `None` for a new erasure-coded fragment, which gets a table digest.
    pub digest: Option<[u8; 32]>,
}

/// A fragment that is being received.
pub(crate) struct IncomingFragment {
    files: FragmentStore,
    views: Arc<dyn Views>,
    writer: FragmentWriter,
    announced: AnnouncedFragment,
}

impl IncomingFragment {
    /// Returns `Invalid` or `Precondition` if the fragment does not match the row. A retry then
    /// does not help.
    pub(crate) fn begin(
        artifacts: &Artifacts,
        announced: AnnouncedFragment,
    ) -> Result<Self, CallError> {
        let (rows, position) = artifacts.views.view();
        check_row(rows.as_ref(), position, &announced)?;
        let writer = artifacts
            .files
            .create_to_keep(announced.total_bytes)?
            .for_fragment(announced.digest.as_ref());
        Ok(Self {
            files: artifacts.files.clone(),
            views: artifacts.views.clone(),
            writer,
            announced,
        })
    }
}

impl FragmentSink for IncomingFragment {
    fn write(&mut self, data: &[u8]) -> Result<(), CallError> {
        self.writer.write(data).map_err(CallError::from)
    }

    fn finish(mut self: Box<Self>) -> Result<[u8; 32], CallError> {
        let AnnouncedFragment { artifact_id, number, total_bytes, digest } = self.announced;
        let found =
            self.writer.finish(Some(total_bytes), digest.as_ref().map(|digest| &digest[..]))?;
        // The row may have changed during the transfer, and the digest is known now.
        let (rows, position) = self.views.view();
        check_row(
            rows.as_ref(),
            position,
            &AnnouncedFragment { digest: Some(found), ..self.announced },
        )?;
        self.files.keep(self.writer, artifact_id, number)?;
        reach(Point::PeerFragmentKept);
        Ok(found)
    }
}

/// Checks that the artifact needs this fragment, as far as this replica knows.
fn check_row(
    rows: &dyn Rows,
    position: u64,
    announced: &AnnouncedFragment,
) -> Result<(), CallError> {
    let id = announced.artifact_id;
    let Some(row) = views::artifact_row(rows, id)? else {
        if id < position {
            return Err(CallError::Precondition(format!("artifact {id} does not exist any more")));
        }
        // The artifact is not applied here yet. Its commit checks the receipts, and readers check
        // the digest.
        return Ok(());
    };
    let generation = generation_of(announced.number);
    let newest = row.generation;
    match row.state {
        ArtifactState::ARTIFACT_DELETING => {
            Err(CallError::Precondition(format!("artifact {id} is being deleted")))
        }
        ArtifactState::ARTIFACT_BEGUN | ArtifactState::ARTIFACT_COMMITTED => {
            match generation.cmp(&newest) {
                Ordering::Equal => check_current_generation(&row, announced),
                // The artifact is being encoded again, and the commit is not applied here yet.
                Ordering::Greater => check_newer_generation(&row, announced),
                Ordering::Less => Err(CallError::Precondition(format!(
                    "artifact {id} is at generation {newest}, but the fragment has generation \
                     {generation}"
                ))),
            }
        }
    }
}

/// Compares the number, the length and, if it is known, the digest with the row.
fn check_current_generation(
    row: &ArtifactRow,
    announced: &AnnouncedFragment,
) -> Result<(), CallError> {
    let id = row.artifact_id;
    let fragment = fragment_of(announced.number);
    let (fragments, expected, digest) = match coding_of(row)? {
        None => (COPY as usize + 1, row.total_bytes, Some(digest_of(row)?)),
        Some(coding) => {
            let committed = row.state == ArtifactState::ARTIFACT_COMMITTED
                && (fragment as usize) < coding.fragments();
            let digest = if committed { Some(fragment_digest(row, fragment)?) } else { None };
            (coding.fragments(), coding.fragment_bytes(row.total_bytes), digest)
        }
    };
    if fragment as usize >= fragments {
        return Err(CallError::Invalid(format!(
            "artifact {id} has {fragments} fragments, and no number {fragment}"
        )));
    }
    if announced.total_bytes != expected {
        let announced = announced.total_bytes;
        return Err(CallError::Invalid(format!(
            "fragment {fragment} of artifact {id} has {expected} bytes, not {announced}"
        )));
    }
    if digest.zip(announced.digest).is_some_and(|(known, announced)| known != announced) {
        return Err(CallError::Invalid(format!(
            "fragment {fragment} of artifact {id} has another digest"
        )));
    }
    Ok(())
}

/// The erasure code is not known before the commit. But no fragment is longer than a plain copy
/// with its padding.
fn check_newer_generation(
    row: &ArtifactRow,
    announced: &AnnouncedFragment,
) -> Result<(), CallError> {
    let max = row.total_bytes.next_multiple_of(SHARD_ALIGN_BYTES as u64);
    if announced.total_bytes > max {
        let id = row.artifact_id;
        let announced = announced.total_bytes;
        return Err(CallError::Invalid(format!(
            "a fragment of artifact {id} has at most {max} bytes, not {announced}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
