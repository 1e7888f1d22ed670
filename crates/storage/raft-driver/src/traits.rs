//! Traits that the embedding program implements: log, state machine, transport and observer.

use bytes::Bytes;
use raftgrid_base::BoxError;

use crate::types::{
    ConfState, Entry, Index, InitialState, LogBatch, Message, NodeId, Snapshot, SnapshotMeta,
    Status, Term,
};

/// The log's storage failed. The process must end, whatever the cause: a failed fsync is never
/// retried.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action} the raft log; the process must end: {cause}")]
pub struct LogError {
    /// "write", "sync" or "read".
    pub action: &'static str,
    /// The error of the storage.
    pub cause: String,
}

/// Why entries or a term cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum LogReadError {
    /// The index was compacted. A snapshot covers it.
    #[error("failed to read the log: the index was compacted")]
    Compacted,
    /// The index is after the end of the log.
    #[error("failed to read the log: the index is not there yet")]
    Unavailable,
    #[error(transparent)]
    Medium(#[from] LogError),
}

/// Answer of the log to a request for a snapshot.
#[derive(Debug)]
pub enum SnapshotAnswer {
    /// The configuration in the snapshot contains the receiver. Its index is at least the requested
    /// one, and at least the last compacted one.
    Ready(Snapshot),
    /// No snapshot fits yet. Ask again later.
    Ordered,
}

/// The raft log and its hard state. Reads see all writes, durable or not. The raft thread owns it;
/// other threads use a reader.
pub trait LogStore: Send + 'static {
    /// Reads the log from other threads.
    type Reader: LogReader;
    /// Makes writes durable. It runs on the thread `raft-sync`.
    type Syncer: Syncer;

    /// Returns the state found at boot. Called once.
    fn initial_state(&self) -> InitialState;
    /// Makes `batch` visible atomically. It is durable once a later `Syncer::sync` has returned.
    fn write(&mut self, batch: LogBatch) -> Result<(), LogError>;
    /// Deletes entries up to and including `index`. The caller ensures that they are applied and
    /// that the tables are flushed. No sync is needed.
    fn compact(&mut self, index: Index) -> Result<(), LogError>;
    fn reader(&self) -> Self::Reader;
    /// Returns the syncer. Called once.
    fn syncer(&self) -> Self::Syncer;
}

/// Reads the log from any thread.
pub trait LogReader: Clone + Send + Sync + 'static {
    /// Returns entries in `low..high`: at most `bytes_max` bytes of data, but at least one entry.
    fn entries(&self, low: Index, high: Index, bytes_max: u64) -> Result<Vec<Entry>, LogReadError>;
    /// Returns the term of an entry, or that of the snapshot's last index.
    fn term(&self, index: Index) -> Result<Term, LogReadError>;
    /// Returns the first index that `entries` can return: the last compacted index + 1.
    fn first_index(&self) -> Index;
    /// Returns the last index. If the log is empty, that is the index of the snapshot, and 0 on an
    /// empty store.
    fn last_index(&self) -> Index;
    /// Returns a snapshot to send to replica `to`. Its configuration must contain `to`. Its index
    /// must be at least `request_index` and the last compacted index.
    fn snapshot(&self, request_index: Index, to: NodeId) -> SnapshotAnswer;
}

/// Makes visible writes durable.
pub trait Syncer: Send + 'static {
    /// Starts an fsync that covers everything written so far.
    /// [`SteppedRunner`](crate::SteppedRunner) lets time pass, and more writes happen, between this
    /// call and `sync`. If `sync` is called alone, the fsync starts there.
    fn begin(&mut self) {}
    /// Returns when everything written before the start of the fsync is durable. The store also
    /// records `watermark`, which describes the newest write, outside the log. At boot it shows
    /// whether the log lost its end.
    fn sync(&mut self, watermark: DurableWatermark) -> Result<(), LogError>;
}

/// What the log must contain after a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DurableWatermark {
    /// Number of the `Ready` that was written last.
    pub ready_number: u64,
    pub last_index: Index,
    /// Term of `last_index`.
    pub last_term: Term,
    /// Term in the hard state.
    pub term: Term,
    /// Vote in the hard state.
    pub vote: NodeId,
}

/// A committed entry with its payloads unpacked.
#[derive(Clone, Debug)]
pub struct Committed {
    pub index: Index,
    pub term: Term,
    /// Proposals in the entry, in order. Empty for the first entry of a new leader: the state
    /// machine must still record its index and term.
    pub payloads: Vec<Bytes>,
}

/// The replicated state machine and its tables. The apply thread owns it.
pub trait StateMachine: Send + 'static {
    /// Applies entries in order. Returns the replies for each entry: one for each payload, in
    /// order. A payload that cannot be decoded must end the process.
    fn apply(&mut self, entries: &[Committed]) -> Vec<Vec<Bytes>>;
    /// Records a new configuration at (index, term) with the entry's context.
    fn apply_membership(&mut self, index: Index, term: Term, conf: &ConfState, context: &Bytes);
    /// Returns the last applied index and its term.
    fn applied(&self) -> (Index, Term);
    /// Returns the highest index that is durable in the tables. The log is never compacted past it.
    fn flushed(&self) -> Index;
    /// Returns whether anybody waits for entries to be applied, or soon will. If not, the apply
    /// thread collects entries for some milliseconds, and so wakes less often. A leader must return
    /// true.
    fn is_in_demand(&self) -> bool {
        true
    }
    /// Requests a flush of the tables in the background.
    fn request_flush(&mut self);
    /// Replaces the state with that of an installed snapshot, which the log already refers to.
    fn restore(&mut self, snapshot: &Snapshot);
    /// Starts making a snapshot (a checkpoint) on another thread, which passes it to `done`.
    fn build_snapshot(&mut self, done: Box<dyn FnOnce(Result<Snapshot, BoxError>) + Send>);
}

/// Sends messages to peers. It never blocks, and may drop messages.
pub trait Transport: Send + 'static {
    /// Sends `messages`. Messages to one peer keep their order. For every message with a snapshot,
    /// the transport calls `RaftHandle::snapshot_sent` exactly once.
    fn send(&mut self, messages: Vec<Message>);
}

/// Receives changes of a replica's status. The raft thread calls it, so it must not block.
pub trait Observer: Send + 'static {
    /// Called when the role, term, leader or configuration changes.
    fn changed(&mut self, status: &Status);
    /// Called after contact with the leader, or on the leader with a quorum, about `ago_ms`
    /// milliseconds ago.
    fn contact(&mut self, ago_ms: u64) {
        let _ = ago_ms;
    }
}

impl From<SnapshotMeta> for Snapshot {
    fn from(meta: SnapshotMeta) -> Self {
        Self { meta, name: String::new() }
    }
}
