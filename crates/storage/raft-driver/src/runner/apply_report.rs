//! Reports from the apply side to the raft side.
//!
//! The reports are queued here instead of being sent. Most of them can wait for the next input or
//! tick of the raft thread, and waking it for each applied entry would cost more.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::core::ApplyReport;

/// Reports in order. Consecutive reports are merged if they contain no membership change and no
/// install.
#[derive(Default)]
pub(super) struct ApplyReports {
    reports: Mutex<VecDeque<ApplyReport>>,
    /// Whether reads wait for the next applied index.
    awaited: AtomicBool,
}

impl ApplyReports {
    /// Adds a report. Returns whether the caller must wake the raft side.
    pub(super) fn add(&self, applied: ApplyReport) -> bool {
        let plain = |report: &ApplyReport| report.changes.is_empty() && !report.restored;
        let urgent = !plain(&applied);
        let mut reports = self.reports.lock();
        match reports.back_mut() {
            // Changes and installs keep their place: raft must see them before entries that were
            // applied later.
            Some(last) if !urgent && plain(last) => {
                last.index = last.index.max(applied.index);
                last.flushed = last.flushed.max(applied.flushed);
            }
            Some(_) | None => reports.push_back(applied),
        }
        drop(reports);
        // The raft side sets `awaited` before it checks the queue a last time. So it sees this
        // report, or this call sees the flag.
        urgent || self.awaited.load(Ordering::SeqCst)
    }

    pub(super) fn take(&self) -> VecDeque<ApplyReport> {
        std::mem::take(&mut *self.reports.lock())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reports.lock().is_empty()
    }

    /// Sets whether every report must wake the raft side.
    pub(super) fn set_awaited(&self, awaited: bool) {
        self.awaited.store(awaited, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::AppliedChange;
    use crate::types::{ConfState, EntryKind};

    fn at(index: u64, flushed: u64) -> ApplyReport {
        ApplyReport { index, flushed, ..ApplyReport::default() }
    }

    #[test]
    fn plain_reports_are_merged_and_changes_keep_their_place() {
        let reports = ApplyReports::default();
        let change = AppliedChange {
            index: 7,
            kind: EntryKind::ConfChangeV2,
            data: bytes::Bytes::new(),
            conf: ConfState::default(),
        };
        assert!(!reports.add(at(5, 2)) && !reports.add(at(6, 1)));
        assert!(
            reports.add(ApplyReport { changes: vec![change.clone()], ..at(7, 2) }),
            "a change wakes the raft side"
        );
        assert!(!reports.add(at(8, 3)) && !reports.add(at(9, 3)));
        let taken: Vec<(u64, u64, usize)> =
            reports.take().iter().map(|it| (it.index, it.flushed, it.changes.len())).collect();
        assert_eq!(taken, [(6, 2, 0), (7, 2, 1), (9, 3, 0)]);
        assert!(reports.is_empty());
        reports.set_awaited(true);
        assert!(reports.add(at(10, 3)), "a read waits");
        assert!(
            reports.add(ApplyReport { restored: true, ..at(20, 20) }),
            "an install wakes the raft side"
        );
    }
}
