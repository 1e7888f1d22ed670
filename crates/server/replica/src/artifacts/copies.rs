//! Plain copies: each holder stores the whole artifact. Small artifacts are stored like this, and
//! all artifacts while too few replicas are live.

use std::sync::Arc;

use raftgrid_fragments::coding::Coding;
use raftgrid_fragments::placement::copies_wanted;
use raftgrid_fragments::{FragmentError, FragmentReader, FragmentWriter};
use raftgrid_proto::v1::{ArtifactRow, Receipt};
use raftgrid_state_machine::UPDATE_KIND;
use slog::warn;

use crate::artifacts::priority::Priority;
use crate::artifacts::store::{
    ArtifactFiles, Artifacts, BeginOutcome, Description, PlacedArtifact, digest_of, hedge_delay,
};
use crate::ports::{Attempt, AttemptProgress, CallError, Download, FragmentSource};

/// Number of the only fragment of an artifact that is stored as plain copies.
pub(crate) const COPY: u32 = 0;

impl Artifacts {
    /// Begins an artifact and makes its copies durable, on this replica and on others. `written`
    /// must be finished. Fails with fewer than `needed` copies. Blocks.
    pub(crate) fn place_copies(
        &self,
        description: &Description,
        written: FragmentWriter,
        digest: [u8; 32],
        candidates: &[u64],
        needed: usize,
    ) -> Result<PlacedArtifact, CallError> {
        let total_bytes = written.total_bytes();
        let copies = needed.max(copies_wanted(candidates.len()));
        let placement = &candidates[..copies.min(candidates.len())];
        let begun =
            self.begin(description, total_bytes, digest, placement, Coding::copies(copies - 1))?;
        let BeginOutcome::New(artifact_id) = begun else {
            return Ok(begun.placed(digest, total_bytes));
        };
        let number = ArtifactFiles { artifact_id, generation: 0 }.number(COPY);
        self.files.keep(written, artifact_id, number)?;
        let mut holders: Vec<u64> =
            candidates.iter().copied().filter(|node| *node == self.node).take(copies).collect();
        let others: Vec<u64> =
            candidates.iter().copied().filter(|node| *node != self.node).collect();
        let files = self.files.clone();
        let peers = self.peers.clone();
        let priority = Priority::of(self, description, total_bytes);
        let patience = hedge_delay(total_bytes) + priority.longest_wait();
        let attempt: Attempt = Arc::new(move |node, steps| {
            let copy = LocalFragment { reader: files.open_fragment(artifact_id, number)?, digest };
            let mut tracked = TrackedFragment { data: copy, steps, priority: &priority };
            peers.put_fragment(node, artifact_id, number, &mut tracked).map(drop)
        });
        let mut last_error = None;
        if description.kind == UPDATE_KIND && raftgrid_base::mutant::on("update_committed_early") {
            holders = placement.to_vec();
        }
        let wanted = copies.saturating_sub(holders.len());
        for (node, outcome) in self.peers.run_hedged(&others, wanted, patience, attempt) {
            match self.note_outcome(node, artifact_id, outcome) {
                Ok(()) => holders.push(node),
                Err(_) if raftgrid_base::mutant::on("receipt_of_silence") => holders.push(node),
                Err(error) => last_error = Some(error),
            }
        }
        if holders.len() < needed {
            let cause = last_error.map_or_else(String::new, |error| format!(": {error}"));
            return Err(CallError::Unavailable(format!(
                "only {} of {needed} copies were stored{cause}",
                holders.len()
            )));
        }
        let receipts = holders.into_iter().map(|node| copy_receipt(node, digest)).collect();
        Ok(PlacedArtifact { artifact_id, digest, total_bytes, receipts })
    }

    /// Sends this replica's copy to `node`, and returns when it is durable there.
    pub(crate) fn copy_to(
        &self,
        node: u64,
        files: ArtifactFiles,
        digest: [u8; 32],
    ) -> Result<(), CallError> {
        if node == self.node {
            return Ok(());
        }
        let reader = self.files.open_fragment(files.artifact_id, files.number(COPY))?;
        self.peers
            .put_fragment(
                node,
                files.artifact_id,
                files.number(COPY),
                &mut LocalFragment { reader, digest },
            )
            .map(drop)
    }

    /// Opens the copy on this disk, or downloads one. Blocks.
    pub(crate) fn open_copy(&self, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        let digest = digest_of(row)?;
        match self.files.open_fragment(row.artifact_id, ArtifactFiles::from_row(row).number(COPY)) {
            Ok(reader) if reader.digest() == digest => return Ok(reader),
            Ok(_) | Err(FragmentError::NotFound { .. }) => {}
            Err(error) => {
                warn!(
                    self.logger,
                    "failed to read a copy; downloading another";
                    "artifact" => row.artifact_id,
                    "cause" => %error
                );
            }
        }
        self.download_copy(row)
    }

    /// Downloads a copy from another holder, and replaces the file on this disk. Blocks.
    pub(crate) fn download_copy(&self, row: &ArtifactRow) -> Result<FragmentReader, CallError> {
        let mut holders: Vec<u64> = row
            .receipts
            .iter()
            .map(|receipt| receipt.node_id)
            .filter(|node| *node != self.node)
            .collect();
        self.unresponsive.move_last(&mut holders, self.clock.monotonic_ms());
        let mut last_error =
            CallError::NotFound(format!("artifact {} has no other copy", row.artifact_id));
        let attempt =
            self.copy_attempt(ArtifactFiles::from_row(row), row.total_bytes, digest_of(row)?);
        for (node, outcome) in
            self.peers.run_hedged(&holders, 1, hedge_delay(row.total_bytes), attempt)
        {
            match self.note_outcome(node, row.artifact_id, outcome) {
                Ok(()) => {
                    let copy = self
                        .files
                        .open_fragment(row.artifact_id, ArtifactFiles::from_row(row).number(COPY));
                    return copy.map_err(CallError::from);
                }
                Err(error) => last_error = error,
            }
        }
        Err(match last_error {
            CallError::Unavailable(_) => last_error,
            other => CallError::Unavailable(format!(
                "no copy of artifact {} can be read: {other}",
                row.artifact_id
            )),
        })
    }

    /// Returns an attempt that downloads a copy from one holder. Several attempts may run at once,
    /// because all write the same bytes.
    fn copy_attempt(&self, from: ArtifactFiles, total_bytes: u64, digest: [u8; 32]) -> Attempt {
        let files = self.files.clone();
        let peers = self.peers.clone();
        let artifact_id = from.artifact_id;
        let number = from.number(COPY);
        Arc::new(move |holder, steps| {
            let mut writer = files.create()?.for_fragment(Some(&digest));
            peers.get_fragment(holder, artifact_id, number, &mut |data| {
                steps.advance()?;
                writer.write(data).map_err(CallError::from)
            })?;
            writer.finish(Some(total_bytes), Some(&digest))?;
            files.keep(writer, artifact_id, number).map_err(CallError::from)
        })
    }
}

/// Returns a receipt for a plain copy.
pub(crate) fn copy_receipt(node: u64, digest: [u8; 32]) -> Receipt {
    Receipt { node_id: node, fragment: COPY, digest: digest.to_vec(), ..Default::default() }
}

/// A fragment that waits for its turn before each read, and reports the read as progress.
pub(crate) struct TrackedFragment<'a, S> {
    pub data: S,
    pub steps: &'a AttemptProgress,
    pub priority: &'a Priority,
}

impl<S: FragmentSource> FragmentSource for TrackedFragment<'_, S> {
    fn total_bytes(&self) -> u64 {
        self.data.total_bytes()
    }

    fn digest(&self) -> Option<[u8; 32]> {
        self.data.digest()
    }

    fn is_patient(&self) -> bool {
        self.priority.is_patient()
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.priority.wait_for_turn();
        self.steps.advance()?;
        self.data.read_at(offset, buffer)
    }
}

/// A fragment on this disk that a peer reads. If it is corrupt, the scrubber repairs it, and the
/// peer uses another holder.
pub(crate) struct ServedFragment {
    reader: FragmentReader,
    artifacts: Arc<Artifacts>,
}

impl ServedFragment {
    pub(crate) fn open(
        artifacts: &Arc<Artifacts>,
        artifact_id: u64,
        number: u64,
    ) -> Result<Self, CallError> {
        let opened = artifacts.files.open_fragment(artifact_id, number);
        let reader =
            opened.map_err(|error| CallError::from(artifacts.corrupt.note_error(error)))?;
        Ok(Self { reader, artifacts: artifacts.clone() })
    }
}

impl Download for ServedFragment {
    fn total_bytes(&self) -> u64 {
        self.reader.total_bytes()
    }

    fn digest(&self) -> [u8; 32] {
        self.reader.digest()
    }

    fn artifact_id(&self) -> u64 {
        self.reader.artifact_id()
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        let read = self.reader.read_at(offset, buffer);
        read.map_err(|error| CallError::from(self.artifacts.corrupt.note_error(error)))
    }
}

/// A fragment on this disk that is sent to a peer.
pub(crate) struct LocalFragment {
    pub reader: FragmentReader,
    /// The digest that the fragment must have.
    pub digest: [u8; 32],
}

impl FragmentSource for LocalFragment {
    fn total_bytes(&self) -> u64 {
        self.reader.total_bytes()
    }

    fn digest(&self) -> Option<[u8; 32]> {
        Some(self.digest)
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> Result<usize, CallError> {
        self.reader.read_at(offset, buffer).map_err(CallError::from)
    }
}
