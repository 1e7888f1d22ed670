//! What replicas tell each other besides Raft's own messages, and what follows from it for disk
//! space and read leases.
//!
//! Hints are further fields of the encoded Raft message. raft-rs ignores unknown fields.
//!
//! A follower whose disk is almost full drops large appends, and the others commit without it. If
//! too few voters have disk space, the leader refuses new data, and followers must accept what the
//! log already contains. Otherwise nothing would be committed any more, not even deletions.

use bytes::Bytes;
use protobuf::{CodedOutputStream, Message as _};
use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::Core;
use super::compaction::position;
use super::convert::snapshot_from;
use crate::limits::LOW_DISK_SPACE_BACKLOG_BYTES_MAX;
use crate::traits::LogStore;
use crate::types::{Message, NodeId};

/// Number of the field with the hints about disk space and leases. raft-rs uses numbers below 100.
const FIELD: u32 = 1_000;
/// A field of its own, because the lease takes all high bits of `FIELD`.
const NO_READERS_FIELD: u32 = 1_001;

/// What the sender of a message tells its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hints {
    /// The sender's disk is almost full.
    pub(super) low_disk_space: bool,
    /// The receiver must accept the entries even if its disk is almost full.
    pub(super) must_accept: bool,
    /// In responses to heartbeats: the longest read lease that is safe with the sender's election
    /// timeout, in milliseconds.
    pub(super) lease_max_ms: u64,
    /// No client reads the sender's state, so it doesn't need the commit index early.
    pub(super) no_readers: bool,
}

impl Hints {
    pub(super) fn from_message(message: &RaftMessage) -> Self {
        let fields = message.get_unknown_fields();
        let field = |number: u32| {
            fields.get(number).and_then(|values| values.varint.last().copied()).unwrap_or(0)
        };
        let bits = field(FIELD);
        let no_readers = field(NO_READERS_FIELD) != 0;
        Self {
            low_disk_space: bits & 1 != 0,
            must_accept: bits & 2 != 0,
            lease_max_ms: bits >> 2,
            no_readers,
        }
    }

    /// Appends the fields to an encoded message.
    pub(super) fn append_to(self, data: &mut Vec<u8>) {
        let bits = self.lease_max_ms << 2
            | u64::from(self.must_accept) << 1
            | u64::from(self.low_disk_space);
        for (field, value) in [(FIELD, bits), (NO_READERS_FIELD, u64::from(self.no_readers))] {
            if value != 0 {
                let mut out = CodedOutputStream::vec(data);
                out.write_uint64(field, value)
                    .and_then(|()| out.flush())
                    .expect("a vector takes all bytes");
            }
        }
    }
}

impl<L: LogStore> Core<L> {
    /// Adds messages to the effects of this drain.
    pub(super) fn send(&mut self, messages: &[RaftMessage]) {
        for message in messages {
            let encoded = message_from(message, self.hints_for(message));
            self.effects.send.push(encoded);
        }
    }

    fn hints_for(&self, message: &RaftMessage) -> Hints {
        let kind = message.get_msg_type();
        Hints {
            low_disk_space: self.low_disk_space,
            must_accept: kind == MessageType::MsgAppend && self.must_accept(message.to),
            lease_max_ms: if kind == MessageType::MsgHeartbeatResponse {
                self.config.lease_max_ms
            } else {
                0
            },
            no_readers: !self.has_readers && !self.leads(),
        }
    }

    /// Records the hints of a member.
    pub(super) fn note_hints(&mut self, from: NodeId, kind: MessageType, hints: Hints) {
        if hints.low_disk_space {
            self.low_disks.insert(from);
        } else {
            self.low_disks.remove(&from);
        }
        if hints.no_readers {
            self.without_readers.insert(from);
        } else {
            self.without_readers.remove(&from);
        }
        if kind == MessageType::MsgHeartbeatResponse {
            self.lease_limits.insert(from, hints.lease_max_ms);
        }
    }

    /// Returns whether the last message of `node` said that its disk is almost full.
    pub(super) fn is_low_on_disk(&self, node: NodeId) -> bool {
        match node == self.config.node {
            true => self.low_disk_space,
            false => self.low_disks.contains(&node),
        }
    }

    /// Returns whether a commit needs voters whose disks are almost full.
    pub(super) fn lacks_disk_space(&self) -> bool {
        [&self.conf.voters, &self.conf.voters_outgoing].into_iter().any(|voters| {
            let has_space =
                |node: &&NodeId| self.is_healthy(**node) && !self.is_low_on_disk(**node);
            voters.iter().any(|node| self.is_low_on_disk(*node))
                && voters.iter().filter(has_space).count() < voters.len() / 2 + 1
        })
    }

    /// Returns whether `node` must accept entries although its disk is almost full. A member that
    /// lacks many entries could fill its disk with them.
    fn must_accept(&self, node: NodeId) -> bool {
        let near = || {
            let progress = self.node.raft.prs().get(node);
            progress.is_some_and(|it| {
                self.log_bytes.after(position(it)) <= LOW_DISK_SPACE_BACKLOG_BYTES_MAX
            })
        };
        self.is_low_on_disk(node) && self.leads() && self.lacks_disk_space() && near()
    }

    /// Returns the longest read lease that is safe with the election timeouts of all voters that
    /// answered a heartbeat, in milliseconds. Others can't have confirmed a lease.
    pub(super) fn lease_max_ms(&self) -> u64 {
        let voters = self.conf.voters.iter().chain(&self.conf.voters_outgoing);
        let known = voters.filter_map(|node| self.lease_limits.get(node).copied());
        known.fold(self.config.lease_max_ms, u64::min)
    }
}

pub(super) fn message_from(raft: &RaftMessage, hints: Hints) -> Message {
    let snapshot = (raft.get_msg_type() == MessageType::MsgSnapshot)
        .then(|| snapshot_from(raft.get_snapshot()));
    let mut data = raft
        .write_to_bytes()
        .expect("a message of raft-rs has no required fields and is far below 2 GiB");
    hints.append_to(&mut data);
    Message { to: raft.to, from: raft.from, data: Bytes::from(data), snapshot }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_ignores_the_hints_in_a_message() {
        let mut message = RaftMessage { from: 1, to: 2, term: 3, ..Default::default() };
        message.set_msg_type(MessageType::MsgAppend);
        assert_eq!(Hints::from_message(&message), Hints::default());
        let hints =
            Hints { low_disk_space: true, must_accept: false, lease_max_ms: 760, no_readers: true };
        for hints in [hints, Hints { must_accept: true, ..Hints::default() }, Hints::default()] {
            let mut data = message.write_to_bytes().unwrap();
            hints.append_to(&mut data);
            let decoded = RaftMessage::parse_from_bytes(&data).unwrap();
            assert_eq!(Hints::from_message(&decoded), hints);
            assert_eq!(
                (decoded.from, decoded.to, decoded.term, decoded.get_msg_type()),
                (1, 2, 3, MessageType::MsgAppend)
            );
        }
    }
}
