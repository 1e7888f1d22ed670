//! Cluster time: milliseconds that the leader stamps on each payload.
//!
//! It never falls, and never runs faster than real time. So a timer never fires early. Wall clocks
//! play no part: a new leader continues from the last stamp that it has applied, plus the time that
//! has passed on its own monotonic clock since then.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use raftgrid_raft_driver::Term;

/// The start of each payload in the log. A payload without more only advances the time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    /// A payload counts only in an entry of this term, because other terms have other clocks.
    pub(crate) term: Term,
    pub(crate) time_ms: u64,
}

impl Stamp {
    pub(crate) fn with(self, command: &[u8]) -> Bytes {
        let mut payload = Vec::with_capacity(16 + command.len());
        payload.put_u64(self.term);
        payload.put_u64(self.time_ms);
        payload.put_slice(command);
        payload.into()
    }

    /// Reverses `with`.
    pub(crate) fn split(mut payload: &[u8]) -> Option<(Self, &[u8])> {
        let term = payload.try_get_u64().ok()?;
        let time_ms = payload.try_get_u64().ok()?;
        Some((Self { term, time_ms }, payload))
    }
}

/// A cluster time, and what this process's clock showed when that time had come at the latest.
#[derive(Clone, Copy, Debug, Default)]
struct Anchor {
    time_ms: u64,
    local: Duration,
}

/// This replica's estimate of cluster time.
#[derive(Default)]
pub(crate) struct Clock {
    applied: Mutex<Anchor>,
    /// The anchor of a whole term of leadership. With a new one for each entry, the clock would
    /// lose the time of each commit.
    leading: Mutex<Option<(Term, Anchor)>>,
}

impl Clock {
    /// Takes the time of the state. `local` is the process's clock.
    pub(crate) fn observe(&self, time_ms: u64, local: Duration) {
        let mut applied = self.applied.lock();
        if time_ms > applied.time_ms || applied.local.is_zero() {
            *applied = Anchor { time_ms, local };
        }
    }

    /// Starts the clock of a term. All entries of earlier terms must be applied.
    pub(crate) fn lead(&self, term: Term) {
        let mut leading = self.leading.lock();
        if leading.is_none_or(|(known, _)| known < term) {
            *leading = Some((term, *self.applied.lock()));
        }
    }

    /// Returns `None` unless `lead` was last called with this term.
    pub(crate) fn stamp(&self, term: Term, local: Duration) -> Option<Stamp> {
        let (_, anchor) = self.leading.lock().filter(|(known, _)| *known == term)?;
        let passed_ms = local.saturating_sub(anchor.local).as_millis() as u64;
        Some(Stamp { term, time_ms: anchor.time_ms + passed_ms })
    }
}
