//! The timers of the state, and its time.

use bytes::Buf;

use crate::overlay::Overlay;
use crate::tables::{TIME, TIMER_DEADLINES, TIMERS};

/// Times are cluster time in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timers {
    pub(crate) now_ms: u64,
    /// No timer is due earlier. `u64::MAX`: there is none.
    pub(crate) next_ms: u64,
}

impl Timers {
    pub(crate) fn read(rows: &Overlay<'_>) -> Self {
        let row = rows.get(TIME, &[]).unwrap_or_default();
        let mut row = &*row;
        let now_ms = row.try_get_u64().unwrap_or(0);
        Self { now_ms, next_ms: row.try_get_u64().unwrap_or(u64::MAX) }
    }

    pub(crate) fn write(self, rows: &mut Overlay<'_>) {
        rows.set(TIME, &[], Some([self.now_ms, self.next_ms].map(u64::to_be_bytes).concat()));
    }

    pub(crate) fn set(&mut self, rows: &mut Overlay<'_>, name: &str, deadline_ms: u64) {
        Self::cancel(rows, name);
        rows.set(TIMER_DEADLINES, name.as_bytes(), Some(deadline_ms.to_be_bytes().to_vec()));
        rows.set(TIMERS, &[&deadline_ms.to_be_bytes(), name.as_bytes()].concat(), Some(Vec::new()));
        self.next_ms = self.next_ms.min(deadline_ms);
    }

    pub(crate) fn cancel(rows: &mut Overlay<'_>, name: &str) {
        let Some(deadline) = rows.get(TIMER_DEADLINES, name.as_bytes()) else { return };
        let key = [&deadline, name.as_bytes()].concat();
        rows.set(TIMERS, &key, None);
        rows.set(TIMER_DEADLINES, name.as_bytes(), None);
    }

    /// Removes the first timer that is due, and returns its name.
    pub(crate) fn take_due(&mut self, rows: &mut Overlay<'_>) -> Option<String> {
        if self.next_ms > self.now_ms {
            return None;
        }
        let first = rows.range(TIMERS, &self.next_ms.to_be_bytes(), &u64::MAX.to_be_bytes(), 1);
        let mut key = first.first().map_or(&[][..], |(key, _)| key);
        self.next_ms = key.try_get_u64().unwrap_or(u64::MAX);
        let name = (self.next_ms <= self.now_ms).then(|| String::from_utf8_lossy(key))?;
        Self::cancel(rows, &name);
        Some(name.into_owned())
    }
}
