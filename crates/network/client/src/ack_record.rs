//! A line of a worker's `acks.jsonl`. The worker writes it, and the audit reads it.

use raftgrid_base::hex;
use raftgrid_proto::v1::{Ack, AckOutcome, GradientChunk};
use serde::{Deserialize, Serialize};

/// The cluster's answer to a gradient. No field has a default, so a reader can't rely on one that
/// the writer leaves out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AckRecord {
    /// The job's name.
    pub job: String,
    /// Tells jobs with the same name apart. 0 if the gradient didn't reach the ledger.
    pub job_created_at_ms: i64,
    /// Counts from 0.
    pub round: u64,
    /// Counts from 0.
    pub shard: u32,
    /// The BLAKE3 of the gradient, in hex.
    pub digest: String,
    /// The id of the trainer's task.
    pub task: String,
    /// The lease epoch. A later attempt of the task has a higher one.
    pub epoch: u64,
    /// What the cluster answered.
    pub outcome: RecordedOutcome,
    /// Log position of the accepted gradient.
    pub position: u64,
    /// The rounds that the job had committed at that time.
    pub ledger_rounds: u64,
    /// The hash chain over these rounds, in hex.
    pub ledger_hash: String,
}

/// An `AckOutcome` in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum RecordedOutcome {
    /// The gradient is in the ledger.
    Accepted,
    /// The ledger has this shard's gradient already.
    Duplicate,
    /// The gradient came too late to count.
    Stale,
    /// The gradient is invalid.
    Rejected,
    /// It differs from another computation of the same step.
    Mismatch,
    /// The worker holds it, and it counts when its round is committed.
    Offered,
}

impl AckRecord {
    /// `head` is the first chunk of the gradient.
    pub fn new(head: &GradientChunk, ack: &Ack) -> Self {
        let ledger = ack.get_ledger_head();
        Self {
            job: head.job_id.clone(),
            job_created_at_ms: ledger.job_created_at_ms,
            round: head.round,
            shard: head.shard,
            digest: hex::encode(&head.blake3),
            task: head.task_id.clone(),
            epoch: head.lease_epoch,
            outcome: match ack.outcome {
                AckOutcome::ACK_ACCEPTED => RecordedOutcome::Accepted,
                AckOutcome::ACK_DUPLICATE => RecordedOutcome::Duplicate,
                AckOutcome::ACK_STALE => RecordedOutcome::Stale,
                AckOutcome::ACK_REJECTED => RecordedOutcome::Rejected,
                AckOutcome::ACK_MISMATCH => RecordedOutcome::Mismatch,
                AckOutcome::ACK_OFFERED => RecordedOutcome::Offered,
            },
            position: ack.position,
            ledger_rounds: ledger.rounds,
            ledger_hash: hex::encode(&ledger.hash),
        }
    }

    /// Whether the gradient must be in the ledger. An offered one may still be withdrawn.
    pub fn is_acknowledged(&self) -> bool {
        matches!(self.outcome, RecordedOutcome::Accepted | RecordedOutcome::Duplicate)
    }
}
