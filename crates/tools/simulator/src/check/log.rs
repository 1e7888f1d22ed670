//! Checks log matching, and that all replicas apply the same entries.
//!
//! After each turn, new entries are read with the store's log reader. Each entry gets a hash that
//! also covers all entries before it, so that comparing two hashes compares the whole logs up to
//! there.

use std::collections::BTreeMap;

use raftgrid_raft_driver::{Entry, Index, LogReader, NodeId, Term};

use crate::check::violation::Violation;
use crate::rng::{hash_bytes, mix};

/// Hash of an entry and all entries before it.
type PrefixHash = u64;

/// The log and the applied index of one process, as of the last check.
#[derive(Debug, Default)]
pub struct ObservedLog {
    entries: BTreeMap<Index, (Term, PrefixHash)>,
    applied: Index,
}

/// The logs of all replicas.
#[derive(Debug, Default)]
pub struct Logs {
    /// Every entry that was ever in a log.
    hashes: BTreeMap<(Index, Term), PrefixHash>,
    /// Every entry that was ever applied.
    committed: BTreeMap<Index, (Term, PrefixHash)>,
}

fn next_hash(before: PrefixHash, entry: &Entry) -> PrefixHash {
    let head =
        mix(before ^ mix(entry.index)) ^ mix(entry.term.wrapping_add(entry.kind as u64) << 8);
    mix(mix(head) ^ hash_bytes(&entry.data) ^ hash_bytes(&entry.context).rotate_left(17))
}

impl Logs {
    /// Checks the entries that a turn added to a log. Ignores entries of the term `volatile` and
    /// later.
    ///
    /// A single voter leads and appends before its term is durable, but it sends nothing until
    /// then. If it loses power, it starts the same term again with other entries. The earlier
    /// entries never counted.
    pub fn check_log(
        &mut self,
        node: NodeId,
        observed: &mut ObservedLog,
        log: &impl LogReader,
        volatile: Term,
    ) -> Result<(), Violation> {
        let first = log.first_index();
        let mut last = log.last_index();
        while last >= first && log.term(last).is_ok_and(|term| term >= volatile) {
            last -= 1;
        }
        observed.entries.split_off(&(last + 1));
        // Installing a snapshot removes all entries before it.
        observed.entries = observed.entries.split_off(&first);
        // Find the last entry that hasn't changed. Comparing the terms is enough: that is what log
        // matching guarantees.
        let mut known = last;
        while known >= first
            && observed.entries.get(&known).map(|(term, _)| *term) != log.term(known).ok()
        {
            known -= 1;
        }
        if known >= last {
            return Ok(());
        }
        let start = known.max(first - 1) + 1;
        observed.entries.split_off(&start);
        let entries =
            log.entries(start, last + 1, u64::MAX).map_err(|error| Violation(error.to_string()))?;
        let mut hash = self.hash_before(start, observed, log);
        for entry in entries {
            hash = hash.map(|hash| next_hash(hash, &entry));
            let Some(hash) = hash else { continue };
            let seen = *self.hashes.entry((entry.index, entry.term)).or_insert(hash);
            if seen != hash {
                let index = entry.index;
                let term = entry.term;
                return Err(Violation(format!(
                    "log matching: entry {index} of term {term} or an earlier entry differs on \
                     node {node}"
                )));
            }
            observed.entries.insert(entry.index, (entry.term, hash));
        }
        Ok(())
    }

    /// Returns the hash of everything before `start`, or `None` if no check has ever seen it.
    fn hash_before(
        &self,
        start: Index,
        observed: &ObservedLog,
        log: &impl LogReader,
    ) -> Option<PrefixHash> {
        let before = start - 1;
        if before <= 1 {
            return Some(before);
        }
        let kept = observed.entries.get(&before).map(|(_, hash)| *hash);
        let term = log.term(before).ok()?;
        kept.or_else(|| self.hashes.get(&(before, term)).copied())
    }

    /// Checks that the applied index never falls and that the same entries are applied everywhere.
    pub fn check_applied(
        &mut self,
        node: NodeId,
        observed: &mut ObservedLog,
        applied: Index,
    ) -> Result<(), Violation> {
        if applied < observed.applied {
            return Err(Violation(format!(
                "the applied index of node {node} fell from {} to {applied}",
                observed.applied
            )));
        }
        let before = observed.applied;
        observed.applied = applied;
        for (index, seen) in
            observed.entries.range(before..=applied).filter(|(index, _)| **index > before)
        {
            let first = *self.committed.entry(*index).or_insert(*seen);
            if first != *seen {
                return Err(Violation(format!(
                    "applied prefix: entry {index} was applied in term {}, and on node {node} \
                     in term {}",
                    first.0, seen.0
                )));
            }
        }
        Ok(())
    }

    /// Returns the highest index that any replica has applied.
    pub fn last_committed(&self) -> Index {
        self.committed.keys().next_back().copied().unwrap_or(0)
    }
}
