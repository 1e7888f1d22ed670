//! Writes the update of a round, and stores it as one or several artifacts (decision 0068).
//!
//! If slices arrive over the network, each part is stored as soon as it is complete. So the
//! leader's link carries the update in both directions at the same time.

use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};
use raftgrid_aggregation::{Sink, SourceError};
use raftgrid_os::clock::receive;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{ArtifactState, CommitArtifact, JobRow, RoundRow};
use raftgrid_state_machine::limits::UPDATE_PARTS_MAX;
use raftgrid_state_machine::{UPDATE_KIND, views};

use crate::artifacts::sources::{FinishedFile, OutputFile};
use crate::artifacts::store::{Artifacts, Description, PlacedArtifact};
use crate::limits::{SLICE_CHECK_EVERY_MS, UPDATE_PART_BYTES_MIN};
use crate::ports::CallError;

enum Part {
    Writing { file: OutputFile, missing_bytes: u64 },
    Finished(FinishedFile),
    Storing(Receiver<Result<PlacedArtifact, CallError>>),
}

pub(super) struct UpdateParts {
    artifacts: Arc<Artifacts>,
    /// Jobs of the pool have weak references, so they store nothing after a sum has failed.
    description: Arc<Description>,
    /// `None`: the update has one part, which `store` stores.
    pool: Option<Pool>,
    total_bytes: u64,
    /// Of each part but the last.
    part_bytes: u64,
    parts: Vec<Part>,
}

impl UpdateParts {
    pub(super) fn new(
        artifacts: Arc<Artifacts>,
        description: Description,
        pool: Option<Pool>,
    ) -> Self {
        Self {
            artifacts,
            description: Arc::new(description),
            pool,
            total_bytes: 0,
            part_bytes: 1,
            parts: Vec::new(),
        }
    }

    /// Deletes the parts that earlier sums of this round have left, also those of other leaders.
    /// They would take space for hours, until they expire. Blocks.
    pub(super) fn delete_leftovers(
        artifacts: &Artifacts,
        job: &JobRow,
        round: &RoundRow,
    ) -> Result<(), CallError> {
        let mut left = Vec::new();
        // Ids rise with time, and each sum is later than the round's model.
        views::artifact_rows_from(
            artifacts.views.view().0.as_ref(),
            round.model_artifact,
            |row| {
                let is_part = row.kind == UPDATE_KIND && row.job_sequence == job.sequence;
                left.extend(
                    (is_part && row.state == ArtifactState::ARTIFACT_BEGUN)
                        .then_some(row.artifact_id),
                );
                true
            },
        )?;
        left.into_iter().for_each(|artifact_id| artifacts.abandon(artifact_id));
        Ok(())
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.total_bytes
    }

    /// Returns the parts when all are durable. If one fails or is incomplete, it deletes the
    /// others. Blocks.
    pub(super) fn store(mut self) -> Result<Vec<CommitArtifact>, CallError> {
        let placed: Vec<_> =
            std::mem::take(&mut self.parts).into_iter().map(|part| self.wait_for(part)).collect();
        if placed.iter().any(Result::is_err) {
            placed.iter().flatten().for_each(|part| self.artifacts.abandon(part.artifact_id));
        }
        let commit = |PlacedArtifact { artifact_id, receipts, .. }| CommitArtifact {
            artifact_id,
            receipts: receipts.into(),
            ..CommitArtifact::default()
        };
        placed.into_iter().map(|part| part.map(commit)).collect()
    }

    fn wait_for(&self, part: Part) -> Result<PlacedArtifact, CallError> {
        match part {
            Part::Writing { .. } => Err(incomplete()),
            Part::Finished(file) => {
                self.artifacts.place(&self.description, file.writer, file.digest)
            }
            // The job always answers, because transfers end when they make no progress.
            Part::Storing(answer) => loop {
                if let Some(placed) = receive(
                    &*self.artifacts.clock,
                    &answer,
                    Duration::from_millis(SLICE_CHECK_EVERY_MS),
                ) {
                    break placed;
                }
            },
        }
    }

    /// Starts to store a part, if the pool has room.
    fn finish(&self, file: OutputFile) -> Result<Part, CallError> {
        let file = file.finish()?;
        let Some(slot) = self.pool.as_ref().and_then(|pool| pool.slot().ok()) else {
            return Ok(Part::Finished(file));
        };
        let artifacts = self.artifacts.clone();
        let description = Arc::downgrade(&self.description);
        let (sender, answer) = bounded(1);
        slot.run(Box::new(move || {
            if let Some(description) = description.upgrade().map(Arc::unwrap_or_clone) {
                let _ = sender.send(artifacts.place(&description, file.writer, file.digest));
            }
        }));
        Ok(Part::Storing(answer))
    }

    fn empty_file(&self) -> OutputFile {
        OutputFile::new(self.artifacts.files.clone(), self.description.algorithm)
    }
}

fn incomplete() -> CallError {
    CallError::Internal("a part of the update was not written exactly once".to_owned())
}

impl Sink for UpdateParts {
    fn begin(&mut self, total_bytes: u64) -> Result<(), SourceError> {
        let count = (total_bytes / UPDATE_PART_BYTES_MIN).clamp(2, UPDATE_PARTS_MAX as u64);
        self.total_bytes = total_bytes;
        self.part_bytes =
            if self.pool.is_some() { total_bytes.div_ceil(count) } else { total_bytes };
        for number in 0..total_bytes.div_ceil(self.part_bytes) {
            let mut file = self.empty_file();
            let missing_bytes = self.part_bytes.min(total_bytes - number * self.part_bytes);
            file.begin(missing_bytes)?;
            self.parts.push(Part::Writing { file, missing_bytes });
        }
        Ok(())
    }

    fn write_at(&mut self, mut offset: u64, mut data: &[u8]) -> Result<(), SourceError> {
        while !data.is_empty() {
            let number = (offset / self.part_bytes) as usize;
            let start = offset % self.part_bytes;
            let (inside, rest) = data.split_at(data.len().min((self.part_bytes - start) as usize));
            let empty = self.empty_file();
            let Some(Part::Writing { file, missing_bytes }) = self.parts.get_mut(number) else {
                return Err(SourceError::new(incomplete()));
            };
            file.write_at(start, inside)?;
            *missing_bytes = missing_bytes.saturating_sub(inside.len() as u64);
            if *missing_bytes == 0 {
                let file = std::mem::replace(file, empty);
                self.parts[number] = self.finish(file).map_err(SourceError::new)?;
            }
            offset += inside.len() as u64;
            data = rest;
        }
        Ok(())
    }
}
