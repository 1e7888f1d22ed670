//! The interface through which the streams reach the driver.

use std::sync::{Arc, OnceLock};

use raftgrid_raft_driver::{Index, Message, NodeId, PeerVersions, RaftHandle, Role, Term};

/// The running replica as the transport sees it. No method blocks.
pub trait Raft: Send + Sync {
    /// Hands a peer's message to Raft. Returns false if it was dropped, because the queue is full.
    fn step(&self, message: Message) -> bool;
    /// Returns the term in which this replica leads, or `None` if it doesn't lead.
    fn leading_term(&self) -> Option<Term>;
    /// Returns the last index of its log.
    fn last_index(&self) -> Index;
    /// Reports that the last message to `node` was not delivered.
    fn unreachable(&self, node: NodeId);
    /// Reports whether a snapshot was delivered. Called exactly once per snapshot.
    fn snapshot_sent(&self, to: NodeId, ok: bool);
}

impl Raft for RaftHandle {
    fn step(&self, message: Message) -> bool {
        RaftHandle::step(self, message)
    }
    fn leading_term(&self) -> Option<Term> {
        let status = self.status();
        (status.role == Role::Leader).then_some(status.term)
    }
    fn last_index(&self) -> Index {
        self.status().last
    }
    fn unreachable(&self, node: NodeId) {
        RaftHandle::unreachable(self, node);
    }
    fn snapshot_sent(&self, to: NodeId, ok: bool) {
        RaftHandle::snapshot_sent(self, to, ok);
    }
}

/// Holds the replica once it runs, because the transport is created before the replica. Messages
/// that arrive earlier are dropped.
#[derive(Clone, Default)]
pub struct RaftSlot {
    raft: Arc<OnceLock<Arc<dyn Raft>>>,
    versions: Arc<OnceLock<PeerVersions>>,
}

impl RaftSlot {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the running replica. Only the first call has an effect.
    pub fn fill(&self, raft: Arc<dyn Raft>) {
        let _ = self.raft.set(raft);
    }

    /// Stops messages to peers that were refused because of their cluster version. Only the first
    /// call has an effect.
    pub fn set_versions(&self, versions: PeerVersions) {
        let _ = self.versions.set(versions);
    }

    /// Whether `node` was refused because it cannot follow the state here. If it still received
    /// messages, it could apply them and diverge.
    pub(crate) fn barred(&self, node: NodeId) -> bool {
        self.versions.get().is_some_and(|versions| versions.is_refused(node))
    }

    /// Returns false if the message was dropped.
    pub(crate) fn step(&self, message: Message) -> bool {
        self.raft.get().is_some_and(|raft| raft.step(message))
    }

    pub(crate) fn leading_term(&self) -> Option<Term> {
        self.raft.get().and_then(|raft| raft.leading_term())
    }

    /// Returns 0 if the replica doesn't run yet.
    pub(crate) fn last_index(&self) -> Index {
        self.raft.get().map_or(0, |raft| raft.last_index())
    }

    pub(crate) fn unreachable(&self, node: NodeId) {
        if let Some(raft) = self.raft.get() {
            raft.unreachable(node);
        }
    }

    pub(crate) fn snapshot_sent(&self, to: NodeId, ok: bool) {
        if let Some(raft) = self.raft.get() {
            raft.snapshot_sent(to, ok);
        }
    }
}
