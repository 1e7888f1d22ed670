//! Moves the committed rounds of train jobs from the replicated state into artifacts, in the
//! background.

use std::sync::Arc;

use protobuf::Message;
use raftgrid_aggregation::Source;
use raftgrid_os::pool::Pool;
use raftgrid_proto::v1::{ArchiveRounds, Command_oneof_kind, Outcome};
use raftgrid_state_machine::views::NextSegment;
use raftgrid_state_machine::{LEDGER_KIND, views};
use slog::warn;

use crate::artifacts::sources::{ArtifactSource, FinishedFile, call_error};
use crate::artifacts::store::{Artifacts, Description};
use crate::ports::{CallError, Caller};

pub(crate) struct Archiver {
    pub artifacts: Arc<Artifacts>,
    /// Has one thread, so each segment follows the one before.
    pub pool: Pool,
}

impl Archiver {
    pub(crate) fn start(&self, job_sequence: u64) {
        let Ok(slot) = self.pool.slot() else { return };
        let artifacts = self.artifacts.clone();
        slot.run(Box::new(move || {
            if let Err(error) = add_segment(&artifacts, job_sequence) {
                warn!(
                    artifacts.logger,
                    "failed to archive rounds";
                    "job_sequence" => job_sequence,
                    "cause" => %error
                );
            }
        }));
    }
}

/// Blocks.
fn add_segment(artifacts: &Arc<Artifacts>, job_sequence: u64) -> Result<(), CallError> {
    let segment = views::next_segment(artifacts.views.view().0.as_ref(), job_sequence)?;
    let Some(segment) = segment else { return Ok(()) };
    let file = FinishedFile::of(&artifacts.files, &content(artifacts, &segment)?)?;
    let description =
        Description { kind: LEDGER_KIND.to_owned(), unbudgeted: true, ..Description::default() };
    let placed = artifacts.place(&description, file.writer, file.digest)?;
    let command = Command_oneof_kind::archive_rounds(ArchiveRounds {
        job_sequence,
        first_round: segment.rounds.start,
        end_round: segment.rounds.end,
        artifact_id: placed.artifact_id,
        receipts: placed.receipts.into(),
        ..ArchiveRounds::default()
    });
    let reply = artifacts.proposals.propose_one(Caller::default().command("", command))?;
    if reply.outcome != Outcome::OK {
        artifacts.abandon(placed.artifact_id);
        return Err(CallError::Precondition(reply.message));
    }
    Ok(())
}

fn content(artifacts: &Arc<Artifacts>, segment: &NextSegment) -> Result<Vec<u8>, CallError> {
    let mut bytes = Vec::new();
    for artifact_id in &segment.merged {
        let older = ArtifactSource::open(artifacts, *artifact_id)?;
        let start = bytes.len();
        bytes.resize(start + older.total_bytes() as usize, 0);
        older.read_at(0, &mut bytes[start..]).map_err(|error| call_error(&error))?;
    }
    segment
        .rows
        .write_to_vec(&mut bytes)
        .map_err(|error| CallError::Internal(error.to_string()))?;
    Ok(bytes)
}
