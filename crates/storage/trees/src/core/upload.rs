//! The steps that make one chunk durable.
//!
//! The writer sends each fragment straight to its replica. If one of them is out of its reach, it
//! relays the whole chunk through any replica. That one knows whether its peer is really down.

use raftgrid_proto::v1::BeginChunkResponse;

use super::queue::Queue;
use crate::error::TransferError;
use crate::limits::{BACKOFF, DIRECT_TRIES, PATIENCE_MS};

#[derive(Debug)]
pub enum Step {
    /// Pause, and call `BeginChunk`. Then call `begun`.
    Begin { pause_ms: u64 },
    /// Send all missing fragments at once. With `resumes`, ask each replica first how much it has.
    /// Then call `sent`.
    Send { chunk: BeginChunkResponse, resumes: bool },
    /// Upload the whole chunk to one replica. Then call `relayed`.
    Relay,
    /// With the id of the chunk.
    Done(Result<u64, TransferError>),
}

/// Begins with `ChunkUpload::FIRST`.
#[derive(Debug, Default)]
pub struct ChunkUpload {
    sends: u32,
    failures: u32,
    first_failure_ms: Option<u64>,
}

impl ChunkUpload {
    pub const FIRST: Step = Step::Begin { pause_ms: 0 };

    pub fn begun(
        &mut self,
        queue: &mut Queue,
        now_ms: u64,
        answer: Result<BeginChunkResponse, TransferError>,
    ) -> Step {
        let chunk = match answer {
            Ok(chunk) if chunk.is_stored => return Step::Done(Ok(chunk.artifact_id)),
            Ok(chunk) => chunk,
            Err(error) => {
                queue.avoid_none();
                return self.retry(now_ms, error);
            }
        };
        let is_reachable = chunk.missing.iter().all(|it| queue.is_reachable(&it.address, now_ms));
        if !is_reachable || self.sends >= DIRECT_TRIES {
            return Step::Relay;
        }
        self.sends += 1;
        Step::Send { chunk, resumes: self.sends > 1 }
    }

    /// `answers` say for each missing fragment whether it has completed the chunk.
    pub fn sent(
        &mut self,
        queue: &mut Queue,
        now_ms: u64,
        chunk: &BeginChunkResponse,
        answers: Vec<Result<bool, TransferError>>,
    ) -> Step {
        if answers.iter().any(|answer| matches!(answer, Ok(true))) {
            return Step::Done(Ok(chunk.artifact_id));
        }
        for (place, answer) in chunk.missing.iter().zip(answers) {
            match answer {
                Err(error @ (TransferError::Cancelled | TransferError::StaleLease(_))) => {
                    return Step::Done(Err(error));
                }
                Err(TransferError::Unavailable(_) | TransferError::Full(_))
                    if self.sends >= DIRECT_TRIES =>
                {
                    queue.avoid(&place.address, now_ms);
                }
                Ok(_) | Err(_) => {}
            }
        }
        Self::FIRST
    }

    pub fn relayed(&mut self, now_ms: u64, answer: Result<u64, TransferError>) -> Step {
        self.sends = 0;
        answer.map_or_else(|error| self.retry(now_ms, error), |id| Step::Done(Ok(id)))
    }

    fn retry(&mut self, now_ms: u64, error: TransferError) -> Step {
        let failing_ms = now_ms.saturating_sub(*self.first_failure_ms.get_or_insert(now_ms));
        if !matches!(error, TransferError::Unavailable(_)) || failing_ms >= PATIENCE_MS {
            return Step::Done(Err(error));
        }
        self.failures += 1;
        Step::Begin { pause_ms: BACKOFF.delay_ms(self.failures - 1) }
    }
}
