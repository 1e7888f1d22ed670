//! The handle with which the rest of the process uses a running replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use crossbeam::channel::{Receiver, Sender, TrySendError};
use parking_lot::Mutex;
use raftgrid_base::BoxError;

use super::fsync_timer::FsyncTimer;
use super::reply::Reply;
use crate::error::{
    ChangeError, ProposeDone, ProposeError, ReadError, SnapshotError, TransferError,
};
use crate::limits::PAYLOAD_BYTES_MAX;
use crate::metrics::Metrics;
use crate::types::{Index, MembershipChange, Message, NodeId, Snapshot, SnapshotMeta, Status};

/// Gets the outcome of a proposal. It is called once, on a thread of the driver, and must not block
/// or panic.
pub type ProposeCallback = Box<dyn FnOnce(Result<ProposeDone, ProposeError>) + Send>;
/// Gets an index once the state machine here covers everything that was acknowledged before the
/// read started.
pub type ReadCallback = Box<dyn FnOnce(Result<Index, ReadError>) + Send>;
/// Gets the index at which the membership changed.
pub type ChangeCallback = Box<dyn FnOnce(Result<Index, ChangeError>) + Send>;
/// Gets the new leader.
pub type TransferCallback = Box<dyn FnOnce(Result<NodeId, TransferError>) + Send>;
/// Gets the position and configuration of the snapshot.
pub type SnapshotCallback = Box<dyn FnOnce(Result<SnapshotMeta, SnapshotError>) + Send>;

pub(super) type ProposeReply = Reply<Result<ProposeDone, ProposeError>>;
pub(super) type ReadReply = Reply<Result<Index, ReadError>>;
pub(super) type ChangeReply = Reply<Result<Index, ChangeError>>;
pub(super) type TransferReply = Reply<Result<NodeId, TransferError>>;
pub(super) type SnapshotReply = Reply<Result<SnapshotMeta, SnapshotError>>;

/// A caller that waits for an entry.
pub(super) enum Waiter {
    Propose(ProposeReply),
    Change(ChangeReply),
}

pub(super) enum ClientInput {
    Propose(Bytes, ProposeReply),
    Read(ReadReply),
    Change(MembershipChange, Bytes, ChangeReply),
    Transfer(Option<NodeId>, TransferReply),
    SnapshotNow(SnapshotReply),
}

pub(super) enum PeerInput {
    Step(Message),
    Unreachable(NodeId),
}

/// Inputs that are never dropped and come before all others. There are few: each answers a request
/// of the raft thread, reports a rare change of state, or waits for the answer to the one before.
pub(super) enum Completion {
    Synced(u64),
    /// The apply side has added a report that must not wait (see `ApplyReports::add`).
    ApplyReports,
    ConfirmLeadership(ReadReply),
    SnapshotBuilt(Result<Snapshot, BoxError>),
    SnapshotSent(NodeId, bool),
    LowDiskSpace(bool),
    HasReaders(bool),
    /// A message with a snapshot, which took long to receive.
    Snapshot(Message),
    Stop,
}

pub(super) struct Shared {
    pub(super) stopped: AtomicBool,
    /// The receiving ends of the clients' inboxes. A stop empties them, because a bounded channel
    /// keeps inputs that are never received, and their callbacks would not be called.
    client_inboxes: [Receiver<ClientInput>; 2],
    status: Mutex<Arc<Status>>,
    peer_messages_dropped: AtomicU64,
    pub(super) metrics: Metrics,
    pub(super) fsync_timer: FsyncTimer,
}

impl Shared {
    pub(super) fn new(
        status: Status,
        client_inboxes: [Receiver<ClientInput>; 2],
        metrics: Metrics,
    ) -> Self {
        let status = Mutex::new(Arc::new(status));
        let stopped = AtomicBool::new(false);
        let peer_messages_dropped = AtomicU64::new(0);
        let fsync_timer = FsyncTimer::new(metrics.fsync_seconds.clone());
        Self { stopped, client_inboxes, status, peer_messages_dropped, metrics, fsync_timer }
    }

    /// From now on, all calls are answered with `Stopped`, and so are those in the inbox.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
        self.abandon_inbox();
    }

    /// After a stop: drops the inputs in the inbox, which calls their callbacks.
    pub(super) fn abandon_inbox(&self) {
        self.client_inboxes.iter().flat_map(Receiver::try_iter).for_each(drop);
    }

    pub(super) fn set_status(&self, status: Status) -> Arc<Status> {
        let status = Arc::new(status);
        *self.status.lock() = Arc::clone(&status);
        status
    }
}

/// A running replica. It is cheap to clone and can be used from any thread. No call blocks.
#[derive(Clone)]
pub struct RaftHandle {
    shared: Arc<Shared>,
    clients: Sender<ClientInput>,
    reads: Sender<ClientInput>,
    peers: Sender<PeerInput>,
    completions: Sender<Completion>,
}

impl RaftHandle {
    pub(super) fn new(
        shared: Arc<Shared>,
        clients: Sender<ClientInput>,
        reads: Sender<ClientInput>,
        peers: Sender<PeerInput>,
        completions: Sender<Completion>,
    ) -> Self {
        Self { shared, clients, reads, peers, completions }
    }

    /// Proposes a payload of at most 256 KiB. The callback gets the reply of the state machine, or
    /// an error.
    pub fn propose(&self, payload: Bytes, callback: ProposeCallback) {
        let reply = Reply::new(callback, Err(ProposeError::Stopped));
        if payload.len() > PAYLOAD_BYTES_MAX {
            return reply.call(Err(ProposeError::TooLarge));
        }
        if let Some(ClientInput::Propose(_, reply)) =
            self.send(ClientInput::Propose(payload, reply))
        {
            reply.call(Err(ProposeError::Busy));
        }
    }

    /// Starts a linearizable read (ReadIndex). Only the leader serves it. The callback is called
    /// once the state machine here has applied everything that was acknowledged before this call.
    /// Data that is read after that is at least as new.
    pub fn read(&self, callback: ReadCallback) {
        let reply = Reply::new(callback, Err(ReadError::Stopped));
        if let Some(ClientInput::Read(reply)) = self.send(ClientInput::Read(reply)) {
            reply.call(Err(ReadError::Busy));
        }
    }

    /// Asks a quorum whether this replica still leads. The callback gets a read index, which the
    /// state machine may not have applied yet.
    ///
    /// This never waits behind requests of clients. So the caller must wait for the answer before
    /// it calls this again.
    pub fn confirm_leadership(&self, callback: ReadCallback) {
        let reply = Reply::new(callback, Err(ReadError::Stopped));
        // After a stop, the input is dropped, which calls the callback.
        let _ = self.completions.send(Completion::ConfirmLeadership(reply));
    }

    /// Changes the membership. `StateMachine::apply_membership` gets `context` with the change. The
    /// callback is called when the change is applied here.
    pub fn change_membership(
        &self,
        change: MembershipChange,
        context: Bytes,
        callback: ChangeCallback,
    ) {
        let reply = Reply::new(callback, Err(ChangeError::Stopped));
        if let Some(ClientInput::Change(_, _, reply)) =
            self.send(ClientInput::Change(change, context, reply))
        {
            reply.call(Err(ChangeError::Busy));
        }
    }

    /// Transfers leadership to `to`, or to the most suitable voter. The callback is called when
    /// another replica leads, or after a timeout.
    pub fn transfer_leadership(&self, to: Option<NodeId>, callback: TransferCallback) {
        let reply = Reply::new(callback, Err(TransferError::Stopped));
        if let Some(ClientInput::Transfer(_, reply)) = self.send(ClientInput::Transfer(to, reply)) {
            reply.call(Err(TransferError::Refused {
                reason: "this replica is busy; try again later".to_owned(),
            }));
        }
    }

    /// Makes a snapshot that covers everything applied so far.
    pub fn snapshot_now(&self, callback: SnapshotCallback) {
        let reply = Reply::new(callback, Err(SnapshotError::Stopped));
        if let Some(ClientInput::SnapshotNow(reply)) = self.send(ClientInput::SnapshotNow(reply)) {
            reply.call(Err(SnapshotError::Busy));
        }
    }

    /// Processes a message from a peer. If the inbox is full, it is dropped, because raft sends it
    /// again, and the result is false. If the message carries a snapshot, the transport must first
    /// stage, verify and fsync its files, and name them in `message.snapshot`. Such a message is
    /// dropped only after a stop.
    pub fn step(&self, message: Message) -> bool {
        if message.snapshot.is_some() {
            self.completions.send(Completion::Snapshot(message)).is_ok()
        } else {
            self.peer(PeerInput::Step(message))
        }
    }

    /// Reports that the last message to `node` was not delivered.
    pub fn unreachable(&self, node: NodeId) {
        self.peer(PeerInput::Unreachable(node));
    }

    /// Reports whether a snapshot was sent. Call this exactly once for each, also after a timeout.
    pub fn snapshot_sent(&self, to: NodeId, ok: bool) {
        // After a stop, the report is not needed.
        let _ = self.completions.send(Completion::SnapshotSent(to, ok));
    }

    /// Reports that the local disk is almost full, or no longer is. While it is, a follower accepts
    /// only small appends.
    pub fn set_low_disk_space(&self, low: bool) {
        // After a stop, nothing is written.
        let _ = self.completions.send(Completion::LowDiskSpace(low));
    }

    /// Reports whether clients read the state here, or wait for it. Without readers, a follower
    /// learns of a commit up to one tick later. Call this only when the value changes. It is true
    /// at the start.
    pub fn set_has_readers(&self, has_readers: bool) {
        // After a stop, nothing is applied.
        let _ = self.completions.send(Completion::HasReaders(has_readers));
    }

    /// Returns the replica's view of its group, as of the last turn of the raft thread.
    pub fn status(&self) -> Arc<Status> {
        Arc::clone(&self.shared.status.lock())
    }

    /// Returns the number of messages from peers that were dropped because the inbox was full.
    pub fn peer_messages_dropped(&self) -> u64 {
        self.shared.peer_messages_dropped.load(Ordering::Relaxed)
    }

    /// Returns the number of turns of the raft thread. There is at least one per tick.
    pub fn turns(&self) -> u64 {
        self.shared.metrics.turn_seconds.count()
    }

    /// Returns for how long the current fsync of the log has been running, or zero if there is
    /// none.
    pub fn fsync_age(&self) -> Duration {
        self.shared.fsync_timer.age()
    }

    /// Returns the number of inputs that wait for the raft thread, from clients and from peers.
    pub fn queued(&self) -> (usize, usize) {
        (self.clients.len() + self.reads.len(), self.peers.len())
    }

    /// Returns the input if the inbox is full. After a stop, the input is dropped, which calls its
    /// callback with `Stopped`.
    fn send(&self, input: ClientInput) -> Option<ClientInput> {
        if self.shared.stopped.load(Ordering::SeqCst) {
            return None;
        }
        let inbox = if matches!(input, ClientInput::Read(_)) { &self.reads } else { &self.clients };
        match inbox.try_send(input) {
            Ok(()) => {
                // If the replica stops after this check, the stop finds the input in the inbox.
                if self.shared.stopped.load(Ordering::SeqCst) {
                    self.shared.abandon_inbox();
                }
                None
            }
            Err(TrySendError::Full(input)) => {
                self.shared.metrics.client_inbox_full.inc();
                Some(input)
            }
            Err(TrySendError::Disconnected(_)) => None,
        }
    }

    /// Returns whether the input was queued.
    fn peer(&self, input: PeerInput) -> bool {
        let queued = self.peers.try_send(input).is_ok();
        if !queued {
            self.shared.peer_messages_dropped.fetch_add(1, Ordering::Relaxed);
            self.shared.metrics.peer_inbox_full.inc();
        }
        queued
    }
}
