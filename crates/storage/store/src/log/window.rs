//! The part of the log that is kept in memory: its bounds, all terms and the newest entries. It
//! mirrors the visible state of the database.
//!
//! Invariants:
//!
//! * `first = truncated + 1` and `last >= truncated`.
//! * If the log is not empty, the runs start at `first`. Their indexes and terms rise.
//! * The cached entries are contiguous and end at `last`.

use std::collections::VecDeque;

use raftgrid_raft_driver::{
    Entry, HardState, Index, LogBatch, LogError, LogReadError, SnapshotMeta, Term,
};

use crate::disk::Batch;
use crate::limits::{ENTRY_OVERHEAD_BYTES, LOG_CACHE_BYTES_MAX, LOG_CACHE_ENTRIES_MAX};
use crate::log::records::{
    BASE, Base, ENTRY_END, HARD_STATE, RUN_END, TRUNCATED, encode_base, encode_entry,
    encode_hard_state, encode_position, encode_term, entry_key, run_key,
};

/// Returns the bytes that an entry counts when a reply is limited in size.
pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    entry.data.len() as u64 + entry.context.len() as u64 + ENTRY_OVERHEAD_BYTES
}

/// The part of the log that is kept in memory. See the [module documentation](self).
#[derive(Clone, Debug)]
pub(crate) struct Window {
    /// Index and term of the last compacted entry. The log starts after it.
    pub(crate) truncated: (Index, Term),
    /// Last index. If the log is empty, that of `truncated`.
    pub(crate) last: Index,
    /// First index and term of each sequence of entries with the same term.
    pub(crate) runs: Vec<(Index, Term)>,
    pub(crate) hard_state: HardState,
    pub(crate) base: Base,
    cache: VecDeque<Entry>,
    cache_bytes: u64,
}

/// A batch that was checked against the window and converted to database operations.
#[derive(Debug, Default)]
pub(crate) struct CheckedBatch {
    pub(crate) ops: Batch,
    /// If set, delete the whole log and start it after this snapshot.
    pub(crate) reset: Option<Base>,
    /// If set, first delete the entries after this index.
    pub(crate) truncate_after: Option<Index>,
    runs: Vec<(Index, Term)>,
}

/// The error for a caller that broke a rule of the log.
pub(super) fn broken(action: &'static str, rule: impl ToString) -> LogError {
    LogError { action, cause: rule.to_string() }
}

impl Window {
    pub(crate) fn new(
        base: Base,
        truncated: (Index, Term),
        last: Index,
        runs: Vec<(Index, Term)>,
        hard_state: HardState,
    ) -> Self {
        Self { truncated, last, runs, hard_state, base, cache: VecDeque::new(), cache_bytes: 0 }
    }

    pub(crate) fn first(&self) -> Index {
        self.truncated.0 + 1
    }

    pub(crate) fn term(&self, index: Index) -> Result<Term, LogReadError> {
        if index == self.truncated.0 {
            return Ok(self.truncated.1);
        }
        if index < self.truncated.0 {
            return Err(LogReadError::Compacted);
        }
        if index > self.last {
            return Err(LogReadError::Unavailable);
        }
        let after = self.runs.partition_point(|run| run.0 <= index);
        Ok(self.runs[after - 1].1)
    }

    pub(crate) fn last_term(&self) -> Term {
        self.runs.last().map_or(self.truncated.1, |run| run.1)
    }

    /// Returns entries in `low..high`, up to `bytes_max` bytes, if all of them are in memory. The
    /// caller has checked the bounds.
    pub(crate) fn cached(&self, low: Index, high: Index, bytes_max: u64) -> Option<Vec<Entry>> {
        let start = self.cache.front()?.index;
        let from = usize::try_from(low.checked_sub(start)?).ok()?;
        let count = usize::try_from(high - low).ok()?;
        let mut out = Vec::new();
        let mut bytes = 0;
        for entry in self.cache.iter().skip(from).take(count) {
            bytes += entry_bytes(entry);
            if bytes > bytes_max && !out.is_empty() {
                break;
            }
            out.push(entry.clone());
        }
        Some(out)
    }

    /// Checks a batch and converts it to database operations. An error names the rule that the
    /// caller broke.
    pub(crate) fn plan(&self, batch: &LogBatch) -> Result<CheckedBatch, LogError> {
        let mut plan = CheckedBatch::default();
        let mut truncated = self.truncated;
        let mut last = self.last;
        if let Some(snapshot) = &batch.snapshot {
            let meta = &snapshot.meta;
            self.plan_reset(&snapshot.name, meta, &mut plan)?;
            truncated = (meta.index, meta.term);
            last = meta.index;
        }
        let append_after = match batch.entries.first() {
            Some(entry) if entry.index == 0 => return Err(broken("write", "an entry has index 0")),
            Some(entry) => Some(entry.index - 1),
            None => None,
        };
        let keep = [batch.truncate_after, append_after].into_iter().flatten().min().unwrap_or(last);
        if keep < truncated.0 {
            return Err(broken(
                "write",
                format!(
                    "cannot delete the entries after {keep}: the log starts at {}",
                    truncated.0 + 1
                ),
            ));
        }
        if keep < last {
            plan.ops.delete_range(entry_key(keep + 1), entry_key(last + 1));
            plan.ops.delete_range(run_key(keep + 1), run_key(last + 1));
            plan.truncate_after = Some(keep);
            last = keep;
        }
        let last_term = if last == truncated.0 {
            truncated.1
        } else {
            self.term(last).map_err(|error| broken("write", error))?
        };
        self.plan_entries(&batch.entries, (last, last_term), last == truncated.0, &mut plan)?;
        if let Some(state) = &batch.hard_state {
            if state.term < self.hard_state.term {
                return Err(broken(
                    "write",
                    format!("the term falls from {} to {}", self.hard_state.term, state.term),
                ));
            }
            plan.ops.put(HARD_STATE, encode_hard_state(state));
        }
        Ok(plan)
    }

    /// Plans to delete the whole log, and to start it after the snapshot in `state_dir`.
    fn plan_reset(
        &self,
        state_dir: &str,
        meta: &SnapshotMeta,
        plan: &mut CheckedBatch,
    ) -> Result<(), LogError> {
        if meta.index <= self.truncated.0 {
            return Err(broken(
                "write",
                format!(
                    "snapshot at {} is before the start of the log at {}",
                    meta.index,
                    self.first()
                ),
            ));
        }
        let base = Base { state_dir: state_dir.to_owned(), snapshot: meta.clone() };
        plan.ops.put(BASE, encode_base(&base));
        plan.ops.put(TRUNCATED, encode_position(meta.index, meta.term));
        plan.ops.delete_range(entry_key(0), ENTRY_END);
        plan.ops.delete_range(run_key(0), RUN_END);
        plan.reset = Some(base);
        Ok(())
    }

    fn plan_entries(
        &self,
        entries: &[Entry],
        mut previous: (Index, Term),
        mut empty: bool,
        plan: &mut CheckedBatch,
    ) -> Result<(), LogError> {
        for entry in entries {
            if entry.index != previous.0 + 1 {
                return Err(broken(
                    "write",
                    format!("gap in the log: entry {} follows {}", entry.index, previous.0),
                ));
            }
            if entry.term < previous.1 || entry.term == 0 {
                return Err(broken(
                    "write",
                    format!(
                        "entry {} has term {} after term {}",
                        entry.index, entry.term, previous.1
                    ),
                ));
            }
            if empty || entry.term != previous.1 {
                plan.ops.put(run_key(entry.index), encode_term(entry.term));
                plan.runs.push((entry.index, entry.term));
                empty = false;
            }
            plan.ops.put(entry_key(entry.index), encode_entry(entry));
            previous = (entry.index, entry.term);
        }
        Ok(())
    }

    /// Updates the window after `plan` was written.
    pub(crate) fn take(&mut self, plan: CheckedBatch, batch: LogBatch) {
        if let Some(base) = plan.reset {
            self.truncated = (base.snapshot.index, base.snapshot.term);
            self.last = base.snapshot.index;
            self.base = base;
            self.runs.clear();
            self.cache.clear();
            self.cache_bytes = 0;
        }
        if let Some(keep) = plan.truncate_after {
            let runs = self.runs.partition_point(|run| run.0 <= keep);
            self.runs.truncate(runs);
            while self.cache.back().is_some_and(|entry| entry.index > keep) {
                self.drop_from_cache(VecDeque::pop_back);
            }
            self.last = keep;
        }
        self.runs.extend(plan.runs);
        for entry in batch.entries {
            self.last = entry.index;
            self.cache_bytes += entry_bytes(&entry);
            self.cache.push_back(entry);
        }
        while self.cache.len() > LOG_CACHE_ENTRIES_MAX
            || (self.cache_bytes > LOG_CACHE_BYTES_MAX && self.cache.len() > 1)
        {
            self.drop_from_cache(VecDeque::pop_front);
        }
        if let Some(state) = batch.hard_state {
            self.hard_state = state;
        }
    }

    fn drop_from_cache(&mut self, pop: fn(&mut VecDeque<Entry>) -> Option<Entry>) {
        if let Some(entry) = pop(&mut self.cache) {
            self.cache_bytes -= entry_bytes(&entry);
        }
    }

    /// Returns the operations that compact the log up to `index`, or `None` if it is already
    /// compacted that far.
    pub(crate) fn plan_compact(&self, index: Index) -> Result<Option<Batch>, LogError> {
        if index <= self.truncated.0 {
            return Ok(None);
        }
        if index > self.last {
            return Err(broken(
                "compact",
                format!("cannot compact the log up to {index}: it ends at {}", self.last),
            ));
        }
        let term = self.term(index).map_err(|error| broken("compact", error))?;
        let mut ops = Batch::default();
        ops.put(TRUNCATED, encode_position(index, term));
        ops.delete_range(entry_key(self.first()), entry_key(index + 1));
        ops.delete_range(run_key(0), run_key(index + 2));
        if index < self.last {
            let next = self.term(index + 1).map_err(|error| broken("compact", error))?;
            ops.put(run_key(index + 1), encode_term(next));
        }
        Ok(Some(ops))
    }

    /// Updates the window after the operations of `plan_compact` were written.
    pub(crate) fn take_compact(&mut self, index: Index) -> Result<(), LogReadError> {
        let term = self.term(index)?;
        let next = if index < self.last { Some(self.term(index + 1)?) } else { None };
        let behind = self.runs.partition_point(|run| run.0 <= index + 1);
        self.runs.drain(..behind);
        if let Some(next) = next {
            self.runs.insert(0, (index + 1, next));
        }
        self.truncated = (index, term);
        while self.cache.front().is_some_and(|entry| entry.index <= index) {
            self.drop_from_cache(VecDeque::pop_front);
        }
        Ok(())
    }

    /// Returns the snapshot from which the log starts.
    pub(crate) fn snapshot(&self) -> &SnapshotMeta {
        &self.base.snapshot
    }
}
