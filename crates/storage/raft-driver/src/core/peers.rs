//! Messages from other replicas, and the transport's reports about messages to them.

use std::cmp::Reverse;

use raft::eraftpb::{Message as RaftMessage, MessageType};
use raft::{ProgressState, SnapshotStatus, StateRole};

use super::hints::Hints;
use super::message_filter::{self, Dropped, ReplicaState};
use super::{Core, convert};
use crate::traits::LogStore;
use crate::types::{ConfState, Message, NodeId};

impl<L: LogStore> Core<L> {
    /// Processes a message from a peer. Never panics: a message that no correct peer sends is
    /// dropped and counted.
    ///
    /// If the message carries a snapshot, the transport must stage its files first and name them in
    /// `message.snapshot`.
    pub fn step(&mut self, message: &Message) {
        let stepped = match convert::message_to(message) {
            Some(decoded) => self.step_decoded(decoded, message),
            None => Err(Dropped::Undecodable),
        };
        if let Err(reason) = stepped {
            *self.dropped.entry(reason).or_default() += 1;
            if reason == Dropped::LostLog && !self.distrusted {
                self.distrusted = true;
                slog::error!(self.logger,
                    "log lacks entries that the leader assumes, not voting until restart";
                    "leader" => message.from, "last" => self.node.raft.raft_log.last_index());
            }
            slog::debug!(
                self.logger,
                "dropped a message";
                "from" => message.from,
                "reason" => ?reason
            );
        }
    }

    fn step_decoded(&mut self, mut decoded: RaftMessage, message: &Message) -> Result<(), Dropped> {
        let hints = Hints::from_message(&decoded);
        let raft = &self.node.raft;
        let replica = ReplicaState {
            node: self.config.node,
            term: raft.term,
            leader: raft.leader_id,
            leads: self.leads(),
            last_index: raft.raft_log.last_index(),
            bootstrapped: self.conf != ConfState::default(),
            installing: self.installing.is_some(),
            campaign_unsafe: self.campaign_unsafe(),
            distrusted: self.distrusted,
            low_disk_space: self.low_disk_space && !hints.must_accept,
            is_member: &|node| raft.prs().get(node).is_some(),
        };
        message_filter::check(&mut decoded, message.from, message.snapshot.as_ref(), &replica)?;
        self.check_rejection(&mut decoded)?;
        if self.breaks_promise(&decoded) {
            return Err(Dropped::Promised);
        }
        let from = decoded.from;
        let kind = decoded.get_msg_type();
        let term = decoded.term;
        if self.conf.contains(from) {
            self.last_heard.insert(from, self.ticks);
            self.note_hints(from, kind, hints);
            self.note_read_response(&decoded);
        }
        if self.is_better_rival(&decoded) {
            let own_term = self.node.raft.term;
            self.node.raft.become_follower(own_term, 0);
        }
        if let Err(error) = self.node.step(decoded) {
            slog::debug!(self.logger, "raft rejected a message"; "from" => from, "error" => %error);
        }
        self.after_raft();
        self.note_contact(from, kind, term);
        if kind == MessageType::MsgSnapshot && self.installing.is_some() {
            self.note_restored_conf();
        }
        Ok(())
    }

    /// Returns whether this replica should end its campaign for the sender of `message`.
    ///
    /// In raft-rs, two replicas that ask for pre-votes at the same time grant each other's. Each
    /// then votes for itself, and the group waits another election timeout. So the one with the
    /// older log gives way, or else the one with the higher id.
    fn is_better_rival(&self, message: &RaftMessage) -> bool {
        let raft = &self.node.raft;
        let rank = || (raft.raft_log.last_term(), raft.raft_log.last_index(), Reverse(raft.id));
        raft.state == StateRole::PreCandidate
            && message.get_msg_type() == MessageType::MsgRequestPreVote
            && message.term == raft.term + 1
            && self.conf.voters.contains(&message.from)
            && (message.log_term, message.index, Reverse(message.from)) > rank()
    }

    /// Works around raft-rs #557, which 0.7.0 does not fix. Unless a follower is in state
    /// `Replicate`, a late rejection moves `next` to or below `matched`. The leader then resends
    /// acknowledged entries or, after a compaction, a snapshot. So this drops rejections at or
    /// below `matched`, and raises the hint of any other to `matched`.
    fn check_rejection(&self, message: &mut RaftMessage) -> Result<(), Dropped> {
        let raft = &self.node.raft;
        let current = self.leads() && message.term == raft.term;
        if message.get_msg_type() != MessageType::MsgAppendResponse || !message.reject || !current {
            return Ok(());
        }
        let Some(progress) = raft.prs().get(message.from) else { return Ok(()) };
        if message.index <= progress.matched && progress.matched > 0 {
            return Err(Dropped::StaleRejection);
        }
        if message.log_term > 0 {
            // Resolve the hint as raft-rs does, to be able to limit the result.
            message.reject_hint =
                raft.raft_log.find_conflict_by_term(message.reject_hint, message.log_term).0;
            message.log_term = 0;
        }
        message.reject_hint = message.reject_hint.max(progress.matched);
        Ok(())
    }

    /// Sets whether the local disk is almost full. A follower then accepts only small appends,
    /// unless a commit needs it. Raft sends the others again until there is space.
    pub fn set_low_disk_space(&mut self, low: bool) {
        self.low_disk_space = low;
    }

    /// Reports that the last message to `node` was not delivered.
    pub fn unreachable(&mut self, node: NodeId) {
        self.node.report_unreachable(node);
        self.after_raft();
    }

    /// Reports whether a message with a snapshot was sent. Call this exactly once for each.
    pub fn snapshot_sent(&mut self, to: NodeId, ok: bool) {
        let pending = self
            .node
            .raft
            .prs()
            .get(to)
            .filter(|progress| progress.state == ProgressState::Snapshot);
        if !ok && let Some(index) = pending.map(|progress| progress.pending_snapshot) {
            // The next attempt may continue with the same snapshot.
            self.keep_log_after(index);
        }
        let status = if ok { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.node.report_snapshot(to, status);
        self.after_raft();
    }
}
