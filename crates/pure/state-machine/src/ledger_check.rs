//! Checks the archive of a train job from round 0 on. It needs no rows, so a client runs it and
//! doesn't have to trust the replica's own audit.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{AuditJobResponse, LedgerRound};

use crate::ledger::{RoundInputs, chain_hash, round_inputs_hash};

/// The first fault of a ledger.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("round {round}: {what}")]
pub struct LedgerFault {
    round: u64,
    what: &'static str,
}

/// Takes the rounds of a job in order.
#[derive(Debug, Default)]
pub struct LedgerCheck {
    rounds: u64,
    chain_hash: Vec<u8>,
    /// By shard: the row after the last one that it has used.
    cursors: BTreeMap<u32, u64>,
    /// Rounds of an earlier format. Their inputs and their rows can't be checked.
    migrated_rounds: u64,
    fault: Option<LedgerFault>,
}

impl LedgerCheck {
    /// Checks the next round.
    pub fn add(&mut self, round: &LedgerRound) {
        if self.fault.is_none() {
            self.fault = self.fault_of(round).map(|what| LedgerFault { round: self.rounds, what });
        }
        self.rounds += 1;
        self.chain_hash.clone_from(&round.chain_hash);
    }

    /// Fails unless all rounds were right, and lead to the hash of `job`.
    pub fn finish(self, job: &AuditJobResponse) -> Result<(), LedgerFault> {
        let fault = |what| Err(LedgerFault { round: self.rounds, what });
        if let Some(first) = self.fault {
            Err(first)
        } else if self.rounds != job.rounds_committed {
            fault("it is missing")
        } else if self.chain_hash != job.ledger_hash {
            fault("the job has another hash than its rounds")
        } else {
            Ok(())
        }
    }

    fn fault_of(&mut self, round: &LedgerRound) -> Option<&'static str> {
        let inputs_hash = round_inputs_hash(&RoundInputs::from_archive(round));
        let hash = chain_hash(&self.chain_hash, &inputs_hash, &round.update_digest);
        if round.round != self.rounds {
            Some("it is missing")
        } else if round.is_migrated {
            // Only the first rounds can come from an earlier format.
            self.migrated_rounds += 1;
            (self.migrated_rounds != self.rounds + 1).then_some("its hash is wrong")
        } else if round.entries.len() < round.expected as usize {
            Some("a gradient is lost")
        } else if !round.entries.is_sorted_by(|one, next| one.shard < next.shard) {
            Some("a shard is counted twice")
        } else if !self.advance_cursors(round) {
            Some("a shard skips or repeats rows")
        } else {
            (round.chain_hash != hash).then_some("its hash is wrong")
        }
    }

    /// Returns whether the rows of each shard continue its earlier ones.
    fn advance_cursors(&mut self, round: &LedgerRound) -> bool {
        round.entries.iter().filter(|entry| entry.has_rows()).all(|entry| {
            let span = entry.get_rows();
            let cursor = self.cursors.insert(entry.shard, span.first.saturating_add(span.count));
            cursor
                .map_or(self.migrated_rounds > 0 || span.first == 0, |cursor| cursor == span.first)
        })
    }
}
