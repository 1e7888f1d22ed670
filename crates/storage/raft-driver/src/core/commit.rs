//! Sends the commit index to followers with few messages.
//!
//! Replication needs twice as many messages if the leader announces every commit at once. With
//! `lazy_commit`, followers learn the commit index from the next append or heartbeat. If none is
//! sent, a follower with readers gets it after a short time, when the runner calls
//! [`Core::send_commit`]. The others get it at the next tick. Commits of membership changes are
//! always sent at once.
//!
//! A follower has readers unless a hint in its last message reported otherwise. A wrong or lost
//! hint only delays the commit index.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Core;
use crate::traits::LogStore;
use crate::types::NodeId;

impl<L: LogStore> Core<L> {
    /// Sets whether clients read the state of this replica, or wait for it. It is true at the
    /// start.
    pub fn set_has_readers(&mut self, has_readers: bool) {
        let is_new = has_readers && !self.has_readers;
        self.has_readers = has_readers;
        let raft = &mut self.node.raft;
        let follows = raft.state == StateRole::Follower && raft.leader_id != 0;
        if is_new && follows && raft.raft_log.committed < raft.raft_log.last_index() {
            // The acknowledgement of these entries may have left with the old hint. To the leader,
            // this message is a repeated response. It has no context, so it confirms no read.
            let from = raft.id;
            let to = raft.leader_id;
            let term = raft.term;
            let commit = raft.raft_log.committed;
            let mut message = Message { from, to, term, commit, ..Default::default() };
            message.set_msg_type(MessageType::MsgHeartbeatResponse);
            raft.msgs.push(message);
        }
    }

    /// Returns whether this replica leads and has not sent the commit index to every member with
    /// readers.
    pub fn has_unsent_commit(&self) -> bool {
        self.members_without_commit().any(|node| !self.without_readers.contains(&node))
    }

    /// Sends the commit index to the members with readers. A member that misses the message learns
    /// it from a later heartbeat.
    pub fn send_commit(&mut self) {
        self.send_commit_to(|core, node| !core.without_readers.contains(&node));
    }

    pub(super) fn send_commit_to_all(&mut self) {
        self.send_commit_to(|_, _| true);
    }

    fn send_commit_to(&mut self, is_due: fn(&Self, NodeId) -> bool) {
        // A message that waits for the next drain may carry the commit index already.
        let mut messages = std::mem::take(&mut self.node.raft.msgs);
        self.note_sent_commit(&messages);
        let due: Vec<NodeId> =
            self.members_without_commit().filter(|node| is_due(self, *node)).collect();
        if !due.is_empty() {
            // raft-rs makes heartbeats only for all members at once.
            self.node.ping();
            messages
                .extend(self.node.raft.msgs.drain(..).filter(|message| due.contains(&message.to)));
        }
        self.node.raft.msgs = messages;
    }

    /// Returns the members to which a heartbeat would bring a newer commit index. A heartbeat
    /// commits only entries that its receiver has acknowledged.
    fn members_without_commit(&self) -> impl Iterator<Item = NodeId> + '_ {
        let is_lazy = self.config.lazy_commit && self.leads();
        let commit = self.node.raft.raft_log.committed;
        self.node.raft.prs().iter().filter_map(move |(node, progress)| {
            let sent = self.sent_commit.get(node).copied().unwrap_or(0);
            (is_lazy && *node != self.config.node && sent < commit.min(progress.matched))
                .then_some(*node)
        })
    }

    /// Records the commit indexes in outgoing messages.
    pub(super) fn note_sent_commit(&mut self, messages: &[Message]) {
        if !self.config.lazy_commit {
            return;
        }
        for message in messages {
            if matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat)
            {
                let sent = self.sent_commit.entry(message.to).or_default();
                *sent = message.commit.max(*sent);
            }
        }
    }
}
