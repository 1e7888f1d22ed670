//! Types of the driver's interface. None of them belongs to raft-rs, RocksDB, gRPC or raftgrid's
//! protobufs.

use bytes::Bytes;

/// Index of a log entry. 0 means before the log.
pub type Index = u64;
pub type Term = u64;
/// Id of a replica. It is never 0 and never reused.
pub type NodeId = u64;

/// Type of a log entry. It does not depend on whether the entry has data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// Packed proposals, or the empty entry of a new leader.
    Normal,
    /// A membership change in raft's original form.
    ConfChange,
    /// A membership change that can use joint consensus. Without data, it leaves the joint
    /// configuration.
    ConfChangeV2,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: Index,
    /// Term in which the entry was proposed.
    pub term: Term,
    pub kind: EntryKind,
    /// Packed payloads (see `pack`), or an encoded membership change.
    pub data: Bytes,
    /// For membership changes: the address of the member and the request id.
    pub context: Bytes,
}

/// State that a replica must persist before it sends messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    pub term: Term,
    /// The candidate that got this replica's vote in `term`, or 0.
    pub vote: NodeId,
    /// Highest index known to be committed.
    pub commit: Index,
}

/// Raft's configuration at some index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfState {
    /// A commit needs a majority of them.
    pub voters: Vec<NodeId>,
    /// They get the log, and have no vote.
    pub learners: Vec<NodeId>,
    /// Voters of the old configuration while two are active (joint consensus).
    pub voters_outgoing: Vec<NodeId>,
    /// Voters that become learners when the joint configuration is left.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint configuration by itself.
    pub auto_leave: bool,
}

impl ConfState {
    /// Returns whether decisions need a majority of two sets of voters.
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns whether `node` is a voter or learner.
    pub fn contains(&self, node: NodeId) -> bool {
        self.voters.contains(&node)
            || self.learners.contains(&node)
            || self.voters_outgoing.contains(&node)
            || self.learners_next.contains(&node)
    }
}

/// Position and configuration of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    /// Last index in the snapshot.
    pub index: Index,
    /// Term of `index`.
    pub term: Term,
    /// Configuration as of `index`.
    pub conf: ConfState,
}

/// A snapshot that can be sent or installed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub meta: SnapshotMeta,
    /// The store's name for the files. On the sender it names a checkpoint, on the receiver the
    /// staged directory. The message carries the sender's name; the receiving transport replaces it
    /// before it calls `step`.
    pub name: String,
}

/// One atomic write to the log: all of it becomes visible, and later durable, at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogBatch {
    /// First delete every entry after this index: the log of a new leader replaces them.
    pub truncate_after: Option<Index>,
    /// New entries, with consecutive indexes.
    pub entries: Vec<Entry>,
    pub hard_state: Option<HardState>,
    /// Install this snapshot: delete the whole log, continue it after the snapshot, and use `name`
    /// as the state directory.
    pub snapshot: Option<Snapshot>,
}

impl LogBatch {
    pub fn is_empty(&self) -> bool {
        self.truncate_after.is_none()
            && self.entries.is_empty()
            && self.hard_state.is_none()
            && self.snapshot.is_none()
    }
}

/// State of the log and the tables at boot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InitialState {
    /// Newest durable hard state. The log has raised `commit` to at least `applied`.
    pub hard_state: HardState,
    /// Configuration as of `applied`, never a newer one.
    pub conf: ConfState,
    /// Last index applied to the state tables.
    pub applied: Index,
}

/// An encoded raft message with its sender and receiver. Only the driver decodes `data`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub to: NodeId,
    pub from: NodeId,
    pub data: Bytes,
    /// Set if the message carries a snapshot. The transport sends the files first.
    pub snapshot: Option<Snapshot>,
}

/// Role of a replica in its Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Asks for votes or pre-votes.
    Candidate,
    /// Takes the proposals, and replicates them.
    Leader,
}

/// A replica's view of its group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Id of this replica.
    pub node: NodeId,
    /// A learner is a follower.
    pub role: Role,
    /// Whether this replica is a learner in its own configuration.
    pub learner: bool,
    /// It rises with each election.
    pub term: Term,
    /// The leader that this replica knows, or 0.
    pub leader: NodeId,
    /// Highest index that this replica knows to be committed.
    pub commit: Index,
    /// Highest index applied to the state machine.
    pub applied: Index,
    /// First index in the log.
    pub first: Index,
    /// Last index in the log.
    pub last: Index,
    /// Newest configuration applied here.
    pub conf: ConfState,
    /// On a leader: id, highest acknowledged index and health of each member.
    pub progress: Vec<(NodeId, Index, bool)>,
    /// On a leader: the learners that can become voters now.
    pub caught_up: Vec<NodeId>,
    /// On a leader: whether it started to transfer leadership in this term. The target may campaign
    /// at any time, so such a leader has no read lease.
    pub transferred: bool,
    /// The longest read lease that is safe with the election timeouts of all voters, in
    /// milliseconds.
    pub lease_max_ms: u64,
    /// On a leader: whether the disks of so many voters are almost full that a commit needs one of
    /// them. It must then propose only what frees disk space.
    pub lacks_disk_space: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds `node` as a learner. The leader promotes it once it has caught up. A single voter
    /// promotes only two learners together.
    AddLearner { node: NodeId },
    /// Adds `node` as a learner that this leader does not promote, because it will replace another
    /// voter. A later leader does not know this, and may promote it.
    AddStandby { node: NodeId },
    /// Replaces voter `old` with `new` in one step (joint consensus), so the group never has one
    /// voter less.
    Replace {
        /// Any voter except the leader.
        old: NodeId,
        /// A learner that has caught up.
        new: NodeId,
    },
    /// Makes a learner a voter. It must have caught up.
    Promote { node: NodeId },
    /// Makes a voter a learner.
    Demote { node: NodeId },
    /// Removes a member.
    Remove {
        /// Any member except the leader.
        node: NodeId,
    },
}
