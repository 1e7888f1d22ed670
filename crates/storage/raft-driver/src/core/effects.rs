//! Effects of a drain, which the runner carries out.

use crate::error::{ChangeError, ProposeError, ReadError, SnapshotError, TransferError};
use crate::traits::DurableWatermark;
use crate::types::{Entry, Index, Message, NodeId, Snapshot, SnapshotMeta, Term};

/// The runner's number for a request. It is never reused within one core.
pub type Ticket = u64;

/// Work for the apply side. The order matters.
#[derive(Clone, Debug)]
pub enum ApplyTask {
    /// Apply these committed entries. Their indexes are consecutive.
    Entries(Vec<Entry>),
    /// Restore this snapshot, which is durable in the log. Earlier tasks may have entries that the
    /// log no longer contains.
    Restore(Snapshot),
    /// Start making a snapshot, and pass the result to
    /// [`Core::snapshot_built`](super::Core::snapshot_built).
    BuildSnapshot,
}

/// Proposals that became one entry. `tickets[i]` belongs to payload i.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    pub index: Index,
    pub term: Term,
    pub tickets: Vec<Ticket>,
}

/// Index and term of the entry for a membership change, or why there is none.
pub type ChangeStart = Result<(Index, Term), ChangeError>;

/// What the runner must do after a drain.
#[derive(Debug, Default)]
pub struct Effects {
    /// New entries with proposals. Register the waiters before any entry is applied.
    pub proposed: Vec<Proposed>,
    /// Proposals that were not appended to the log.
    pub refused: Vec<(Ticket, ProposeError)>,
    /// Membership changes that were proposed or refused.
    pub changes: Vec<(Ticket, ChangeStart)>,
    /// Make everything written so far durable, then call [`Core::synced`](super::Core::synced) with
    /// the number of the watermark.
    pub sync: Option<DurableWatermark>,
    /// Messages that may be sent now.
    pub send: Vec<Message>,
    pub apply: Vec<ApplyTask>,
    /// Results of reads. The state machine here has applied the returned index.
    pub reads: Vec<(Ticket, Result<Index, ReadError>)>,
    /// Results of leadership transfers: the new leader, or an error.
    pub transfers: Vec<(Ticket, Result<NodeId, TransferError>)>,
    /// Results of requested snapshots.
    pub snapshots: Vec<(Ticket, Result<SnapshotMeta, SnapshotError>)>,
    /// Whether the role, term, leader or configuration changed.
    pub changed: bool,
    /// Ticks since contact with the leader or, on the leader, with a quorum. Set only if there was
    /// new contact.
    pub contact_ticks_ago: Option<u64>,
}
