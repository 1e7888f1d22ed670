//! Lets a call wait for a change of some rows without holding a thread. It then continues on a
//! pool.

use std::sync::Arc;
use std::time::Duration;

use raftgrid_os::clock::Clock;
use raftgrid_os::pool::{Pool, Slot};
use raftgrid_state_machine::watched::Watched;

use crate::log::change_feed::ChangeFeed;
use crate::ports::CallError;

#[derive(Clone)]
pub(crate) struct Waits {
    pub change_feed: ChangeFeed,
    /// Where calls continue.
    pub pool: Pool,
    pub clock: Arc<dyn Clock>,
}

impl Waits {
    /// Returns the monotonic time of the replica's clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.clock.monotonic_ms()
    }

    /// Reserves a permit of the pool's queue.
    pub(crate) fn slot(&self) -> Result<Slot, CallError> {
        self.pool
            .slot()
            .map_err(|_| CallError::Busy("too many calls are waiting on this replica".to_owned()))
    }

    /// Runs `resume` on the pool when a row of `watched` changes after `position`, or at
    /// `deadline_ms`. The call keeps a permit of the pool's queue while it waits. If there is none,
    /// `resume` is dropped with the call's callback, and the client gets an unknown outcome and can
    /// retry.
    pub(crate) fn after_change(
        &self,
        position: u64,
        watched: Watched,
        deadline_ms: u64,
        resume: impl FnOnce() + Send + 'static,
    ) {
        let Ok(slot) = self.slot() else { return };
        let left = Duration::from_millis(deadline_ms.saturating_sub(self.now_ms()));
        self.change_feed.wait_for_client(
            position,
            Some(watched),
            left,
            Box::new(move |_| slot.run(Box::new(resume))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timer::Timer;
    use crossbeam::channel::unbounded;
    use raftgrid_os::clock::ManualClock;
    use raftgrid_state_machine::{Change, Table};

    fn job_changed() -> Vec<Change> {
        vec![Change { table: Table::Job, key: Vec::new(), value: None }]
    }

    #[test]
    fn waiting_calls_leave_the_only_thread_of_the_pool_free() {
        const WAITING: usize = 100;
        let clock = Arc::new(ManualClock::default());
        let timer = Timer::new(clock.clone());
        let pool = Pool::start("test", 1, WAITING + 1);
        let waits =
            Waits { change_feed: ChangeFeed::new(0, timer.clone()), pool, clock: clock.clone() };
        let watched: Watched = vec![(Table::Job, Vec::new())];
        let (sender, resumed) = unbounded();
        for number in 0..WAITING {
            let sender = sender.clone();
            waits.after_change(0, watched.clone(), 5_000, move || {
                sender.send(number).expect("the test listens")
            });
        }
        let (answer, answered) = unbounded();
        waits
            .slot()
            .expect("the queue has a free permit")
            .run(Box::new(move || answer.send(()).expect("the test listens")));
        answered.recv().expect("it ran while the others waited");
        assert!(resumed.is_empty());
        waits.change_feed.publish(1, job_changed());
        let mut all: Vec<usize> =
            (0..WAITING).map(|_| resumed.recv().expect("the call continues")).collect();
        all.sort_unstable();
        assert_eq!(all, (0..WAITING).collect::<Vec<_>>());
        // Without a change, the wait ends at the deadline.
        waits.after_change(1, watched, 5_000, move || sender.send(7).expect("the test listens"));
        timer.run_due();
        assert!(resumed.is_empty());
        clock.advance(5_000);
        timer.run_due();
        assert_eq!(resumed.recv(), Ok(7));
    }

    #[test]
    fn a_waiting_call_keeps_its_place_in_the_queue() {
        let clock = Arc::new(ManualClock::default());
        let timer = Timer::new(clock.clone());
        let waits = Waits {
            change_feed: ChangeFeed::new(0, timer),
            pool: Pool::start("test", 1, 1),
            clock,
        };
        let (sender, resumed) = unbounded();
        waits.after_change(0, vec![(Table::Job, Vec::new())], 9, move || {
            sender.send(()).expect("the test listens")
        });
        assert!(matches!(waits.slot(), Err(CallError::Busy(_))));
        waits.change_feed.publish(1, job_changed());
        resumed.recv().expect("the call continues");
        assert!(waits.slot().is_ok());
    }
}
