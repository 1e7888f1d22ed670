//! Membership changes.
//!
//! Only one change is in progress at a time. Harmful changes are refused. The leader promotes
//! learners that have caught up.

use bytes::Bytes;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, EntryType};
use raft::{Progress, ProgressState};

use super::{ChangeStart, Core, Ticket, conf};
use crate::error::{ChangeError, InvalidMembership};
use crate::limits::CHANGE_CONTEXT_BYTES_MAX;
use crate::traits::LogStore;
use crate::types::{ConfState, Index, MembershipChange, NodeId};

impl<L: LogStore> Core<L> {
    /// Proposes a membership change. The state machine receives `context` (the member's address and
    /// a request id) with it.
    pub fn change(&mut self, ticket: Ticket, change: &MembershipChange, context: Bytes) {
        let outcome = self.try_change(change, context);
        self.effects.changes.push((ticket, outcome));
    }

    fn try_change(&mut self, change: &MembershipChange, context: Bytes) -> ChangeStart {
        if !self.leads() {
            return Err(ChangeError::NotLeader { leader: self.leader() });
        }
        self.check_change(change).map_err(|reason| ChangeError::Refused { reason })?;
        if let MembershipChange::Promote { node } | MembershipChange::Replace { new: node, .. } =
            change
            && !self.is_caught_up(*node)
        {
            return Err(ChangeError::NotCaughtUp { node: *node });
        }
        let steps = match change {
            MembershipChange::AddLearner { node }
            | MembershipChange::AddStandby { node }
            | MembershipChange::Demote { node } => {
                vec![conf::single(*node, ConfChangeType::AddLearnerNode)]
            }
            MembershipChange::Promote { node } => {
                vec![conf::single(*node, ConfChangeType::AddNode)]
            }
            MembershipChange::Remove { node } => {
                vec![conf::single(*node, ConfChangeType::RemoveNode)]
            }
            MembershipChange::Replace { old, new } => {
                vec![
                    conf::single(*new, ConfChangeType::AddNode),
                    conf::single(*old, ConfChangeType::RemoveNode),
                ]
            }
        };
        let proposed = self.propose_changes(steps, context)?;
        if let MembershipChange::AddStandby { node } = change {
            self.no_auto_promote.insert(*node);
        }
        Ok(proposed)
    }

    fn check_change(&self, change: &MembershipChange) -> Result<(), InvalidMembership> {
        let voters = &self.conf.voters;
        let learners = &self.conf.learners;
        match change {
            MembershipChange::AddLearner { node: 0 } | MembershipChange::AddStandby { node: 0 } => {
                Err(InvalidMembership::ZeroId)
            }
            MembershipChange::AddLearner { node } | MembershipChange::AddStandby { node }
                if self.conf.contains(*node) =>
            {
                Err(InvalidMembership::AlreadyMember(*node))
            }
            MembershipChange::Promote { node } | MembershipChange::Replace { new: node, .. }
                if !learners.contains(node) =>
            {
                Err(InvalidMembership::NotLearner(*node))
            }
            MembershipChange::Demote { node } | MembershipChange::Replace { old: node, .. }
                if !voters.contains(node) =>
            {
                Err(InvalidMembership::NotVoter(*node))
            }
            MembershipChange::Remove { node } if !self.conf.contains(*node) => {
                Err(InvalidMembership::NotMember(*node))
            }
            // In raft-rs 0.7, a leader that loses its vote stays leader.
            MembershipChange::Demote { node }
            | MembershipChange::Remove { node }
            | MembershipChange::Replace { old: node, .. }
                if *node == self.config.node =>
            {
                Err(InvalidMembership::IsLeader)
            }
            MembershipChange::AddLearner { .. }
            | MembershipChange::AddStandby { .. }
            | MembershipChange::Replace { .. }
            | MembershipChange::Promote { .. }
            | MembershipChange::Demote { .. }
            | MembershipChange::Remove { .. } => Ok(()),
        }
    }

    /// Proposes `changes` as one entry. Several changes make a joint configuration, which the
    /// leader leaves by itself.
    pub(crate) fn propose_changes(
        &mut self,
        changes: Vec<ConfChangeSingle>,
        context: Bytes,
    ) -> ChangeStart {
        let refused = |reason| ChangeError::Refused { reason };
        if context.len() > CHANGE_CONTEXT_BYTES_MAX {
            return Err(refused(InvalidMembership::ContextTooLarge));
        }
        if !self.leads() {
            return Err(ChangeError::NotLeader { leader: self.leader() });
        }
        // raft-rs silently replaces a second change by an empty entry.
        let raft = &self.node.raft;
        if raft.has_pending_conf() || self.conf.is_joint() || raft.lead_transferee.is_some() {
            return Err(ChangeError::Busy);
        }
        let mut change = ConfChangeV2::default();
        change.set_changes(changes.into());
        let next = conf::next(&self.conf, &change).map_err(refused)?;
        self.check_healthy_quorum(&next).map_err(refused)?;
        let proposed = self.node.propose_conf_change(context.to_vec(), change);
        self.after_raft();
        if proposed.is_err() {
            return Err(ChangeError::Busy);
        }
        let entry = self
            .node
            .raft
            .raft_log
            .unstable_entries()
            .last()
            .expect("a leader appends every proposal");
        assert_eq!(
            entry.get_entry_type(),
            EntryType::EntryConfChangeV2,
            "raft-rs keeps the change"
        );
        Ok((entry.index, entry.term))
    }

    /// Refuses a change that leaves fewer healthy voters than a quorum, in either half of a joint
    /// configuration. It would stop the group.
    fn check_healthy_quorum(&self, next: &ConfState) -> Result<(), InvalidMembership> {
        for half in [&next.voters, &next.voters_outgoing] {
            let healthy = half.iter().filter(|node| self.is_healthy(**node)).count();
            if !half.is_empty() && healthy < half.len() / 2 + 1 {
                let unresponsive =
                    half.iter().copied().filter(|node| !self.is_healthy(*node)).collect();
                return Err(InvalidMembership::NoHealthyQuorum { unresponsive });
            }
        }
        Ok(())
    }

    /// Returns whether `node` has all entries that were committed one election timeout ago. A limit
    /// in entries would never be reached over a slow network under load.
    pub(super) fn is_caught_up(&self, node: NodeId) -> bool {
        let log = &self.node.raft.raft_log;
        let near = |matched: Index| {
            matched > 0 && self.commits.front().is_some_and(|commit| matched >= *commit)
        };
        let caught_up = |p: &Progress| match p.state {
            ProgressState::Replicate => near(p.matched),
            // raft-rs stays in this state if the response to a snapshot arrives before the report
            // that it was sent. It then sends nothing to a follower that has all entries, so the
            // state would not change until there is a new entry.
            ProgressState::Probe => p.matched > 0 && p.matched == log.last_index(),
            ProgressState::Snapshot => false,
        };
        self.node.raft.prs().get(node).is_some_and(caught_up) && self.is_healthy(node)
    }

    /// Records the commit index of this tick.
    fn note_commit(&mut self) {
        if !self.leads() {
            return self.commits.clear();
        }
        self.commits.push_back(self.node.raft.raft_log.committed);
        if self.commits.len() as u64 > self.config.election_ticks {
            self.commits.pop_front();
        }
    }

    pub(super) fn tick_membership(&mut self) {
        self.note_commit();
        self.transfer_if_not_voter();
        if !self.leads() || !self.config.auto_promote || !self.node.raft.commit_to_current_term() {
            return;
        }
        let ready =
            |node: &&NodeId| !self.no_auto_promote.contains(node) && self.is_caught_up(**node);
        // Two voters survive no failure, and need both. So a single voter waits for two learners.
        let count = if self.conf.voters.len() == 1 { 2 } else { 1 };
        let nodes: Vec<NodeId> =
            self.conf.learners.iter().filter(ready).take(count).copied().collect();
        if nodes.len() < count {
            return;
        }
        let steps = nodes.iter().map(|node| conf::single(*node, ConfChangeType::AddNode)).collect();
        // If this fails, another change is in progress or too few voters are healthy. The next
        // tick tries again.
        if let Ok((index, _)) = self.propose_changes(steps, Bytes::new()) {
            for node in nodes {
                slog::info!(self.logger, "promoting a learner"; "node" => node, "index" => index);
            }
        }
    }

    pub(super) fn note_demotions(&mut self, next: &ConfState) {
        let learner_soon =
            |node: &NodeId| next.learners.contains(node) || next.learners_next.contains(node);
        let was_voter = |node: &NodeId| {
            self.conf.voters.contains(node) || self.conf.voters_outgoing.contains(node)
        };
        let all = next.learners.iter().chain(&next.learners_next);
        let fresh: Vec<NodeId> = all.copied().filter(|node| was_voter(node)).collect();
        self.no_auto_promote.extend(fresh);
        self.no_auto_promote.retain(learner_soon);
    }
}
