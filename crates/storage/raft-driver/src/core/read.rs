//! Linearizable reads with ReadIndex (Raft thesis, section 6.4). Reads that arrive during a round
//! of heartbeats share the next one. It starts when that round ends, or at the next tick.
//!
//! The first round of a tick goes to all members. The others go only to the quorum that confirmed
//! the round before. If one of those has failed, the next heartbeat repeats the round to all.
//!
//! A read context consists of node, boot nonce and counter, and is never reused. A reused one could
//! answer a newer read with an older index.

use std::collections::{BTreeMap, BTreeSet};

use raft::ReadState;
use raft::eraftpb::{Message, MessageType};

use super::{Core, Ticket};
use crate::error::ReadError;
use crate::limits::{READ_ROUNDS_MAX, READS_WAITING_MAX};
use crate::traits::LogStore;
use crate::types::{Index, NodeId, Term};
use raftgrid_base::mutant;

pub(super) struct Reads {
    node: NodeId,
    boot_nonce: u64,
    counter: u64,
    /// Reads for the next round.
    waiting: Vec<Ticket>,
    /// Rounds that no quorum has confirmed yet, with their terms.
    rounds: BTreeMap<u64, (Term, Vec<Ticket>)>,
    /// Tick at which the newest round started.
    started_at: u64,
    /// The members that answered the newest round to all, before it was confirmed.
    quorum: BTreeSet<NodeId>,
    /// Confirmed reads. They are served when this index is applied, even if leadership has moved.
    confirmed: BTreeMap<Index, Vec<Ticket>>,
    /// Calls of `confirm_leadership` without an answer.
    confirmations: BTreeSet<Ticket>,
    /// Number of all reads above.
    count: usize,
}

impl Reads {
    pub(super) fn new(node: NodeId, boot_nonce: u64) -> Self {
        let waiting = Vec::new();
        let rounds = BTreeMap::new();
        let confirmed = BTreeMap::new();
        Self {
            node,
            boot_nonce,
            counter: 0,
            waiting,
            rounds,
            started_at: 0,
            quorum: BTreeSet::new(),
            confirmed,
            confirmations: BTreeSet::new(),
            count: 0,
        }
    }

    fn next_context(&mut self) -> Vec<u8> {
        self.counter += 1;
        [self.node, self.boot_nonce, self.counter]
            .iter()
            .flat_map(|part| part.to_be_bytes())
            .collect()
    }

    fn counter_of(&self, context: &[u8]) -> Option<u64> {
        let mut parts = context.as_chunks().0.iter().copied().map(u64::from_be_bytes);
        let node = parts.next()?;
        let nonce = parts.next()?;
        let counter = parts.next()?;
        (node == self.node && nonce == self.boot_nonce).then_some(counter)
    }
}

impl<L: LogStore> Core<L> {
    /// Starts a linearizable read. The answer is an index, given once the state machine here has
    /// applied it.
    pub fn read(&mut self, ticket: Ticket) {
        let refusal = if !self.leads() {
            Some(ReadError::NotLeader { leader: self.leader() })
        } else if self.reads.count >= READS_WAITING_MAX {
            Some(ReadError::Busy)
        } else {
            None
        };
        match refusal {
            Some(error) => self.effects.reads.push((ticket, Err(error))),
            None => {
                self.reads.count += 1;
                self.reads.waiting.push(ticket);
            }
        }
    }

    /// Asks a quorum whether this replica still leads. The answer is a read index. Unlike a read,
    /// it doesn't wait until the state machine has applied the index, and is never refused as
    /// `Busy`.
    pub fn confirm_leadership(&mut self, ticket: Ticket) {
        if !self.leads() {
            return self
                .effects
                .reads
                .push((ticket, Err(ReadError::NotLeader { leader: self.leader() })));
        }
        self.reads.count += 1;
        self.reads.waiting.push(ticket);
        self.reads.confirmations.insert(ticket);
    }

    /// Returns whether new reads must wait for the end of the current round, or for the next tick.
    pub fn delays_reads(&self) -> bool {
        self.node.raft.pending_read_count() > 0 && self.reads.started_at == self.ticks
    }

    /// Starts a round for all waiting reads. Until the leader has committed an entry in its term,
    /// raft-rs silently drops requests, so the reads wait here.
    pub(super) fn start_reads(&mut self) {
        if mutant::on("read_before_noop")
            && self.leads()
            && !self.node.raft.commit_to_current_term()
        {
            let waiting = std::mem::take(&mut self.reads.waiting);
            self.reads.confirmed.entry(self.applied).or_default().extend(waiting);
        }
        if mutant::on("read_context_reused")
            && let Some(mut round) = self.reads.rounds.last_entry()
        {
            round.get_mut().1.append(&mut self.reads.waiting);
        }
        let ready = self.leads() && self.node.raft.commit_to_current_term();
        if self.reads.waiting.is_empty() || !ready || self.reads.rounds.len() >= READ_ROUNDS_MAX {
            return;
        }
        if self.delays_reads() {
            return;
        }
        let asks_all = self.reads.started_at != self.ticks || self.reads.quorum.is_empty();
        self.reads.started_at = self.ticks;
        let context = self.reads.next_context();
        let before = self.node.raft.pending_read_count() + self.node.raft.ready_read_count();
        self.node.read_index(context.clone());
        if asks_all {
            self.reads.quorum.clear();
        } else {
            let quorum = &self.reads.quorum;
            self.node
                .raft
                .msgs
                .retain(|message| message.context != context || quorum.contains(&message.to));
        }
        let after = self.node.raft.pending_read_count() + self.node.raft.ready_read_count();
        self.after_raft();
        if after > before {
            let tickets = std::mem::take(&mut self.reads.waiting);
            self.reads.rounds.insert(self.reads.counter, (self.node.raft.term, tickets));
        }
    }

    /// Records who helps to confirm the newest round. Call it before raft-rs gets the message.
    pub(super) fn note_read_response(&mut self, message: &Message) {
        let helps = message.get_msg_type() == MessageType::MsgHeartbeatResponse
            && self.node.raft.pending_read_count() > 0
            && self.reads.counter_of(&message.context) == Some(self.reads.counter);
        if helps {
            self.reads.quorum.insert(message.from);
        }
    }

    pub(super) fn confirm_reads(&mut self, states: Vec<ReadState>) {
        for state in states {
            let Some(counter) = self.reads.counter_of(&state.request_ctx) else { continue };
            let Some((_, tickets)) = self.reads.rounds.remove(&counter) else { continue };
            for ticket in tickets {
                if self.reads.confirmations.remove(&ticket) {
                    self.reads.count -= 1;
                    self.effects.reads.push((ticket, Ok(state.index)));
                } else {
                    self.reads.confirmed.entry(state.index).or_default().push(ticket);
                }
            }
        }
    }

    /// Returns whether confirmed reads wait for the next applied index.
    pub fn awaits_applied(&self) -> bool {
        !self.reads.confirmed.is_empty()
    }

    /// Answers confirmed reads up to the applied index. Fails unconfirmed reads if leadership was
    /// lost.
    pub(super) fn settle_reads(&mut self) {
        while let Some(entry) = self.reads.confirmed.first_entry() {
            let index = *entry.key();
            if index > self.applied {
                break;
            }
            let tickets = entry.remove();
            self.reads.count -= tickets.len();
            self.effects.reads.extend(tickets.into_iter().map(|ticket| (ticket, Ok(index))));
        }
        let leads = self.leads();
        let term = self.node.raft.term;
        let mut lost = Vec::new();
        if !leads {
            lost.append(&mut self.reads.waiting);
        }
        self.reads.rounds.retain(|_, (round_term, tickets)| {
            let keep = leads && *round_term == term;
            if !keep {
                lost.append(tickets);
            }
            keep
        });
        self.reads.count -= lost.len();
        for ticket in &lost {
            self.reads.confirmations.remove(ticket);
        }
        let leader = self.leader();
        self.effects
            .reads
            .extend(lost.into_iter().map(|ticket| (ticket, Err(ReadError::NotLeader { leader }))));
    }
}
