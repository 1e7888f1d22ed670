//! Checks what clients and workers observed of tasks. The rules are:
//!
//! 1. After a submission is acknowledged, every later read finds the task.
//! 2. All reads of a revision return the same row, and later reads never return an earlier
//!    revision.
//! 3. A task that has ended never changes.
//! 4. Lease epochs and attempts never decrease.
//! 5. At most one report is accepted per lease, and at most one successful report per task. Every
//!    later read returns the result of that report.

use std::collections::BTreeMap;

use crate::linearizability::Anomaly;
use crate::linearizability::history::Time;
use crate::linearizability::limits::NAMED_OPS_MAX;

/// The state of a task, without its finer phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskState {
    /// Not assigned to a node.
    Pending,
    /// Assigned to a node.
    Assigned,
    /// Running, or about to run.
    Running,
    /// Ended successfully.
    Completed,
    /// Ended without success.
    Failed,
}

impl TaskState {
    /// Returns whether the task has ended.
    pub fn is_terminal(self) -> bool {
        match self {
            TaskState::Completed | TaskState::Failed => true,
            TaskState::Pending | TaskState::Assigned | TaskState::Running => false,
        }
    }
}

/// A task's row, as a client read it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskSnapshot {
    /// Log position of its last change.
    pub revision: u64,
    pub state: TaskState,
    /// Epoch of its newest lease. 0: it never had one.
    pub epoch: u64,
    /// Number of attempts so far.
    pub attempt: u32,
    pub result: String,
}

/// The answer to a worker's report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportAnswer {
    /// The report was accepted.
    Accepted,
    /// An equal report was accepted before.
    Repeated,
    /// The report belongs to an older lease and was ignored.
    Stale,
}

/// An answer that a client or worker received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskEvent {
    /// A submission was acknowledged.
    Submitted {
        task: String,
        /// When the answer arrived.
        at: Time,
    },
    /// A linearizable read.
    Read {
        task: String,
        /// When the client sent the request.
        invoked: Time,
        /// When the answer arrived.
        at: Time,
        /// `None`: the task didn't exist.
        snapshot: Option<TaskSnapshot>,
    },
    /// The answer to a worker's report of an attempt's end.
    Reported {
        task: String,
        /// Epoch of the attempt's lease.
        epoch: u64,
        /// Whether the attempt succeeded.
        completed: bool,
        result: String,
        /// When the answer arrived.
        at: Time,
        answer: ReportAnswer,
    },
}

impl TaskEvent {
    fn task(&self) -> &str {
        match self {
            TaskEvent::Submitted { task, .. }
            | TaskEvent::Read { task, .. }
            | TaskEvent::Reported { task, .. } => task,
        }
    }
}

/// Returns all violations of the rules above. They refer to events by their index in `events`.
pub fn check_tasks(events: &[TaskEvent]) -> Vec<Anomaly> {
    let mut tasks: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        tasks.entry(event.task()).or_default().push(index);
    }
    let mut violations = Vec::new();
    for (task, indices) in tasks {
        let mut checker =
            TaskChecker { events, task, indices: &indices, violations: &mut violations };
        checker.existence();
        checker.rows();
        checker.order();
        checker.reports();
    }
    violations
}

struct TaskChecker<'a> {
    events: &'a [TaskEvent],
    task: &'a str,
    indices: &'a [usize],
    violations: &'a mut Vec<Anomaly>,
}

impl<'a> TaskChecker<'a> {
    fn wrong(&mut self, ops: &[usize], cause: String) {
        let ops = ops.iter().copied().take(NAMED_OPS_MAX).collect();
        self.violations.push(Anomaly { key: self.task.to_owned(), ops, cause });
    }

    /// Returns all reads: index, time of the request, time of the answer and row.
    fn reads(&self) -> Vec<(usize, Time, Time, Option<&'a TaskSnapshot>)> {
        let events = self.events;
        let read = |index: &usize| match &events[*index] {
            TaskEvent::Read { invoked, at, snapshot, .. } => {
                Some((*index, *invoked, *at, snapshot.as_ref()))
            }
            TaskEvent::Submitted { .. } | TaskEvent::Reported { .. } => None,
        };
        self.indices.iter().filter_map(read).collect()
    }

    /// Rule 1. A successful read counts like an acknowledgement.
    fn existence(&mut self) {
        let reads = self.reads();
        let submitted = self.indices.iter().filter_map(|index| match &self.events[*index] {
            TaskEvent::Submitted { at, .. } => Some((*at, *index)),
            TaskEvent::Read { at, snapshot: Some(_), .. } => Some((*at, *index)),
            TaskEvent::Read { .. } | TaskEvent::Reported { .. } => None,
        });
        let Some((known, by)) = submitted.min() else { return };
        for (index, invoked, _, snapshot) in reads {
            if snapshot.is_none() && invoked > known {
                self.wrong(
                    &[by, index],
                    "the task existed, but a later read did not find it".to_owned(),
                );
            }
        }
    }

    /// Rules 2 (equal revisions have equal rows), 3 and 4.
    fn rows(&mut self) {
        let mut rows: Vec<(&TaskSnapshot, usize)> = self
            .reads()
            .into_iter()
            .filter_map(|(index, _, _, snapshot)| Some((snapshot?, index)))
            .collect();
        rows.sort_unstable();
        for pair in rows.windows(2) {
            let (before, first) = pair[0];
            let (after, second) = pair[1];
            let cause = if before.revision == after.revision {
                (before != after).then(|| {
                    format!("revision {} has two rows: {before:?} and {after:?}", before.revision)
                })
            } else if before.state.is_terminal() {
                Some(format!("the task had ended with {before:?}, but it changed to {after:?}"))
            } else if after.epoch < before.epoch || after.attempt < before.attempt {
                Some(format!("the lease epoch or attempt decreased from {before:?} to {after:?}"))
            } else {
                None
            };
            if let Some(cause) = cause {
                self.wrong(&[first, second], cause);
            }
        }
    }

    /// Rule 2 (reads never go back).
    fn order(&mut self) {
        let mut reads = self.reads();
        reads.sort_by_key(|(_, invoked, _, _)| *invoked);
        let mut answered: Vec<(Time, u64, usize)> = reads
            .iter()
            .filter_map(|(index, _, at, snapshot)| Some((*at, (*snapshot)?.revision, *index)))
            .collect();
        answered.sort_unstable();
        let mut newest = (0, 0);
        let mut at = 0;
        for (index, invoked, _, snapshot) in reads {
            while answered.get(at).is_some_and(|(time, _, _)| *time < invoked) {
                newest = newest.max((answered[at].1, answered[at].2));
                at += 1;
            }
            let revision = snapshot.map_or(u64::MAX, |row| row.revision);
            if revision < newest.0 {
                self.wrong(
                    &[newest.1, index],
                    format!("revision {revision} was read after {}", newest.0),
                );
            }
        }
    }

    /// Rule 5.
    fn reports(&mut self) {
        let events = self.events;
        let mut accepted: BTreeMap<u64, usize> = BTreeMap::new();
        let mut success: Option<usize> = None;
        for index in self.indices.iter().copied() {
            let TaskEvent::Reported { epoch, completed, answer, .. } = &events[index] else {
                continue;
            };
            if *answer != ReportAnswer::Accepted {
                continue;
            }
            if let Some(other) = accepted.insert(*epoch, index) {
                self.wrong(&[other, index], format!("two reports of lease {epoch} were accepted"));
            }
            if *completed && let Some(other) = success.replace(index) {
                self.wrong(&[other, index], "two successful results were accepted".to_owned());
            }
        }
        self.repeats(&accepted);
        let Some(index) = success else { return };
        let TaskEvent::Reported { result, at, .. } = &events[index] else { return };
        for (read, invoked, _, snapshot) in self.reads() {
            let Some(row) = snapshot else { continue };
            let over_by_it = row.state == TaskState::Completed && row.result == *result;
            if (invoked > *at || row.state.is_terminal()) && !over_by_it {
                self.wrong(
                    &[index, read],
                    format!("{result:?} was accepted, but a read returned {row:?}"),
                );
            }
        }
    }

    /// Checks that reports that were answered as repeated are equal to the accepted one.
    fn repeats(&mut self, accepted: &BTreeMap<u64, usize>) {
        let events = self.events;
        for index in self.indices.iter().copied() {
            let TaskEvent::Reported {
                epoch,
                completed,
                result,
                answer: ReportAnswer::Repeated,
                ..
            } = &events[index]
            else {
                continue;
            };
            let Some(first) = accepted.get(epoch).copied() else { continue };
            if let TaskEvent::Reported { completed: counted, result: said, .. } = &events[first]
                && (completed, result) != (counted, said)
            {
                self.wrong(
                    &[first, index],
                    format!("{result:?} was answered as a repetition of {said:?}"),
                );
            }
        }
    }
}
