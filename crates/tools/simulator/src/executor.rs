//! Runs a replica's blocking jobs (uploads, copies, aggregation) deterministically.
//!
//! Each job has its own thread, but only one thread of a simulation runs at any time. The
//! simulation passes control to a job, and the job passes it back when it waits or ends. So the
//! order never depends on the operating system's scheduler.
//!
//! When a replica crashes, its waiting jobs unwind. Their writes to the disk during that are lost,
//! like everything else that the process does after the crash.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use raftgrid_os::clock::Condition;

pub type Work = Box<dyn FnOnce() + Send>;

const STACK_BYTES: usize = 1 << 20;

enum JobMessage {
    Waits(Condition, Duration),
    /// Carries the panic message if the job panicked.
    Ended(Option<String>),
}

/// The job thread's ends of the channels to the simulation.
struct Baton {
    resume: Receiver<()>,
    messages: Sender<JobMessage>,
}

thread_local! {
    static BATON: RefCell<Option<Baton>> = const { RefCell::new(None) };
}

/// Panic payload that unwinds a job after its process has crashed.
struct ProcessGone;

/// Lets other jobs run until `condition` returns true or `max_wait` of the replica's time has
/// passed. Returns false at once if the caller isn't a job.
pub fn yield_until(condition: Condition, max_wait: Duration) -> bool {
    BATON.with(|baton| {
        let baton = baton.borrow();
        let Some(Baton { resume, messages }) = &*baton else { return false };
        // An unwinding job must not wait: nothing resumes it.
        if std::thread::panicking() || condition() {
            return true;
        }
        if messages.send(JobMessage::Waits(condition, max_wait)).is_err() || resume.recv().is_err()
        {
            resume_unwind(Box::new(ProcessGone));
        }
        true
    })
}

/// Why a job returned control.
pub enum Step {
    /// It waits, at most for this long.
    Waits(Duration),
    Ended,
    /// It panicked with this message.
    Panicked(String),
}

/// A job and its thread.
pub struct Job {
    resume: Option<Sender<()>>,
    messages: Receiver<JobMessage>,
    condition: Option<Condition>,
    thread: Option<JoinHandle<()>>,
}

impl Job {
    /// Creates a job. It starts at the first `step`.
    pub fn new(work: Work) -> Self {
        let (resume, resume_receiver) = channel();
        let (message_sender, messages) = channel();
        let run = move || {
            if resume_receiver.recv().is_err() {
                return;
            }
            let _quiet = crate::panics::quiet();
            BATON.with(|baton| {
                *baton.borrow_mut() =
                    Some(Baton { resume: resume_receiver, messages: message_sender.clone() })
            });
            let outcome = catch_unwind(AssertUnwindSafe(work));
            let cause = outcome.err().filter(|payload| !payload.is::<ProcessGone>());
            // Sending fails if the simulation has dropped the job.
            let _ = message_sender.send(JobMessage::Ended(cause.map(|_| crate::panics::last())));
        };
        let thread =
            std::thread::Builder::new().name("job".to_owned()).stack_size(STACK_BYTES).spawn(run);
        let thread = thread.expect("failed to start a job's thread");
        Self { resume: Some(resume), messages, condition: None, thread: Some(thread) }
    }

    /// Runs the job until it waits or ends.
    pub fn step(&mut self) -> Step {
        self.condition = None;
        let resumed = self.resume.as_ref().is_some_and(|resume| resume.send(()).is_ok());
        match self.messages.recv() {
            Ok(JobMessage::Waits(condition, max_wait)) if resumed => {
                self.condition = Some(condition);
                Step::Waits(max_wait)
            }
            Ok(JobMessage::Ended(Some(cause))) => Step::Panicked(cause),
            Ok(JobMessage::Waits(..) | JobMessage::Ended(None)) | Err(_) => Step::Ended,
        }
    }

    /// Returns whether the condition that the job waits for is true.
    pub fn is_due(&self) -> bool {
        self.condition.as_ref().is_some_and(|condition| condition())
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.resume = None;
        if let Some(thread) = self.thread.take() {
            // The job's panic was already caught on its thread.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn a_job_runs_only_when_stepped() {
        let count = Arc::new(AtomicU64::new(0));
        let counted = count.clone();
        let mut job = Job::new(Box::new(move || {
            counted.store(1, Ordering::SeqCst);
            let there = counted.clone();
            assert!(yield_until(
                Box::new(move || there.load(Ordering::SeqCst) == 2),
                Duration::from_millis(7)
            ));
            counted.store(3, Ordering::SeqCst);
        }));
        assert_eq!(count.load(Ordering::SeqCst), 0);
        assert!(
            matches!(job.step(), Step::Waits(max_wait) if max_wait == Duration::from_millis(7))
        );
        assert!(!job.is_due() && count.load(Ordering::SeqCst) == 1);
        count.store(2, Ordering::SeqCst);
        assert!(job.is_due());
        assert!(matches!(job.step(), Step::Ended));
        assert_eq!(count.load(Ordering::SeqCst), 3);
        assert!(!yield_until(Box::new(|| true), Duration::ZERO), "only jobs can wait");
    }

    #[test]
    fn a_dropped_job_unwinds_and_a_panic_is_reported() {
        struct Noted(Arc<AtomicU64>);
        impl Drop for Noted {
            fn drop(&mut self) {
                assert!(
                    yield_until(Box::new(|| false), Duration::from_secs(9)),
                    "an unwinding job must not wait"
                );
                self.0.fetch_add(1, Ordering::SeqCst);
            }
        }
        let dropped = Arc::new(AtomicU64::new(0));
        let noted = Noted(dropped.clone());
        let mut job = Job::new(Box::new(move || {
            let _noted = noted;
            yield_until(Box::new(|| false), Duration::from_secs(1));
            unreachable!("its process is gone");
        }));
        assert!(matches!(job.step(), Step::Waits(_)));
        drop(job);
        assert_eq!(dropped.load(Ordering::SeqCst), 1);
        let mut job = Job::new(Box::new(|| panic!("as planned")));
        assert!(matches!(job.step(), Step::Panicked(cause) if cause.contains("as planned")));
    }
}
