//! Records the clients' operations and their answers, with times from one clock, for the checkers.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use raftgrid_simulator::linearizability::{History, Op, TaskEvent, Time};

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// When the client sent it.
    pub invoked: Time,
    /// When the answer arrived.
    pub at: Time,
}

/// A submission of a task whose id the server chooses.
#[derive(Clone, Debug)]
pub struct Submission {
    /// The unique tag in the task's payload.
    pub tag: u64,
    /// The task's id, if the submission was acknowledged.
    pub accepted: Option<String>,
}

/// Retries of one cancelled task. Each acknowledged retry creates one copy, and each retry with an
/// unknown outcome creates at most one.
#[derive(Clone, Debug, Default)]
pub struct Copies {
    pub acknowledged: u64,
    /// Number of retries with an unknown outcome.
    pub unknown: u64,
}

/// Everything that was recorded in a run. All its threads share it.
pub struct Record {
    start: Instant,
    ops: Mutex<Vec<Op>>,
    /// Keys have their own history, because revisions can't be compared with log positions.
    kv_ops: Mutex<Vec<Op>>,
    task_events: Mutex<Vec<TaskEvent>>,
    acks: Mutex<Vec<Ack>>,
    submissions: Mutex<Vec<Submission>>,
    copies: Mutex<std::collections::BTreeMap<String, Copies>>,
    /// Violations that clients noticed themselves.
    violations: Mutex<Vec<String>>,
}

impl Default for Record {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            ops: Mutex::default(),
            kv_ops: Mutex::default(),
            task_events: Mutex::default(),
            acks: Mutex::default(),
            submissions: Mutex::default(),
            copies: Mutex::default(),
            violations: Mutex::default(),
        }
    }
}

impl Record {
    /// Returns the time since the run began, in microseconds.
    pub fn now(&self) -> Time {
        self.start.elapsed().as_micros() as u64
    }

    /// Records an operation on a register.
    pub fn op(&self, op: Op) {
        self.ops.lock().push(op);
    }

    /// Records an operation on a key.
    pub fn kv_op(&self, op: Op) {
        self.kv_ops.lock().push(op);
    }

    /// Records an observation of a task.
    pub fn task_event(&self, event: TaskEvent) {
        self.task_events.lock().push(event);
    }

    /// Records an acknowledged write that was sent at `invoked`.
    pub fn ack(&self, invoked: Time) {
        let at = self.now();
        self.acks.lock().push(Ack { invoked, at });
    }

    /// Records a finished submission.
    pub fn submission(&self, submission: Submission) {
        self.submissions.lock().push(submission);
    }

    /// Records a finished retry of `task`.
    pub fn copy(&self, task: &str, acknowledged: bool) {
        let mut copies = self.copies.lock();
        let counts = copies.entry(task.to_owned()).or_default();
        *if acknowledged { &mut counts.acknowledged } else { &mut counts.unknown } += 1;
    }

    /// Records a violation.
    pub fn add_violation(&self, what: String) {
        self.violations.lock().push(what);
    }

    /// Returns all acknowledged writes so far.
    pub fn acks(&self) -> Vec<Ack> {
        self.acks.lock().clone()
    }

    /// Returns when the first answer arrived to a write that was sent at `since` or later.
    pub fn first_ack_after(&self, since: Time) -> Option<Time> {
        self.acks.lock().iter().filter(|ack| ack.invoked >= since).map(|ack| ack.at).min()
    }

    /// Returns the operations on registers.
    pub fn history(&self) -> History {
        History { ops: self.ops.lock().clone() }
    }

    /// Returns the operations on keys.
    pub fn kv_history(&self) -> History {
        History { ops: self.kv_ops.lock().clone() }
    }

    /// Returns the observations of tasks.
    pub fn task_events(&self) -> Vec<TaskEvent> {
        self.task_events.lock().clone()
    }

    pub fn submissions(&self) -> Vec<Submission> {
        self.submissions.lock().clone()
    }

    /// Returns the retries of each task.
    pub fn copies(&self) -> std::collections::BTreeMap<String, Copies> {
        self.copies.lock().clone()
    }

    /// Returns the violations that clients noticed.
    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    /// Writes `verdict` and everything that was recorded to a file, with one event per line.
    pub fn write(&self, path: &Path, verdict: &str) -> Result<()> {
        let mut text = format!("{verdict}\n\n# operations on registers, times in microseconds\n");
        for (index, op) in self.ops.lock().iter().enumerate() {
            let _ = writeln!(text, "{index:>7} {op}");
        }
        text.push_str("\n# operations on keys, with revisions as positions\n");
        for (index, op) in self.kv_ops.lock().iter().enumerate() {
            let _ = writeln!(text, "{index:>7} {op}");
        }
        text.push_str("\n# observations of tasks\n");
        for (index, event) in self.task_events.lock().iter().enumerate() {
            let _ = writeln!(text, "{index:>7} {event:?}");
        }
        text.push_str("\n# submissions\n");
        for submission in self.submissions.lock().iter() {
            let _ = writeln!(text, "{submission:?}");
        }
        std::fs::write(path, text).with_context(|| format!("failed to write {}", path.display()))
    }
}
