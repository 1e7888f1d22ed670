//! The change feed: the row changes of the last applied entries, in order of position.
//!
//! The apply thread publishes changes. Reads, watches and polls wait for them. The control loop and
//! the artifact gc read all of them, each with a [`Cursor`]. The feed keeps the newest changes, and
//! those that a cursor has not read yet. It is bounded, so a cursor that lags too far must start
//! again from the tables. Waiters are called without the feed's lock.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use raftgrid_state_machine::watched::{Watched, kv_revision, touches};
use raftgrid_state_machine::{Change, Table};

use crate::limits::{FEED_BYTES_MAX, FEED_BYTES_MIN, UNREAD_ENTRIES_MAX};
use crate::log::watch_index::WatchIndex;
use crate::ports::{WakeCallback, Woken};
use crate::timer::{Timer, TimerId};

/// The changes of one applied entry.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    /// Position of the entry's last command.
    pub position: u64,
    /// The changes of each command in turn. A row can appear several times.
    pub changes: Arc<Vec<Change>>,
}

/// Returns the memory that the changes of an entry take in the feed.
pub(crate) fn feed_bytes(changes: &[Change]) -> usize {
    let bytes = |change: &Change| {
        size_of::<Change>() + change.key.len() + change.value.as_ref().map_or(0, Vec::len)
    };
    size_of::<Event>() + changes.iter().map(bytes).sum::<usize>()
}

/// Called with the changes of each entry, or with none if a snapshot replaced the tables.
pub(crate) type Subscriber = Box<dyn Fn(&[Change]) + Send>;

/// Called with false when clients no longer read the state or wait for it, and with true when they
/// do again.
pub(crate) type DemandCallback = Box<dyn Fn(bool) + Send>;

struct Waiter {
    wake: WakeCallback,
    timer: TimerId,
}

#[derive(Default)]
struct State {
    events: VecDeque<Event>,
    bytes: usize,
    /// Events at or below this position were dropped.
    dropped: u64,
    last: u64,
    /// Revision of the keys at `last`. 0: not known yet.
    kv_revision: u64,
    /// Positions of the cursors.
    cursors: Vec<Weak<AtomicU64>>,
    waiters: BTreeMap<u64, Waiter>,
    watch_index: WatchIndex,
    next_waiter: u64,
    subscribers: Vec<Subscriber>,
    /// Each wait of a client holds a clone.
    client_waits: Arc<()>,
    on_demand: Option<DemandCallback>,
    /// Whether `on_demand` was last called with false.
    is_idle: bool,
}

impl State {
    /// Whether a row of `watched` (`None`: any row) may have changed after `position`.
    fn changed_since(&self, position: u64, watched: Option<&Watched>) -> bool {
        let newer = self.events.iter().rev().take_while(|event| event.position > position);
        position < self.dropped
            || newer
                .into_iter()
                .any(|event| watched.is_none_or(|watched| touches(watched, &event.changes)))
    }

    /// Drops the events that are no longer needed, or that exceed the limit.
    fn shorten(&mut self) {
        let positions = self
            .cursors
            .iter()
            .filter_map(Weak::upgrade)
            .map(|position| position.load(Ordering::Relaxed));
        let read = positions.min().unwrap_or(u64::MAX);
        // The newest event stays, however large it is.
        while self.events.len() > 1 && self.bytes > FEED_BYTES_MIN {
            let is_full = self.bytes > FEED_BYTES_MAX;
            let Some(oldest) = self.events.pop_front_if(|event| is_full || event.position <= read)
            else {
                break;
            };
            self.bytes -= feed_bytes(&oldest.changes);
            self.dropped = oldest.position;
        }
    }
}

/// The position of a reader of all events. The feed keeps the events after it, up to its limit.
pub(crate) struct Cursor(Arc<AtomicU64>);

impl Cursor {
    /// Moves the cursor to the position of a view, from which the reader has loaded its state.
    pub(crate) fn seek(&self, position: u64) {
        self.0.store(position, Ordering::Relaxed);
    }
}

/// The events after a cursor.
pub(crate) enum Since {
    Events(Vec<Event>),
    /// The feed does not reach back so far. The reader must start again from the tables.
    Compacted,
}

#[derive(Clone)]
pub(crate) struct ChangeFeed {
    state: Arc<Mutex<State>>,
    /// Entries since the last `note_read`.
    unread: Arc<AtomicU64>,
    timer: Timer,
}

impl ChangeFeed {
    /// Creates an empty feed. `position` is that of the tables.
    pub(crate) fn new(position: u64, timer: Timer) -> Self {
        let state = State { dropped: position, last: position, ..State::default() };
        Self { state: Arc::new(Mutex::new(state)), unread: Arc::default(), timer }
    }

    /// Calls `subscriber` after each entry, under the lock of the feed. It may only set a flag or
    /// send to a channel without blocking.
    pub(crate) fn subscribe(&self, subscriber: Subscriber) {
        self.state.lock().subscribers.push(subscriber);
    }

    /// Sets the callback for changes of demand. It has the restrictions of a subscriber.
    pub(crate) fn on_demand(&self, callback: DemandCallback) {
        self.state.lock().on_demand = Some(callback);
    }

    fn report_demand(&self, state: &mut State) {
        let Some(callback) = &state.on_demand else { return };
        let is_idle = !self.has_readers() && Arc::strong_count(&state.client_waits) == 1;
        if is_idle != state.is_idle {
            state.is_idle = is_idle;
            callback(!is_idle);
        }
    }

    /// Adds the changes of an entry and wakes those who wait for them. Called by the apply thread,
    /// in order of position.
    pub(crate) fn publish(&self, position: u64, changes: Vec<Change>) {
        let mut state = self.state.lock();
        assert!(
            position >= state.last,
            "entries are applied in order, but {position} came after {}",
            state.last
        );
        state.last = position;
        self.unread.fetch_add(1, Ordering::Relaxed);
        self.report_demand(&mut state);
        let affected = state.watch_index.take_affected(&changes);
        let woken: Vec<Waiter> =
            affected.iter().filter_map(|id| state.waiters.remove(id)).collect();
        let unchanged_revision = state.kv_revision;
        state.kv_revision = kv_revision(&changes).unwrap_or(unchanged_revision);
        state.bytes += feed_bytes(&changes);
        state.events.push_back(Event { position, changes: Arc::new(changes) });
        state.shorten();
        for subscriber in &state.subscribers {
            subscriber(state.events.back().map_or(&[], |event| &event.changes));
        }
        drop(state);
        self.wake_all(woken, Woken { unchanged_revision });
    }

    /// Drops all events and wakes everyone, because an installed snapshot replaced the tables.
    pub(crate) fn reset(&self, position: u64) {
        let mut state = self.state.lock();
        state.events.clear();
        state.bytes = 0;
        state.kv_revision = 0;
        state.dropped = position;
        state.last = position;
        state.watch_index = WatchIndex::default();
        let woken: Vec<Waiter> = std::mem::take(&mut state.waiters).into_values().collect();
        for subscriber in &state.subscribers {
            subscriber(&[]);
        }
        drop(state);
        self.wake_all(woken, Woken::default());
    }

    /// Records that a client reads the state, or waits for it.
    pub(crate) fn note_read(&self) {
        if self.unread.swap(0, Ordering::Relaxed) >= UNREAD_ENTRIES_MAX {
            self.report_demand(&mut self.state.lock());
        }
    }

    /// Returns whether a client has lately read the state.
    pub(crate) fn has_readers(&self) -> bool {
        self.unread.load(Ordering::Relaxed) < UNREAD_ENTRIES_MAX
    }

    /// Returns the number of events and of waiters.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.events.len(), state.waiters.len())
    }

    /// Drops all waiters and subscribers without calling them.
    pub(crate) fn close(&self) {
        let (waiters, subscribers) = {
            let mut state = self.state.lock();
            state.watch_index = WatchIndex::default();
            (std::mem::take(&mut state.waiters), std::mem::take(&mut state.subscribers))
        };
        drop((waiters, subscribers));
    }

    /// Returns a cursor at position 0.
    pub(crate) fn cursor(&self) -> Cursor {
        let cursor = Cursor(Arc::default());
        let mut state = self.state.lock();
        state.cursors.retain(|position| position.strong_count() > 0);
        state.cursors.push(Arc::downgrade(&cursor.0));
        cursor
    }

    /// Returns the events after the cursor, and moves it to their end.
    pub(crate) fn since(&self, cursor: &Cursor) -> Since {
        let state = self.state.lock();
        let position = cursor.0.load(Ordering::Relaxed);
        if position < state.dropped {
            return Since::Compacted;
        }
        // The events are sorted by position, and most readers need only the last few.
        let gap = u64::from(raftgrid_base::mutant::on("watch_gap")) << 16;
        let first = state.events.partition_point(|event| event.position <= position + gap);
        let events: Vec<Event> = state.events.range(first..).cloned().collect();
        cursor.seek(events.last().map_or(position, |event| event.position));
        Since::Events(events)
    }

    /// Calls `wake` once: when a row of `watched` (`None`: any row) changes after `position`, or
    /// after `timeout`. Returns the id of the wait, unless it has ended at once.
    pub(crate) fn wait_for_change(
        &self,
        position: u64,
        watched: Option<Watched>,
        timeout: Duration,
        wake: WakeCallback,
    ) -> Option<u64> {
        let mut state = self.state.lock();
        if state.changed_since(position, watched.as_ref()) {
            drop(state);
            wake(Woken::default());
            return None;
        }
        let id = state.next_waiter;
        state.next_waiter += 1;
        let change_feed = self.clone();
        let timer = self.timer.after(timeout, Box::new(move || change_feed.expire(id)));
        state.watch_index.insert(id, watched);
        state.waiters.insert(id, Waiter { wake, timer });
        Some(id)
    }

    /// Like `wait_for_change`, for a client. The state is in demand during the wait, unless the
    /// client watches no rows and only sleeps.
    pub(crate) fn wait_for_client(
        &self,
        position: u64,
        watched: Option<Watched>,
        timeout: Duration,
        wake: WakeCallback,
    ) -> Option<u64> {
        if watched.as_ref().is_some_and(Vec::is_empty) {
            return self.wait_for_change(position, watched, timeout, wake);
        }
        let wait = Arc::clone(&self.state.lock().client_waits);
        self.note_read();
        let wake = Box::new(move |woken: Woken| {
            drop(wait);
            wake(woken);
        });
        self.wait_for_change(position, watched, timeout, wake)
    }

    /// Ends a wait without calling it back.
    pub(crate) fn cancel(&self, id: u64) {
        let mut state = self.state.lock();
        let waiter = state.waiters.remove(&id);
        state.watch_index.remove(id);
        drop(state);
        if let Some(waiter) = waiter {
            self.timer.cancel(waiter.timer);
        }
    }

    /// Soon ends all waits for rows of a table, as if their time were over. Never calls them back
    /// itself.
    pub(crate) fn expire_watchers_of(&self, table: Table) {
        let change_feed = self.clone();
        let expire = move || {
            let ids = change_feed.state.lock().watch_index.watchers_of(table);
            ids.into_iter().for_each(|id| change_feed.expire(id));
        };
        self.timer.after(Duration::ZERO, Box::new(expire));
    }

    /// Ends a wait, as if its time were over.
    pub(crate) fn expire(&self, id: u64) {
        let mut state = self.state.lock();
        let waiter = state.waiters.remove(&id);
        state.watch_index.remove(id);
        let unchanged_revision = state.kv_revision;
        drop(state);
        self.wake_all(waiter, Woken { unchanged_revision });
    }

    fn wake_all(&self, waiters: impl IntoIterator<Item = Waiter>, woken: Woken) {
        for waiter in waiters {
            self.timer.cancel(waiter.timer);
            (waiter.wake)(woken);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam::channel::unbounded;
    use protobuf::Message;
    use raftgrid_proto::v1::KvStateRow;

    fn change(table: Table, key: &[u8]) -> Change {
        Change { table, key: key.to_vec(), value: None }
    }

    fn feed() -> ChangeFeed {
        ChangeFeed::new(0, Timer::new(Arc::new(raftgrid_os::clock::ManualClock::default())))
    }

    fn put(key: &[u8], revision: u64) -> Vec<Change> {
        let state = KvStateRow { revision, ..KvStateRow::default() }.write_to_bytes().ok();
        vec![change(Table::Kv, key), Change { value: state, ..change(Table::KvState, b"") }]
    }

    #[test]
    fn a_feed_has_readers_for_some_entries_after_a_read() {
        let change_feed = feed();
        (1..=UNREAD_ENTRIES_MAX).for_each(|position| change_feed.publish(position, Vec::new()));
        assert!(!change_feed.has_readers());
        change_feed.note_read();
        change_feed.publish(UNREAD_ENTRIES_MAX + 1, Vec::new());
        assert!(change_feed.has_readers());
    }

    #[test]
    fn the_state_is_in_demand_after_a_read_and_while_a_client_waits() {
        let change_feed = feed();
        let (sender, reports) = unbounded();
        change_feed.on_demand(Box::new(move |demand| sender.send(demand).unwrap()));
        let publish_many =
            || (0..UNREAD_ENTRIES_MAX).for_each(|_| change_feed.publish(1, Vec::new()));
        let reported = || reports.try_iter().collect::<Vec<bool>>();
        let timeout = Duration::from_secs(1);
        let jobs = vec![(Table::Job, Vec::new())];
        change_feed.wait_for_change(
            0,
            Some(vec![(Table::Member, Vec::new())]),
            timeout,
            Box::new(|_| {}),
        );
        change_feed.wait_for_client(u64::MAX, Some(Vec::new()), timeout, Box::new(|_| {}));
        publish_many();
        assert_eq!(reported(), [false], "the replica's own waits and sleeping clients don't count");
        change_feed.note_read();
        assert_eq!(reported(), [true]);
        publish_many();
        change_feed.wait_for_client(1, Some(jobs), timeout, Box::new(|_| {}));
        publish_many();
        assert_eq!(reported(), [false, true]);
        change_feed.publish(2, vec![change(Table::Job, b"job")]);
        change_feed.publish(3, Vec::new());
        assert_eq!(reported(), [false]);
    }

    #[test]
    fn a_waiter_wakes_only_for_changes_of_its_rows() {
        let change_feed = feed();
        let (sender, woken) = unbounded();
        let wait = |position| {
            let sender = sender.clone();
            let watched = vec![(Table::Kv, b"jobs/".to_vec())];
            let wake = Box::new(move |woken: Woken| sender.send(woken.unchanged_revision).unwrap());
            change_feed.wait_for_change(position, Some(watched), Duration::from_secs(1), wake);
        };
        wait(0);
        change_feed.publish(10, put(b"nodes/1", 7));
        change_feed.publish(11, vec![change(Table::Task, b"jobs/")]);
        assert!(woken.is_empty());
        change_feed.publish(12, put(b"jobs/1", 8));
        assert_eq!(woken.try_recv(), Ok(7));
        wait(11);
        assert_eq!(woken.try_recv(), Ok(0), "a change between the read and the wait is not missed");
        wait(12);
        change_feed.reset(20);
        assert_eq!(woken.try_recv(), Ok(0), "a snapshot may change any key");
    }

    #[test]
    fn the_feed_keeps_what_a_cursor_needs_up_to_its_limit() {
        let change_feed = feed();
        let publish = |positions: std::ops::RangeInclusive<u64>| {
            for position in positions {
                change_feed.publish(
                    position,
                    vec![Change { value: Some(vec![0; 1 << 20]), ..change(Table::Kv, b"k") }],
                );
            }
            change_feed.counts().0
        };
        let cursor = change_feed.cursor();
        assert_eq!(publish(1..=100), 100);
        assert!(matches!(change_feed.since(&cursor), Since::Events(events) if events.len() == 100));
        assert_eq!(publish(101..=101), 1, "the cursor has read the others");
        assert_eq!(publish(102..=400), 255, "with their keys, 256 values are above the limit");
        assert!(matches!(change_feed.since(&cursor), Since::Compacted));
        drop(cursor);
        assert_eq!(publish(401..=401), 1);
    }
}
