//! The newest changes of keys, decoded and encoded once for all watches.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use raftgrid_state_machine::views::{KvEvent, kv_events};
use raftgrid_state_machine::{Rows, RowsError};

use crate::limits::{EVENTS_KEPT_BYTES_MAX, EVENTS_READ_BYTES_MAX, EVENTS_READ_MAX};

/// A change that all watches share.
pub struct SharedEvent {
    pub change: KvEvent,
    /// The change as etcd's `Event`, without the version before. Never set for an out-of-line
    /// value.
    pub encoded: OnceLock<Vec<u8>>,
}

/// How much is read at once, and kept. The simulator makes these small, so that it reaches them.
#[derive(Clone, Copy, Debug)]
pub struct EventLimits {
    pub read_events: usize,
    pub read_bytes: usize,
    pub kept_bytes: usize,
}

impl Default for EventLimits {
    fn default() -> Self {
        Self {
            read_events: EVENTS_READ_MAX,
            read_bytes: EVENTS_READ_BYTES_MAX,
            kept_bytes: EVENTS_KEPT_BYTES_MAX,
        }
    }
}

fn share(change: KvEvent) -> Arc<SharedEvent> {
    Arc::new(SharedEvent { change, encoded: OnceLock::new() })
}

#[derive(Default)]
pub struct RecentEvents {
    limits: EventLimits,
    recent: Mutex<Recent>,
}

#[derive(Default)]
struct Recent {
    /// All changes from revision `first` up to `next` are in `events`.
    first: u64,
    next: u64,
    events: VecDeque<Arc<SharedEvent>>,
    bytes: usize,
}

fn bytes(event: &KvEvent) -> usize {
    event.key.len() + event.row.as_ref().map_or(0, |row| row.value.len()) + size_of::<KvEvent>()
}

impl RecentEvents {
    pub fn new(limits: EventLimits) -> Self {
        Self { limits, recent: Mutex::default() }
    }

    /// Returns changes from a revision on, and the revision where the next ones begin. `newest` is
    /// the newest revision in `rows`, and not before `from`.
    pub(crate) fn read(
        &self,
        rows: &dyn Rows,
        newest: u64,
        from: u64,
    ) -> Result<(Vec<Arc<SharedEvent>>, u64), RowsError> {
        let EventLimits { read_events, read_bytes, kept_bytes } = self.limits;
        let mut recent = self.recent.lock();
        if from < recent.first {
            // A watch that is far behind. It must not push out what the others need.
            drop(recent);
            let (events, next) = kv_events(rows, from, read_events, read_bytes)?;
            return Ok((events.into_iter().map(share).collect(), next));
        }
        if from > recent.next {
            *recent = Recent { first: from, next: from, ..Recent::default() };
        }
        // Only as far as this caller needs it: reading on would push out the changes that it needs
        // next.
        if recent.next <= newest && recent.between(from, newest, read_events).len() < read_events {
            let (events, next) = kv_events(rows, recent.next, read_events, read_bytes)?;
            recent.bytes += events.iter().map(bytes).sum::<usize>();
            recent.events.extend(events.into_iter().map(share));
            recent.next = next;
        }
        let found = recent.between(from, newest, read_events);
        let next = match found.last() {
            Some(last) if found.len() >= read_events => last.change.revision + 1,
            Some(_) | None => recent.next.min(newest + 1),
        };
        recent.shorten(kept_bytes);
        Ok((found, next))
    }
}

impl Recent {
    /// Returns `count` changes, and the others of the last one's revision. Another stream may have
    /// read newer ones, but the caller's rows don't have what these replaced.
    fn between(&self, from: u64, newest: u64, count: usize) -> Vec<Arc<SharedEvent>> {
        let start = self.events.partition_point(|event| event.change.revision < from);
        let mut found: Vec<Arc<SharedEvent>> = Vec::new();
        for event in self.events.range(start..).take_while(|event| event.change.revision <= newest)
        {
            if found.len() >= count
                && found.last().is_some_and(|last| last.change.revision != event.change.revision)
            {
                break;
            }
            found.push(event.clone());
        }
        found
    }

    /// Drops the oldest revisions if there are too many.
    fn shorten(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            let Some(oldest) = self.events.front().map(|event| event.change.revision) else {
                break;
            };
            while let Some(event) =
                self.events.pop_front_if(|event| event.change.revision == oldest)
            {
                self.bytes -= bytes(&event.change);
            }
            self.first = oldest + 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use raftgrid_state_machine::{KvWrite, MemRows, apply, command, encode_batch, views};

    use super::*;

    #[test]
    fn each_reader_gets_all_changes_in_order_wherever_it_begins() {
        let mut rows = MemRows::default();
        let recent = RecentEvents::default();
        for index in 2..3_000 {
            let put = KvWrite::put(b"k".to_vec(), vec![0; 20_000]);
            let payload = encode_batch(1, vec![command(put.into_kind())]);
            let applied = apply(&rows, index, &[payload]).expect("it applies");
            rows.write(&applied.changes);
            let newest = views::kv_state(&rows).expect("memory").revision;
            let from = [newest, 2, newest.saturating_sub(700).max(2)][index as usize % 3];
            if index % 97 == 0 {
                let mut next = from;
                let mut seen = Vec::new();
                while next <= newest {
                    let (events, after) = recent.read(&rows, newest, next).expect("memory");
                    assert!(after > next && events.len() <= EVENTS_READ_MAX);
                    seen.extend(events.iter().map(|event| event.change.revision));
                    next = after;
                }
                assert_eq!(seen, (from..=newest).collect::<Vec<_>>());
            }
        }
        assert!(recent.recent.lock().bytes <= EVENTS_KEPT_BYTES_MAX);
    }
}
