//! The results of sums that began before their round was sealed (decision 0061).
//!
//! Storing large gradients mostly waits for disks, so the leader sums them in the meantime. A
//! result is used only for a round with the same hash of inputs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::EARLY_SUM_KEPT_MS;
use crate::timer::{Timer, TimerId};

pub(crate) type InputsHash = [u8; 32];
type Continuation = Box<dyn FnOnce() + Send>;

enum Sum<T> {
    /// With the work that waits for it.
    Running(Vec<Continuation>),
    Done {
        inputs: InputsHash,
        result: T,
        expiry: TimerId,
    },
}

/// At most one sum for each job.
pub(crate) struct EarlySums<T> {
    by_job: Arc<Mutex<BTreeMap<String, Sum<T>>>>,
    timer: Timer,
}

impl<T: Send + 'static> EarlySums<T> {
    pub(crate) fn new(timer: Timer) -> Self {
        Self { by_job: Arc::default(), timer }
    }

    /// Returns whether the caller must sum these inputs, and then call `finish`.
    pub(crate) fn begin(&self, job_id: &str, inputs: &InputsHash) -> bool {
        let mut by_job = self.by_job.lock();
        match by_job.get(job_id) {
            Some(Sum::Running(_)) => return false,
            Some(Sum::Done { inputs: known, .. }) if known == inputs => return false,
            Some(Sum::Done { expiry, .. }) => self.timer.cancel(*expiry),
            None => {}
        }
        by_job.insert(job_id.to_owned(), Sum::Running(Vec::new()));
        true
    }

    /// Keeps the result for a while, because its round may never be sealed. Then runs the work that
    /// waits for it. `None`: the sum has failed.
    pub(crate) fn finish(&self, job_id: &str, inputs: InputsHash, result: Option<T>) {
        let mut by_job = self.by_job.lock();
        let running = by_job.remove(job_id);
        if let Some(result) = result {
            let shared = self.by_job.clone();
            let job = job_id.to_owned();
            let expire = Box::new(move || drop(remove_done(&shared, &job)));
            let expiry = self.timer.after(Duration::from_millis(EARLY_SUM_KEPT_MS), expire);
            by_job.insert(job_id.to_owned(), Sum::Done { inputs, result, expiry });
        }
        drop(by_job);
        if let Some(Sum::Running(waiting)) = running {
            waiting.into_iter().for_each(|work| work());
        }
    }

    /// Runs `work` at once, or in `finish` if a sum of the job is running.
    pub(crate) fn after(&self, job_id: &str, work: Continuation) {
        if let Some(Sum::Running(waiting)) = self.by_job.lock().get_mut(job_id) {
            return waiting.push(work);
        }
        work();
    }

    /// Removes the job's result, and returns it if it has these inputs.
    pub(crate) fn take(&self, job_id: &str, inputs: &InputsHash) -> Option<T> {
        let Sum::Done { inputs: known, result, expiry } = remove_done(&self.by_job, job_id)? else {
            return None;
        };
        self.timer.cancel(expiry);
        (known == *inputs).then_some(result)
    }
}

fn remove_done<T>(by_job: &Mutex<BTreeMap<String, Sum<T>>>, job_id: &str) -> Option<Sum<T>> {
    let mut by_job = by_job.lock();
    matches!(by_job.get(job_id), Some(Sum::Done { .. })).then(|| by_job.remove(job_id)).flatten()
}

#[cfg(test)]
mod tests {
    use crossbeam::channel::unbounded;

    use super::*;
    use raftgrid_os::clock::ManualClock;

    fn sums() -> (Arc<EarlySums<u8>>, Arc<ManualClock>) {
        let clock = Arc::new(ManualClock::default());
        (Arc::new(EarlySums::new(Timer::new(clock.clone()))), clock)
    }

    #[test]
    fn a_result_serves_only_the_same_inputs_of_the_same_job() {
        let (sums, _) = sums();
        for (asked, found) in [([1; 32], Some(7)), ([2; 32], None)] {
            assert!(sums.begin("a", &[1; 32]));
            assert!(!sums.begin("a", &[2; 32]), "one is running");
            sums.finish("a", [1; 32], Some(7));
            assert!(!sums.begin("a", &[1; 32]), "it is done");
            assert_eq!(sums.take("b", &[1; 32]), None);
            assert_eq!(sums.take("a", &asked), found);
        }
        assert_eq!(sums.timer.next_due_ms(), None);
    }

    #[test]
    fn work_waits_for_a_running_sum_even_if_that_fails() {
        let (sums, _) = sums();
        for result in [Some(7), None] {
            let (sender, taken) = unbounded();
            let shared = sums.clone();
            assert!(sums.begin("a", &[1; 32]));
            sums.after(
                "a",
                Box::new(move || {
                    sender.send(shared.take("a", &[1; 32])).expect("the test listens")
                }),
            );
            assert!(taken.is_empty());
            sums.finish("a", [1; 32], result);
            assert_eq!(taken.try_recv(), Ok(result));
        }
    }

    #[test]
    fn a_result_that_nobody_takes_expires() {
        let (sums, clock) = sums();
        assert!(sums.begin("a", &[1; 32]));
        sums.finish("a", [1; 32], Some(7));
        clock.advance(EARLY_SUM_KEPT_MS);
        sums.timer.run_due();
        assert_eq!(sums.take("a", &[1; 32]), None);
    }
}
