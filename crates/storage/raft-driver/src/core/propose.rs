//! Proposals. They enter the log at once if all entries are committed, and are packed otherwise.
//!
//! Each entry costs every replica an fsync and several wake-ups, so under load few large entries
//! are faster than many small ones. A proposal waits for earlier entries only until the next tick,
//! because followers can be far away.

use bytes::Bytes;
use raft::eraftpb;

use super::{Core, Proposed, Ticket};
use crate::error::ProposeError;
use crate::limits::{ENTRY_BYTES_MAX, PAYLOAD_BYTES_MAX, PROPOSALS_WAITING_BYTES_MAX};
use crate::pack::{FRAME_BYTES, pack_front};
use crate::traits::LogStore;

impl<L: LogStore> Core<L> {
    /// Adds a proposal. It becomes an entry in the next drain, or when the entries before it are
    /// committed.
    pub fn propose(&mut self, ticket: Ticket, payload: Bytes) {
        if let Err(error) = self.may_propose(&payload) {
            self.effects.refused.push((ticket, error));
            return;
        }
        self.waiting_bytes += payload.len() + FRAME_BYTES;
        self.waiting.push_back((ticket, payload));
    }

    fn may_propose(&self, payload: &Bytes) -> Result<(), ProposeError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ProposeError::TooLarge);
        }
        // On a follower, raft-rs would forward the proposal, and its outcome would never be known
        // here.
        self.check_leads()?;
        let lag =
            self.node.raft.raft_log.committed - self.applied.min(self.node.raft.raft_log.committed);
        let full = self.waiting_bytes + payload.len() > PROPOSALS_WAITING_BYTES_MAX;
        if lag > self.config.apply_lag_max || full {
            return Err(ProposeError::Busy);
        }
        Ok(())
    }

    /// During a leadership transfer, it is not known who leads next.
    fn check_leads(&self) -> Result<(), ProposeError> {
        match (self.leads(), self.node.raft.lead_transferee) {
            (true, None) => Ok(()),
            (true, Some(_)) => Err(ProposeError::NotLeader { leader: 0 }),
            (false, _) => Err(ProposeError::NotLeader { leader: self.leader() }),
        }
    }

    /// Turns the waiting proposals into entries, with one message to raft-rs.
    pub(super) fn flush_proposals(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        if let Err(error) = self.check_leads() {
            return self.refuse_waiting(&error);
        }
        let log = &self.node.raft.raft_log;
        let replicating = log.committed < log.last_index() && self.proposed_at == Some(self.ticks);
        if (self.is_syncing() || replicating) && self.waiting_bytes < ENTRY_BYTES_MAX {
            return;
        }
        self.proposed_at = Some(self.ticks);
        let mut message = eraftpb::Message::default();
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        message.from = self.config.node;
        let mut taken = 0;
        let mut counts = Vec::new();
        while taken < self.waiting.len() {
            let (data, count) =
                pack_front(self.waiting.iter().skip(taken).map(|(_, payload)| payload));
            message.mut_entries().push(eraftpb::Entry { data, ..Default::default() });
            counts.push(count);
            taken += count;
        }
        let first = self.node.raft.raft_log.last_index() + 1;
        let stepped = self.node.step(message);
        self.after_raft();
        if stepped.is_err() {
            // Too many bytes are uncommitted.
            return self.refuse_waiting(&ProposeError::Busy);
        }
        let last = self.node.raft.raft_log.last_index();
        let term = self.node.raft.term;
        assert_eq!(last + 1 - first, counts.len() as u64, "a leader appends every proposal");
        for (index, count) in (first..).zip(counts) {
            let tickets = self.waiting.drain(..count).map(|(ticket, _)| ticket).collect();
            self.effects.proposed.push(Proposed { index, term, tickets });
        }
        self.waiting_bytes = 0;
    }

    fn refuse_waiting(&mut self, error: &ProposeError) {
        self.waiting_bytes = 0;
        self.effects
            .refused
            .extend(self.waiting.drain(..).map(|(ticket, _)| (ticket, error.clone())));
    }
}
