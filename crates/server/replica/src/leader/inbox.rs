//! The queue of events for the control loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crossbeam::channel::{Receiver, Sender, TrySendError, bounded};
use parking_lot::Mutex;
use raftgrid_controllers::Input;
use raftgrid_proto::v1::{HeartbeatRequest, HeartbeatResponse};
use raftgrid_state_machine::watched::changes_only_keys;

use crate::leader::questions::Question;
use crate::limits::{HEARTBEAT_BATCH_MS, KEY_CHANGES_DELAY_MS, LEADER_INBOX_MAX};
use crate::log::change_feed::Subscriber;
use crate::ports::{CallError, Callback};
use crate::timer::Timer;

/// An event for the control loop.
pub(crate) enum Event {
    /// Something may have changed: the role, the term, the leader or the rows.
    Wake,
    Heartbeat(Box<HeartbeatRequest>, Callback<HeartbeatResponse>),
    /// A quorum was asked in `term` whether this replica leads.
    Confirmed {
        term: u64,
        /// The last heartbeat that arrived before the question.
        ticket: u64,
        /// If this replica leads: an index that covers everything committed before its term.
        index: Option<u64>,
    },
    Ask(Box<Question>),
    /// An input for the controllers.
    Input(Box<Input>),
    Stop,
}

/// Sends events to the control loop.
#[derive(Clone)]
pub(crate) struct LeaderInbox {
    events: Sender<Event>,
    /// Whether the loop will look for changes. There is one `Wake` for many changes, so that they
    /// leave room for heartbeats.
    woken: Arc<AtomicBool>,
    /// Heartbeats that wait for others.
    delayed: Arc<Mutex<Vec<Heartbeat>>>,
    timer: Timer,
}

type Heartbeat = (HeartbeatRequest, Callback<HeartbeatResponse>);

impl LeaderInbox {
    /// Wakes the control loop. Never blocks.
    pub(crate) fn wake(&self) {
        if !self.woken.swap(true, Ordering::SeqCst) {
            // If the inbox is full, the loop is awake anyway.
            let _ = self.events.try_send(Event::Wake);
        }
    }

    /// Returns a subscriber of the change feed that wakes the control loop while this replica
    /// leads.
    ///
    /// Waking the thread costs as much as applying an entry. So changes of keys wake it only once
    /// in a while: they matter only for the deletion of their history.
    pub(crate) fn subscriber(self, leads: Arc<AtomicBool>) -> Subscriber {
        let is_scheduled = Arc::new(AtomicBool::new(false));
        Box::new(move |changes| {
            if !leads.load(Ordering::SeqCst) {
                return;
            }
            if !changes_only_keys(changes) {
                self.wake();
            } else if !is_scheduled.swap(true, Ordering::SeqCst) {
                let inbox = self.clone();
                let is_scheduled = is_scheduled.clone();
                let wake = move || {
                    is_scheduled.store(false, Ordering::SeqCst);
                    inbox.wake();
                };
                self.timer.after(Duration::from_millis(KEY_CHANGES_DELAY_MS), Box::new(wake));
            }
        })
    }

    /// Passes on a heartbeat. Fails with `Busy` if the inbox is full.
    ///
    /// Those of idle workers go in batches. In a large fleet, each would otherwise wake the loop.
    pub(crate) fn heartbeat(&self, request: HeartbeatRequest, done: Callback<HeartbeatResponse>) {
        let is_idle =
            request.held.is_empty() && request.incarnation != 0 && request.problem.is_empty();
        let mut delayed = self.delayed.lock();
        if !is_idle || delayed.len() >= LEADER_INBOX_MAX {
            drop(delayed);
            return self.send_heartbeat((request, done));
        }
        delayed.push((request, done));
        if delayed.len() == 1 {
            let inbox = self.clone();
            self.timer.after(
                Duration::from_millis(HEARTBEAT_BATCH_MS),
                Box::new(move || inbox.send_delayed()),
            );
        }
    }

    fn send_delayed(&self) {
        let delayed = std::mem::take(&mut *self.delayed.lock());
        delayed.into_iter().for_each(|heartbeat| self.send_heartbeat(heartbeat));
    }

    fn send_heartbeat(&self, (request, done): Heartbeat) {
        match self.events.try_send(Event::Heartbeat(Box::new(request), done)) {
            Ok(()) => {}
            Err(
                TrySendError::Full(Event::Heartbeat(_, done))
                | TrySendError::Disconnected(Event::Heartbeat(_, done)),
            ) => {
                done(Err(CallError::Busy("the leader's queue is full".to_owned())));
            }
            Err(_) => unreachable!("a heartbeat was sent"),
        }
    }

    /// Asks the controllers. Fails with `Busy` if half of the inbox is full, or all of it for
    /// a lease. The other half is for renewals.
    pub(crate) fn ask(&self, question: Question) {
        if !matches!(question, Question::KvLease { .. })
            && self.events.len() >= LEADER_INBOX_MAX / 2
        {
            return question.fail(CallError::Busy("the leader's queue is full".to_owned()));
        }
        if let Err(
            TrySendError::Full(Event::Ask(question))
            | TrySendError::Disconnected(Event::Ask(question)),
        ) = self.events.try_send(Event::Ask(Box::new(question)))
        {
            question.fail(CallError::Busy("the leader's queue is full".to_owned()));
        }
    }

    /// Passes an input to the controllers. Blocks while the inbox is full, so the control loop
    /// itself must not call it.
    pub(crate) fn input(&self, input: Input) {
        // The loop may have stopped. Then the input is not needed.
        let _ = self.events.send(Event::Input(Box::new(input)));
    }

    /// Like `input`, but drops the input if the inbox is full. The controllers then repeat their
    /// request after a timeout.
    pub fn try_input(&self, input: Input) {
        self.try_send(Event::Input(Box::new(input)));
    }

    /// Drops the event if the inbox is full.
    pub(super) fn try_send(&self, event: Event) {
        let _ = self.events.try_send(event);
    }

    /// Lets later changes wake the loop again. Call it before the loop looks for changes.
    pub(super) fn rearm(&self) {
        self.woken.store(false, Ordering::SeqCst);
    }

    pub(crate) fn queued(&self) -> usize {
        self.events.len()
    }

    /// Stops the control loop.
    pub(crate) fn stop(&self) {
        let _ = self.events.send(Event::Stop);
    }
}

pub(crate) fn inbox(timer: Timer) -> (LeaderInbox, Receiver<Event>) {
    let (events, queue) = bounded(LEADER_INBOX_MAX);
    (LeaderInbox { events, woken: Arc::default(), delayed: Arc::default(), timer }, queue)
}

#[cfg(test)]
mod tests {
    use raftgrid_os::clock::ManualClock;
    use raftgrid_proto::v1::Lease;

    use super::*;

    #[test]
    fn only_heartbeats_of_idle_workers_wait_for_others() {
        let clock = Arc::new(ManualClock::default());
        let timer = Timer::new(clock.clone());
        let (inbox, queue) = inbox(timer.clone());
        let idle = HeartbeatRequest { incarnation: 7, ..HeartbeatRequest::default() };
        let busy = HeartbeatRequest { held: vec![Lease::new()].into(), ..idle.clone() };
        let leaving = HeartbeatRequest { problem: "it drains".to_owned(), ..idle.clone() };
        for _ in 0..2 {
            for request in
                [idle.clone(), HeartbeatRequest::new(), busy.clone(), leaving.clone(), idle.clone()]
            {
                inbox.heartbeat(request, Box::new(|_| ()));
            }
            assert_eq!(queue.try_iter().count(), 3);
            clock.advance(HEARTBEAT_BATCH_MS);
            timer.run_due();
            assert_eq!(queue.try_iter().count(), 2);
        }
    }

    #[test]
    fn changes_and_questions_leave_room_for_heartbeats() {
        let (inbox, _queue) = inbox(Timer::new(Arc::new(ManualClock::default())));
        (0..LEADER_INBOX_MAX).for_each(|_| inbox.wake());
        assert_eq!(inbox.queued(), 1, "the loop looks for all changes at once");
        (0..LEADER_INBOX_MAX)
            .for_each(|_| inbox.ask(Question::Explain("t".to_owned(), Box::new(|_| ()))));
        assert_eq!(inbox.queued(), LEADER_INBOX_MAX / 2);
        inbox.heartbeat(HeartbeatRequest::new(), Box::new(|_| ()));
        assert_eq!(inbox.queued(), LEADER_INBOX_MAX / 2 + 1);
    }

    #[test]
    fn changes_of_keys_wake_the_loop_later_and_other_changes_at_once() {
        use raftgrid_state_machine::{Change, Table};
        let changes =
            |tables: [Table; 2]| tables.map(|table| Change { table, key: Vec::new(), value: None });
        let subscribed = |timer: &Timer| {
            let (inbox, queue) = inbox(timer.clone());
            (inbox.subscriber(Arc::new(AtomicBool::new(true))), queue)
        };
        let clock = Arc::new(ManualClock::default());
        let timer = Timer::new(clock.clone());
        let (notify, queue) = subscribed(&timer);
        notify(&changes([Table::Kv, Table::KvState]));
        assert!(queue.is_empty());
        clock.advance(KEY_CHANGES_DELAY_MS);
        timer.run_due();
        assert_eq!(queue.len(), 1);
        for tables in
            [[Table::Kv, Table::KvLease], [Table::Kv, Table::Task], [Table::Meta, Table::KvState]]
        {
            let (notify, queue) = subscribed(&timer);
            notify(&changes(tables));
            assert_eq!(queue.len(), 1, "{tables:?}");
        }
    }
}
