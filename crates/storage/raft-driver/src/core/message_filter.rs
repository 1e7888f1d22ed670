//! Checks messages of peers before raft-rs processes them.
//!
//! raft-rs panics on some messages that no correct peer sends. The guard drops such messages, and
//! others that break the protocol, and counts them by reason. The transport has already checked the
//! cluster id.
//!
//! Responses are accepted from members only. Requests are also accepted from replicas that are not
//! in the configuration applied here. A replica that was down must accept a leader, and vote for a
//! candidate, that joined since then (Raft thesis, section 4.1).

use raft::eraftpb::{Message as RaftMessage, MessageType};

use crate::limits::{
    ENTRY_BYTES_MAX, INDEX_MAX, LOW_DISK_SPACE_APPEND_BYTES_MAX, TERM_LEAP_MAX, TERM_MAX,
};
use crate::types::{NodeId, Snapshot};

use super::conf;
use super::convert::{conf_from, snapshot_to, sorted};

/// State of the local replica that the checks need.
pub(super) struct ReplicaState<'a> {
    pub(super) node: NodeId,
    pub(super) term: u64,
    pub(super) leader: NodeId,
    pub(super) leads: bool,
    pub(super) last_index: u64,
    pub(super) bootstrapped: bool,
    pub(super) installing: bool,
    pub(super) campaign_unsafe: bool,
    pub(super) distrusted: bool,
    /// Whether to drop large appends because the disk is almost full.
    pub(super) low_disk_space: bool,
    pub(super) is_member: &'a dyn Fn(NodeId) -> bool,
}

/// Why a message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dropped {
    /// The data is not a raft message.
    Undecodable,
    /// The message is for another replica, from this replica, or not from the replica that the
    /// transport authenticated.
    Misaddressed,
    /// raft-rs uses this type only within a replica.
    Local,
    /// A response of a replica that is not a member.
    NonMember,
    /// A term or index that no real group reaches.
    OutOfRange,
    /// An append with a gap, falling terms or an entry that is too large.
    MalformedAppend,
    /// A message from a second leader in the same term.
    SecondLeader,
    /// A snapshot without staged files, or with an invalid configuration.
    MalformedSnapshot,
    /// A response that acknowledges an entry that the leader does not have, or that requests a
    /// snapshot.
    MalformedResponse,
    /// The leader assumes entries that this log does not have.
    LostLog,
    /// A request for a vote from a replica that lost part of its log.
    Distrusted,
    /// A request to campaign that is not from the leader, or that arrived while campaigning is
    /// unsafe.
    TimeoutNow,
    /// Entries for a replica whose disk is almost full.
    LowDiskSpace,
    /// A rejection older than the last acknowledgement (raft-rs #557).
    StaleRejection,
    /// A request for a vote that the vote promise forbids (see `promise.rs`).
    Promised,
}

impl Dropped {
    pub const ALL: [Self; 15] = [
        Self::Undecodable,
        Self::Misaddressed,
        Self::Local,
        Self::NonMember,
        Self::OutOfRange,
        Self::MalformedAppend,
        Self::SecondLeader,
        Self::MalformedSnapshot,
        Self::MalformedResponse,
        Self::LostLog,
        Self::Distrusted,
        Self::TimeoutNow,
        Self::LowDiskSpace,
        Self::StaleRejection,
        Self::Promised,
    ];

    /// Returns the label of the metric.
    pub fn name(self) -> &'static str {
        match self {
            Self::Undecodable => "undecodable",
            Self::Misaddressed => "misaddressed",
            Self::Local => "local",
            Self::NonMember => "non_member",
            Self::OutOfRange => "out_of_range",
            Self::MalformedAppend => "malformed_append",
            Self::SecondLeader => "second_leader",
            Self::MalformedSnapshot => "malformed_snapshot",
            Self::MalformedResponse => "malformed_response",
            Self::LostLog => "lost_log",
            Self::Distrusted => "distrusted",
            Self::TimeoutNow => "timeout_now",
            Self::LowDiskSpace => "low_disk_space",
            Self::StaleRejection => "stale_rejection",
            Self::Promised => "promised",
        }
    }
}

/// Checks `message`, which the transport received from replica `sender`. Also replaces its snapshot
/// by the `staged` one and limits the hint of a rejection to the end of the log.
pub(super) fn check(
    message: &mut RaftMessage,
    sender: NodeId,
    staged: Option<&Snapshot>,
    replica: &ReplicaState<'_>,
) -> Result<(), Dropped> {
    // Otherwise a replica could vote and acknowledge in the name of another.
    if message.from == 0
        || message.from == replica.node
        || message.to != replica.node
        || message.from != sender
    {
        return Err(Dropped::Misaddressed);
    }
    check_ranges(message, replica)?;
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            check_leader(message, replica)?;
            check_append(message, replica)
        }
        MessageType::MsgHeartbeat => {
            check_leader(message, replica)?;
            // The leader sends a commit index only up to what this replica acknowledged in this
            // term, after its fsync. If the log ends earlier, it lost entries.
            if message.term >= replica.term && message.commit > replica.last_index {
                return Err(Dropped::LostLog);
            }
            Ok(())
        }
        MessageType::MsgSnapshot => {
            check_leader(message, replica)?;
            check_snapshot(message, staged)
        }
        MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
            if replica.distrusted {
                return Err(Dropped::Distrusted);
            }
            Ok(())
        }
        MessageType::MsgTimeoutNow => {
            let unsafe_now = replica.installing || replica.campaign_unsafe || replica.distrusted;
            if unsafe_now || message.from != replica.leader || message.term != replica.term {
                return Err(Dropped::TimeoutNow);
            }
            Ok(())
        }
        MessageType::MsgAppendResponse => {
            check_member(message, replica)?;
            check_append_response(message, replica)
        }
        MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVoteResponse => check_member(message, replica),
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => Err(Dropped::Local),
    }
}

/// Drops a message with a term or an index that no correct replica sends.
fn check_ranges(message: &RaftMessage, replica: &ReplicaState<'_>) -> Result<(), Dropped> {
    let out_of_range = |index: u64| index > INDEX_MAX;
    // A member may be far ahead. If a fault raised its term that much, the others must follow, or
    // it could never rejoin.
    let non_member = replica.bootstrapped && !(replica.is_member)(message.from);
    let leaps = non_member && message.term > replica.term.saturating_add(TERM_LEAP_MAX);
    if message.term == 0
        || message.term > TERM_MAX
        || leaps
        || message.log_term > TERM_MAX
        || [message.index, message.commit, message.reject_hint].into_iter().any(out_of_range)
    {
        return Err(Dropped::OutOfRange);
    }
    Ok(())
}

fn check_member(message: &RaftMessage, replica: &ReplicaState<'_>) -> Result<(), Dropped> {
    if (replica.is_member)(message.from) { Ok(()) } else { Err(Dropped::NonMember) }
}

fn check_leader(message: &RaftMessage, replica: &ReplicaState<'_>) -> Result<(), Dropped> {
    let other_leads = replica.leader != 0 && replica.leader != message.from;
    if message.term == replica.term && other_leads {
        return Err(Dropped::SecondLeader);
    }
    Ok(())
}

/// Checks that the entries follow `index` without a gap, and that their terms neither fall nor
/// exceed that of the message. raft-rs matches a previous entry of term 0 with anything beyond the
/// log, so term 0 is valid only with index 0.
fn check_append(message: &RaftMessage, replica: &ReplicaState<'_>) -> Result<(), Dropped> {
    if (message.index == 0) != (message.log_term == 0) || message.log_term > message.term {
        return Err(Dropped::MalformedAppend);
    }
    // Index 1 is the initial configuration, which is in no log. A replica without it must start
    // from a snapshot.
    if !replica.bootstrapped && message.index == 0 && !message.get_entries().is_empty() {
        return Err(Dropped::MalformedAppend);
    }
    let mut term = message.log_term.max(1);
    let mut index = message.index;
    for entry in message.get_entries() {
        index += 1;
        let too_large = entry.data.len() > ENTRY_BYTES_MAX || entry.context.len() > ENTRY_BYTES_MAX;
        if entry.index != index || entry.term < term || entry.term > message.term || too_large {
            return Err(Dropped::MalformedAppend);
        }
        term = entry.term;
    }
    let bytes: usize =
        message.get_entries().iter().map(|entry| entry.data.len() + entry.context.len()).sum();
    if replica.low_disk_space && bytes > LOW_DISK_SPACE_APPEND_BYTES_MAX {
        return Err(Dropped::LowDiskSpace);
    }
    Ok(())
}

/// Checks the snapshot, and replaces the sender's name for the files by the local one.
fn check_snapshot(message: &mut RaftMessage, staged: Option<&Snapshot>) -> Result<(), Dropped> {
    let staged = staged.ok_or(Dropped::MalformedSnapshot)?;
    let meta = message.get_snapshot().get_metadata();
    let sound = (1..=INDEX_MAX).contains(&meta.index)
        && (1..=message.term).contains(&meta.term)
        && staged.meta.index == meta.index
        && staged.meta.term == meta.term
        && sorted(&staged.meta.conf) == conf_from(meta.get_conf_state())
        && conf::check(&staged.meta.conf).is_ok();
    if !sound {
        return Err(Dropped::MalformedSnapshot);
    }
    message.set_snapshot(snapshot_to(staged));
    Ok(())
}

fn check_append_response(
    message: &mut RaftMessage,
    replica: &ReplicaState<'_>,
) -> Result<(), Dropped> {
    // No replica requests a snapshot from its leader.
    if message.request_snapshot != 0 {
        return Err(Dropped::MalformedResponse);
    }
    let current = replica.leads && message.term == replica.term;
    if current && message.index > replica.last_index {
        return Err(Dropped::MalformedResponse);
    }
    message.reject_hint = message.reject_hint.min(replica.last_index);
    Ok(())
}
