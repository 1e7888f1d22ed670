//! Errors of the driver's calls. Each variant says whether a retry helps.

use crate::limits::CHANGE_CONTEXT_BYTES_MAX;
use crate::types::{Index, NodeId, Term};

/// A proposal that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProposeDone {
    pub index: Index,
    pub term: Term,
    /// Position of the payload in its entry, from 0.
    pub ordinal: u32,
    /// The state machine's reply to the payload.
    pub reply: bytes::Bytes,
}

/// Why a proposal was not applied, or may not have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Not proposed. Ask `leader`, which is 0 if this replica knows no leader.
    #[error("failed to propose: this replica does not lead; leader is {leader}")]
    NotLeader { leader: NodeId },
    /// Not proposed: too many proposals are in progress. Retry later.
    #[error("failed to propose: this replica is busy; try again later")]
    Busy,
    /// Not proposed. A retry does not help.
    #[error("failed to propose: a payload may have at most 256 KiB")]
    TooLarge,
    /// Not applied: another leader's entry replaced it in the log. A retry is safe.
    #[error("failed to propose: another leader's entry replaced it; try again")]
    Superseded,
    /// The proposal may have been applied, or may still be. A snapshot covered its index, its
    /// deadline passed, or this replica stopped. Retry only with a request id, which prevents that
    /// it is applied twice.
    #[error("failed to learn whether the proposal was applied")]
    Unknown,
    /// Not proposed.
    #[error("failed to propose: this replica has stopped")]
    Stopped,
}

/// Why this replica cannot serve a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Ask `leader`, which is 0 if this replica knows no leader. Also returned if leadership moved
    /// during the read.
    #[error("failed to read: this replica does not lead; leader is {leader}")]
    NotLeader { leader: NodeId },
    /// Too many reads are waiting. Retry later.
    #[error("failed to read: this replica is busy; try again later")]
    Busy,
    #[error("failed to read: this replica has stopped")]
    Stopped,
}

/// Why the membership did not change, or may not have changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Ask `leader`, which is 0 if this replica knows no leader.
    #[error("failed to change the membership: this replica does not lead; leader is {leader}")]
    NotLeader { leader: NodeId },
    /// Another change or a transfer of leadership is in progress. Retry later.
    #[error(
        "failed to change the membership: another change or a transfer is in progress; try \
         again later"
    )]
    Busy,
    /// The change is harmful or has no effect.
    #[error("failed to change the membership: {reason}")]
    Refused { reason: InvalidMembership },
    /// The learner lags too far behind to become a voter. Retry later.
    #[error("failed to change the membership: replica {node} has not caught up yet")]
    NotCaughtUp { node: NodeId },
    /// The membership did not change: another leader's entry replaced this one in the log.
    #[error(
        "failed to change the membership: another leader's entry replaced it; check the \
         membership and try again"
    )]
    Superseded,
    /// The membership may have changed. Read the configuration to find out.
    #[error("failed to learn whether the membership changed")]
    Unknown,
    /// Not proposed.
    #[error("failed to change the membership: this replica has stopped")]
    Stopped,
}

/// Why a configuration, or a change of it, is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMembership {
    #[error("0 is not a valid replica id")]
    ZeroId,
    #[error("replica {0} is already a member")]
    AlreadyMember(NodeId),
    #[error("replica {0} is not a member")]
    NotMember(NodeId),
    #[error("replica {0} is not a learner")]
    NotLearner(NodeId),
    #[error("replica {0} is not a voter")]
    NotVoter(NodeId),
    #[error("this replica is the leader; transfer leadership first")]
    IsLeader,
    #[error("too few healthy voters would remain for a quorum; unresponsive: {unresponsive:?}")]
    NoHealthyQuorum { unresponsive: Vec<NodeId> },
    #[error("the context is larger than {CHANGE_CONTEXT_BYTES_MAX} bytes")]
    ContextTooLarge,
    #[error("there is no voter")]
    NoVoter,
    #[error("a replica is listed twice, or has the id 0")]
    Duplicate,
    /// raft-rs can't decode or apply it.
    #[error("{0}")]
    Impossible(String),
}

/// Why leadership did not move.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Ask `leader`, which is 0 if this replica knows no leader.
    #[error("failed to transfer leadership: this replica does not lead; leader is {leader}")]
    NotLeader { leader: NodeId },
    /// The target cannot become leader, or another transfer is in progress.
    #[error("failed to transfer leadership: {reason}")]
    Refused { reason: String },
    /// The target did not become leader in time. A retry may help.
    #[error("failed to transfer leadership: the target did not take over in time")]
    TimedOut,
    #[error("failed to transfer leadership: this replica has stopped")]
    Stopped,
}

/// Why no snapshot was made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// The state machine failed to make one.
    #[error("failed to make a snapshot: {0}")]
    Failed(String),
    /// Too many calls are waiting. Retry later.
    #[error("failed to make a snapshot: this replica is busy; try again later")]
    Busy,
    #[error("failed to make a snapshot: this replica has stopped")]
    Stopped,
}

/// Why a replica does not start. A retry does not help.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error("failed to start: {0}")]
    Config(String),
    /// The log, the hard state and the state tables contradict each other.
    #[error("failed to start: log and tables are inconsistent: {0}")]
    Inconsistent(String),
    #[error("failed to start a thread: {0}")]
    Thread(#[from] std::io::Error),
}
