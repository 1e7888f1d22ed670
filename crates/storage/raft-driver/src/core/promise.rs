//! The vote promise, on which read leases depend, and the time of the last contact with the leader.
//!
//! The promise: for one election timeout after contact with a leader, a replica votes for no other
//! candidate. `check_quorum` of raft-rs provides this in general, but forgets the leader in two
//! cases: after a restart, and after a message of a higher term that is not a request, such as a
//! late response. So this module counts the ticks since the last contact itself. A boot counts as
//! contact.
//!
//! A leadership transfer is exempt, because the old leader has given up its read lease
//! (`Status::transferred`).

use raft::eraftpb::{Message as RaftMessage, MessageType};

use super::Core;
use crate::traits::LogStore;
use crate::types::{NodeId, Term};

/// Context of requests for votes in a campaign that the leader requested, as set by raft-rs.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

#[derive(Default)]
pub(super) struct Contact {
    /// Tick of the last contact with a leader, or of the boot.
    leader_heard: u64,
    /// On a leader: the last reported tick of contact with a quorum.
    quorum_reported: u64,
    /// Last term in which this replica started a leadership transfer.
    transferred: Term,
}

impl<L: LogStore> Core<L> {
    /// Returns whether `message` requests a vote that the promise forbids.
    pub(super) fn breaks_promise(&self, message: &RaftMessage) -> bool {
        let asks = matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        );
        let holds = self.ticks - self.contact.leader_heard < self.config.election_ticks;
        asks && self.config.hold_votes && holds && message.context.as_ref() != CAMPAIGN_TRANSFER
    }

    /// Updates the time of contact after a message from the leader or, on the leader, from a
    /// follower.
    pub(super) fn note_contact(&mut self, from: NodeId, kind: MessageType, term: Term) {
        if self.leads() {
            return self.note_quorum();
        }
        let leads = matches!(
            kind,
            MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot
        );
        if leads && from == self.leader() && term == self.node.raft.term {
            self.contact.leader_heard = self.ticks;
            self.effects.contact_ticks_ago = Some(0);
        }
    }

    /// On a leader: finds the last tick by which a quorum of voters, including the leader, had been
    /// heard from.
    pub(super) fn note_quorum(&mut self) {
        if !self.leads() {
            return;
        }
        let last_heard = |node: &NodeId| match *node == self.config.node {
            true => self.ticks,
            false => self.last_heard.get(node).copied().unwrap_or(0),
        };
        let quorum_tick = |voters: &[NodeId]| {
            let mut ticks: Vec<u64> = voters.iter().map(last_heard).collect();
            ticks.sort_unstable_by(|a, b| b.cmp(a));
            ticks.get(voters.len() / 2).copied()
        };
        let halves = [&self.conf.voters, &self.conf.voters_outgoing];
        let Some(tick) = halves.into_iter().filter_map(|voters| quorum_tick(voters)).min() else {
            return;
        };
        if tick > self.contact.quorum_reported {
            self.contact.quorum_reported = tick;
            self.effects.contact_ticks_ago = Some(self.ticks - tick);
        }
    }

    /// Records that another replica is asked to campaign at once. The promise no longer protects
    /// this leader.
    pub(super) fn note_transfer(&mut self) {
        self.contact.transferred = self.node.raft.term;
    }

    /// Returns whether this replica started a leadership transfer in the current term.
    pub(super) fn has_transferred(&self) -> bool {
        self.contact.transferred == self.node.raft.term
    }
}
