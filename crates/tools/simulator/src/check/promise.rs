//! Checks that the promises in a replica's messages are durable.
//!
//! When a message leaves a process, this checker compares it with what the disk would still have
//! after a loss of power. It also compares all votes with each other. It decodes the log's keys and
//! records by itself, as docs/internals/storage-format.md defines them.

use std::collections::BTreeMap;

use raftgrid_raft_driver::{NodeId, Term};

use super::wire::{Kind, RaftMessage};
use crate::check::violation::Violation;
use crate::disk::SimDisk;

/// Key of the index and term up to which the log was truncated.
const TRUNCATED: &[u8] = &[0x02];
/// Key of the term, the vote and the commit index.
const HARD_STATE: &[u8] = &[0x03];
/// First byte of an entry's key. The index follows in big-endian order.
const ENTRY: u8 = 0x20;

/// All votes so far, including those of candidates for themselves.
#[derive(Debug, Default)]
pub struct Promises {
    votes: BTreeMap<(NodeId, Term), NodeId>,
}

fn number(record: &[u8], place: usize) -> Option<u64> {
    Some(u64::from_le_bytes(record.get(place * 8..place * 8 + 8)?.try_into().ok()?))
}

/// Returns the term that the replica would have after a loss of power.
pub fn durable_term(disk: &SimDisk) -> Term {
    disk.durable_log_row(HARD_STATE).and_then(|state| number(&state, 0)).unwrap_or(0)
}

impl Promises {
    /// Checks a message that leaves `from`. `disk` is the disk of that replica.
    pub fn check_message(
        &mut self,
        from: NodeId,
        to: NodeId,
        message: &RaftMessage,
        disk: &SimDisk,
    ) -> Result<(), Violation> {
        if message.kind == Kind::PreVote || message.term == 0 {
            // A pre-vote promises nothing.
            return Ok(());
        }
        let vote = match message.kind {
            Kind::RequestVote => Some(from),
            Kind::RequestVoteResponse if !message.reject => Some(to),
            Kind::RequestVoteResponse | Kind::AppendResponse | Kind::PreVote | Kind::Other => None,
        };
        if let Some(vote) = vote {
            let first = *self.votes.entry((from, message.term)).or_insert(vote);
            if first != vote {
                return Err(Violation(format!(
                    "node {from} votes for {first} and for {vote} in term {}",
                    message.term
                )));
            }
        }
        let state = disk.durable_log_row(HARD_STATE).unwrap_or_default();
        let (Some(term), Some(voted)) = (number(&state, 0), number(&state, 1)) else {
            return Err(Violation(format!(
                "node {from} sent a message of term {} without a durable hard state",
                message.term
            )));
        };
        if term > message.term {
            // The durable term is already higher, so the promises of the older term no longer
            // matter.
            return Ok(());
        }
        if term < message.term {
            return Err(Violation(format!(
                "node {from} sent a message of term {}, but term {term} is durable",
                message.term
            )));
        }
        if let Some(vote) = vote.filter(|vote| *vote != voted) {
            return Err(Violation(format!(
                "node {from} votes for {vote} in term {term}, and {voted} is durable"
            )));
        }
        if message.kind == Kind::AppendResponse
            && !message.reject
            && !is_entry_durable(disk, message.index)
        {
            return Err(Violation(format!(
                "node {from} acknowledges entry {} in term {term}, which is not durable",
                message.index
            )));
        }
        Ok(())
    }
}

/// Returns whether an entry is durable, either in the log or in the state that replaced it.
fn is_entry_durable(disk: &SimDisk, index: u64) -> bool {
    let truncated =
        disk.durable_log_row(TRUNCATED).and_then(|record| number(&record, 0)).unwrap_or(0);
    let mut key = vec![ENTRY];
    key.extend_from_slice(&index.to_be_bytes());
    index <= truncated || disk.durable_log_row(&key).is_some()
}
