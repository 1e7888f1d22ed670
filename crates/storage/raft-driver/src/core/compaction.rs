//! Decides how far to compact the log.
//!
//! A leader keeps the entries that a responsive member lacks, also while it gets a snapshot.
//! Otherwise a member that needs longer for a snapshot than `log_tail_entries` last would need
//! another one each time.

use std::collections::VecDeque;

use raft::{Progress, ProgressState};

use super::{Core, Fatal};
use crate::limits::ENTRY_OVERHEAD_BYTES;
use crate::traits::{LogReader, LogStore};
use crate::types::{Entry, Index, NodeId};
use raftgrid_base::mutant;

/// Distance between two marks of `LogBytes`.
const MARK_BYTES: u64 = 1 << 20;

/// Estimates how many bytes of the log follow an index. It knows only entries that were written
/// since the start of the process.
#[derive(Default)]
pub(super) struct LogBytes {
    /// Bytes of all entries written so far.
    written: u64,
    /// An index and the value of `written` after its entry, about once per `MARK_BYTES`.
    marks: VecDeque<(Index, u64)>,
    /// The value of `written` at the last mark that was removed from the front.
    compacted: u64,
}

impl LogBytes {
    pub(super) fn add(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self.marks.back().is_some_and(|(index, _)| *index >= first.index) {
            self.marks.pop_back();
        }
        for entry in entries {
            self.written += (entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES) as u64;
            if self.written >= self.marks.back().map_or(self.compacted, |(_, at)| *at) + MARK_BYTES
            {
                self.marks.push_back((entry.index, self.written));
            }
        }
    }

    fn compact(&mut self, index: Index) {
        while let Some((_, written)) = self.marks.pop_front_if(|(at, _)| *at <= index) {
            self.compacted = written;
        }
    }

    /// Returns the bytes of the entries after `index`, and up to `MARK_BYTES` too many.
    pub(super) fn after(&self, index: Index) -> u64 {
        let before = self.marks.partition_point(|(at, _)| *at <= index);
        self.written - before.checked_sub(1).map_or(self.compacted, |last| self.marks[last].1)
    }
}

/// Returns the last index that a member has, or will have when its snapshot is installed.
pub(super) fn position(progress: &Progress) -> Index {
    match progress.state {
        ProgressState::Snapshot => progress.pending_snapshot,
        // `matched` is outdated until the member has answered once.
        ProgressState::Probe => progress.next_idx.saturating_sub(1),
        ProgressState::Replicate => progress.matched,
    }
}

impl<L: LogStore> Core<L> {
    /// Compacts the log. It keeps entries that are not durable in the tables, the last
    /// `log_tail_entries` for members that are away, and what a responsive member lacks. It deletes
    /// several entries at a time, to save writes.
    pub fn compact(&mut self) -> Result<(), Fatal> {
        if self.installing.is_some() {
            return Ok(());
        }
        let truncated = self.reader.first_index() - 1;
        let tail = self.config.log_tail_entries;
        let flushed =
            if mutant::on("compaction_past_flushed") { self.applied } else { self.flushed };
        let mut target = flushed.min(self.applied).min(self.applied.saturating_sub(tail));
        // The applied index of raft-rs may be lower for a moment, and `hup` reads from there.
        target = target.min(self.node.raft.raft_log.applied);
        let piece = (tail / 8).clamp(1, 4096);
        if target < truncated + piece {
            return Ok(());
        }
        if self.leads() {
            target = target.min(self.needed_after(truncated));
            if target < truncated + piece {
                return Ok(());
            }
        }
        self.log.compact(target)?;
        self.log_bytes.compact(target);
        let first = self.reader.first_index();
        assert!(
            first > truncated && first - 1 <= flushed,
            "the log is never compacted past the durable tables"
        );
        Ok(())
    }

    /// Returns the index after which the leader keeps the log for other members. Members that lack
    /// too many bytes do not count: they need a snapshot. While the disk is almost full, no member
    /// counts.
    fn needed_after(&self, truncated: Index) -> Index {
        let members = self.node.raft.prs().iter().filter(|(id, _)| self.was_heard_lately(**id));
        let wanted = self.snapshots.wanted_from(self.ticks);
        let fits = |index: &Index| {
            *index >= truncated
                && !self.low_disk_space
                && self.log_bytes.after(*index) <= self.config.kept_log_bytes_max
        };
        members
            .map(|(_, progress)| position(progress))
            .chain(wanted)
            .filter(fits)
            .min()
            .unwrap_or(Index::MAX)
    }

    /// Returns whether another replica is not away.
    fn was_heard_lately(&self, node: NodeId) -> bool {
        let limit = self.config.away_election_timeouts * self.config.election_ticks;
        self.last_heard.get(&node).is_some_and(|tick| self.ticks - tick <= limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::EntryKind;
    use bytes::Bytes;

    fn entries(indexes: std::ops::Range<Index>) -> Vec<Entry> {
        let data = Bytes::from(vec![0; 300 << 10]);
        let entry = |index| Entry {
            index,
            term: 1,
            kind: EntryKind::Normal,
            data: data.clone(),
            context: Bytes::new(),
        };
        indexes.map(entry).collect()
    }

    #[test]
    fn the_bytes_after_an_index_are_known_to_one_mark() {
        let entry_bytes = (300 << 10) + ENTRY_OVERHEAD_BYTES as u64;
        let mut bytes = LogBytes::default();
        bytes.add(&entries(10..60));
        let check = |bytes: &LogBytes, last: Index, from: Index| {
            for index in from..=last {
                let exact = (last - index) * entry_bytes;
                let found = bytes.after(index);
                assert!(
                    (exact..exact + MARK_BYTES + entry_bytes).contains(&found),
                    "{index}: {found}, not {exact}"
                );
            }
        };
        check(&bytes, 59, 10);
        bytes.compact(30);
        check(&bytes, 59, 30);
        bytes.add(&entries(60..100));
        check(&bytes, 99, 30);
        bytes.compact(99);
        assert!(bytes.after(99) < MARK_BYTES + entry_bytes);
    }
}
