//! Tries several peers in parallel: if an attempt stalls, the next one starts without waiting for
//! it.
//!
//! An attempt that is no longer needed ends at its next step, or when its transfer times out.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use raftgrid_replica::ports::{Attempt, AttemptOutcome, AttemptProgress, CallError};

use crate::limits::ATTEMPTS_MAX;

/// Starts attempts and counts those in flight.
#[derive(Clone, Default)]
pub(crate) struct Hedge {
    in_flight: Arc<AtomicUsize>,
}

/// An attempt that has not ended.
struct Running {
    node: u64,
    progress: Arc<AttemptProgress>,
    /// Steps made at the last check.
    last_steps: u64,
    stalled: bool,
}

struct InFlightGuard(Arc<AtomicUsize>);

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Hedge {
    /// Implements `Peers::run_hedged`. Blocks until enough attempts succeeded or all have ended.
    pub(crate) fn run(
        &self,
        nodes: &[u64],
        wanted: usize,
        hedge_delay: Duration,
        attempt: &Attempt,
    ) -> Vec<AttemptOutcome> {
        let (sender, ended) = channel();
        let mut waiting = nodes.iter();
        let mut running = Vec::<Running>::new();
        let mut outcomes = Vec::new();
        let mut succeeded = 0;
        while succeeded < wanted {
            let promising = succeeded + running.iter().filter(|it| !it.stalled).count();
            if promising < wanted
                && let Some(node) = waiting.next()
            {
                running.push(self.begin(*node, attempt, &sender));
                continue;
            }
            if running.is_empty() {
                break;
            }
            match ended.recv_timeout(hedge_delay) {
                Ok((node, outcome)) => {
                    running.retain(|it| it.node != node);
                    succeeded += usize::from(Result::is_ok(&outcome));
                    outcomes.push((node, outcome));
                }
                Err(RecvTimeoutError::Timeout) => {
                    running.iter_mut().for_each(Running::check_progress)
                }
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        for unfinished in running {
            unfinished.progress.cancel();
            // The attempt may have sent a result after the last one was received.
            let outcome = Err(CallError::Unavailable(format!(
                "replica {} has not answered yet",
                unfinished.node
            )));
            outcomes.push((unfinished.node, outcome));
        }
        outcomes
    }

    fn begin(&self, node: u64, attempt: &Attempt, sender: &Sender<AttemptOutcome>) -> Running {
        let progress = Arc::new(AttemptProgress::default());
        let guard = InFlightGuard(self.in_flight.clone());
        let at_limit = self.in_flight.fetch_add(1, Ordering::AcqRel) >= ATTEMPTS_MAX;
        let made = attempt.clone();
        let reply = sender.clone();
        let thread_progress = progress.clone();
        let body = move || {
            let outcome = made(node, &thread_progress);
            drop(guard);
            // The receiver is gone if the result is no longer needed.
            let _ = reply.send((node, outcome));
        };
        let thread = std::thread::Builder::new().name("peer-attempt".to_owned());
        if at_limit {
            body();
        } else if let Err(error) = thread.spawn(body) {
            let _ = sender
                .send((node, Err(CallError::Busy(format!("failed to start a thread: {error}")))));
        }
        Running { node, progress, last_steps: 0, stalled: false }
    }
}

impl Running {
    fn check_progress(&mut self) {
        let made = self.progress.steps();
        self.stalled = made == self.last_steps;
        self.last_steps = made;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::Receiver;

    use parking_lot::Mutex;

    const HOUR: Duration = Duration::from_secs(3600);
    /// Only delays the tests: a peer that stalls in them never recovers.
    const SOON: Duration = Duration::from_millis(5);

    fn names(outcomes: &[AttemptOutcome]) -> Vec<(u64, bool)> {
        outcomes.iter().map(|(node, outcome)| (*node, outcome.is_ok())).collect()
    }

    /// The attempt at node 1 blocks until the sender is dropped. The others succeed.
    fn node_1_stalls() -> (Sender<()>, Attempt) {
        let (keep, gate): (_, Receiver<()>) = channel();
        let gate = Mutex::new(gate);
        let attempt: Attempt = Arc::new(move |node, _| {
            if node == 1 {
                let _ = gate.lock().recv();
            }
            Ok(())
        });
        (keep, attempt)
    }

    #[test]
    fn a_stalled_peer_is_reported_and_the_next_one_tried_beside_it() {
        let (keep, attempt) = node_1_stalls();
        let outcomes = Hedge::default().run(&[1, 2, 3], 1, SOON, &attempt);
        assert_eq!(
            names(&outcomes),
            [(2, true), (1, false)],
            "node 1 did not delay the result, and node 3 was not needed"
        );
        let outcomes = Hedge::default().run(&[2, 1, 3], 2, SOON, &attempt);
        assert_eq!(names(&outcomes), [(2, true), (3, true), (1, false)]);
        drop(keep);
    }

    #[test]
    fn a_failure_starts_the_next_attempt_at_once_and_no_more_than_needed() {
        let attempt: Attempt = Arc::new(|node, _| match node {
            1 => Err(CallError::Internal("broken".to_owned())),
            _ => Ok(()),
        });
        let outcomes = Hedge::default().run(&[1, 2, 3], 1, HOUR, &attempt);
        assert_eq!(names(&outcomes), [(1, false), (2, true)]);
        let outcomes = Hedge::default().run(&[1], 1, HOUR, &attempt);
        assert_eq!(names(&outcomes), [(1, false)]);
        assert_eq!(names(&Hedge::default().run(&[1, 2], 0, HOUR, &attempt)), []);
    }

    #[test]
    fn a_peer_counts_as_stalled_only_while_it_makes_no_step() {
        let progress = Arc::new(AttemptProgress::default());
        let mut running =
            Running { node: 1, progress: progress.clone(), last_steps: 0, stalled: false };
        running.check_progress();
        assert!(running.stalled);
        progress.advance().expect("wanted");
        running.check_progress();
        assert!(!running.stalled, "it made a step");
        running.check_progress();
        assert!(running.stalled);
    }

    #[test]
    fn an_unneeded_attempt_fails_at_its_next_step() {
        let (keep, gate) = channel::<()>();
        let (reply, heard) = channel();
        let ends = Mutex::new((gate, reply));
        let attempt: Attempt = Arc::new(move |node, progress| {
            if node == 1 {
                let ends = ends.lock();
                let _ = ends.0.recv();
                ends.1.send(progress.advance()).expect("the test listens");
            }
            Ok(())
        });
        let outcomes = Hedge::default().run(&[1, 2], 1, SOON, &attempt);
        assert_eq!(names(&outcomes), [(2, true), (1, false)]);
        drop(keep);
        assert!(heard.recv().expect("the attempt ended").is_err());
    }
}
