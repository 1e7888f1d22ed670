//! The blocking jobs of one process, and when each of them resumes.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::executor::{Job, Step, Work};

struct Running {
    job: Job,
    waits: u64,
    /// Its next step is already enqueued because the condition it waits for is true.
    queued: bool,
}

/// A job that has begun to wait: its number, how often it has waited, and the longest wait.
pub type Wait = (u64, u64, Duration);

/// Jobs that have started and not ended.
#[derive(Default)]
pub struct Jobs {
    running: BTreeMap<u64, Running>,
    begun: u64,
    waits: Vec<Wait>,
}

impl Jobs {
    /// Starts a job and runs it until it waits.
    pub fn begin_job(&mut self, work: Work) {
        self.begun += 1;
        self.running.insert(self.begun, Running { job: Job::new(work), waits: 0, queued: false });
        self.step(self.begun, 0);
    }

    /// Resumes a job and runs it until it waits or ends. Does nothing if the job has been resumed
    /// since its wait number `waits`. A job's panic ends the replica's process.
    pub fn step(&mut self, number: u64, waits: u64) {
        let Some(running) = self.running.get_mut(&number).filter(|running| running.waits == waits)
        else {
            return;
        };
        running.waits += 1;
        running.queued = false;
        match running.job.step() {
            Step::Waits(max_wait) => {
                self.waits.push((number, running.waits, max_wait));
            }
            Step::Ended => {
                self.running.remove(&number);
            }
            Step::Panicked(cause) => {
                self.running.remove(&number);
                panic!("{cause}");
            }
        }
    }

    /// Returns the jobs that began to wait since the last call.
    pub fn take_waits(&mut self) -> Vec<Wait> {
        std::mem::take(&mut self.waits)
    }

    /// Returns the waiting jobs that can resume, each only once: (number, how often it has waited).
    pub fn take_due(&mut self) -> Vec<(u64, u64)> {
        let mut due = Vec::new();
        for (number, running) in &mut self.running {
            if !running.queued && running.job.is_due() {
                running.queued = true;
                due.push((*number, running.waits));
            }
        }
        due
    }
}
