//! Leadership transfer, on request, when the leader is no longer a voter, and when its disk hangs.

use super::{Core, Ticket};
use crate::error::TransferError;
use crate::limits::STALLED_ELECTION_TIMEOUTS;
use crate::traits::LogStore;
use crate::types::{ConfState, NodeId};

pub(super) struct Transfer {
    ticket: Ticket,
    deadline_tick: u64,
}

impl<L: LogStore> Core<L> {
    /// Transfers leadership to `to`, or to the most suitable voter.
    pub fn transfer(&mut self, ticket: Ticket, to: Option<NodeId>) {
        match self.start_transfer(to) {
            Ok(()) => {
                let deadline_tick = self.ticks + 2 * self.config.election_ticks;
                self.transfer = Some(Transfer { ticket, deadline_tick });
            }
            Err(error) => self.effects.transfers.push((ticket, Err(error))),
        }
    }

    fn start_transfer(&mut self, to: Option<NodeId>) -> Result<(), TransferError> {
        let refused = |reason: String| Err(TransferError::Refused { reason });
        if !self.leads() {
            return Err(TransferError::NotLeader { leader: self.leader() });
        }
        if self.transfer.is_some() || self.node.raft.lead_transferee.is_some() {
            return refused("another transfer is in progress".to_owned());
        }
        let Some(to) = to.or_else(|| self.successor(&self.conf)) else {
            return refused("there is no other voter".to_owned());
        };
        if to == self.config.node {
            return refused(format!("replica {to} is already the leader"));
        }
        if !self.node.raft.prs().conf().voters().contains(to) {
            return refused(format!("replica {to} is not a voter"));
        }
        if !self.is_healthy(to) {
            return refused(format!("replica {to} does not respond"));
        }
        self.note_transfer();
        self.node.transfer_leader(to);
        self.after_raft();
        Ok(())
    }

    /// Returns the other voter of `conf` with the most entries. Healthy voters come first, then
    /// those with disk space.
    fn successor(&self, conf: &ConfState) -> Option<NodeId> {
        let candidates = conf.voters.iter().copied().filter(|node| *node != self.config.node);
        candidates.max_by_key(|node| {
            let matched = self.node.raft.prs().get(*node).map_or(0, |progress| progress.matched);
            (self.is_healthy(*node), !self.is_low_on_disk(*node), matched, std::cmp::Reverse(*node))
        })
    }

    /// In raft-rs 0.7, a leader stays leader after its demotion. So it transfers leadership, and
    /// tries again until a voter takes over.
    pub(super) fn transfer_if_not_voter(&mut self) {
        let own = self.config.node;
        let votes = self.conf.voters.contains(&own) || self.conf.voters_outgoing.contains(&own);
        if !self.leads() || votes || self.node.raft.lead_transferee.is_some() {
            return;
        }
        if let Some(to) = self.successor(&self.conf) {
            slog::info!(
                self.logger,
                "leader is no longer a voter, transferring leadership";
                "to" => to
            );
            self.note_transfer();
            self.node.transfer_leader(to);
            self.after_raft();
        }
    }

    /// Steps down before this leader is removed from the configuration, and asks the most suitable
    /// voter of `next` to campaign.
    pub(super) fn step_down(&mut self, next: &ConfState) {
        let to = self.successor(next);
        slog::info!(
            self.logger,
            "leader is no longer a member, stepping down";
            "to" => to.unwrap_or(0)
        );
        if let Some(to) = to {
            self.note_transfer();
            self.node.raft.send_timeout_now(to);
        }
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, 0);
        self.after_raft();
    }

    /// Gives up leadership if an fsync here takes too long, while a quorum without this replica
    /// makes entries durable. Such a leader still sends heartbeats, so no other replica would
    /// campaign, but it applies and answers nothing.
    pub(super) fn leave_to_faster_disks(&mut self) {
        let Some(since) = self.unpersisted.front().map(|oldest| oldest.tick) else { return };
        let raft = &self.node.raft;
        let timeout = self.config.fsync_ticks_max;
        if !self.leads()
            || self.ticks - since <= timeout
            || raft.raft_log.committed <= raft.raft_log.persisted
        {
            return;
        }
        if self.ticks - since > STALLED_ELECTION_TIMEOUTS * timeout {
            slog::error!(
                self.logger,
                "the disk still hangs and no replica took over, stepping down"
            );
            let term = raft.term;
            self.node.raft.become_follower(term, 0);
            self.after_raft();
        } else if raft.lead_transferee.is_none() {
            let Some(to) = self.successor(&self.conf) else { return };
            slog::error!(self.logger, "an fsync of the log takes too long, transferring leadership";
                "to" => to);
            self.note_transfer();
            self.node.transfer_leader(to);
            self.after_raft();
        }
    }

    pub(super) fn tick_transfer(&mut self) {
        if self.transfer.as_ref().is_some_and(|transfer| transfer.deadline_tick <= self.ticks) {
            if self.leads() {
                self.node.raft.abort_leader_transfer();
                self.after_raft();
            }
            self.end_transfer(Err(TransferError::TimedOut));
        }
    }

    /// Ends the transfer when another replica leads.
    pub(super) fn settle_transfer(&mut self) {
        let leader = self.leader();
        if leader != 0 && leader != self.config.node {
            self.end_transfer(Ok(leader));
        }
    }

    fn end_transfer(&mut self, outcome: Result<NodeId, TransferError>) {
        if let Some(transfer) = self.transfer.take() {
            self.effects.transfers.push((transfer.ticket, outcome));
        }
    }
}
