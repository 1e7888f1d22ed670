//! One turn of the apply side: applies committed entries and answers the callers that wait for
//! them.
//!
//! A turn never waits and uses no clock. The thread `apply` runs the turns, or the owner of a
//! `SteppedRunner`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crossbeam::channel::{Receiver, Sender};
use parking_lot::Mutex;

use super::Fatal;
use super::apply_report::ApplyReports;
use super::handle::{Completion, Waiter};
use crate::core::{AppliedEntry, Applier, ApplyReport, Outcome};
use crate::error::{ChangeError, ProposeDone, ProposeError};
use crate::limits::APPLY_BATCH_BYTES_MAX;
use crate::metrics::Metrics;
use crate::traits::{LogReadError, LogReader, StateMachine};
use crate::types::{Entry, Index, Snapshot};
use crate::waiters::{Settled, Waiters};

/// Work for the apply side.
pub(super) enum Job {
    /// Entries, and their size as counted in `queued_bytes`.
    Entries(Vec<Entry>, usize),
    /// Entries `first..=last`. They are read from the log because they did not fit into the queue.
    Range(Index, Index),
    Restore(Snapshot),
    BuildSnapshot,
}

pub(super) struct ApplyTurn<M, R> {
    pub(super) machine: M,
    pub(super) reader: R,
    pub(super) applier: Applier,
    pub(super) jobs: Receiver<Job>,
    pub(super) completions: Sender<Completion>,
    pub(super) reports: Arc<ApplyReports>,
    pub(super) waiters: Arc<Mutex<Waiters<Waiter>>>,
    pub(super) queued_bytes: Arc<AtomicUsize>,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) flush_after_entries: u64,
    pub(super) flush_requested_at: Index,
    pub(super) flushed_reported: Index,
    /// Jobs that were taken from the queue while collecting entries. They run next.
    pub(super) deferred: VecDeque<Job>,
    pub(super) metrics: Metrics,
}

impl<M: StateMachine, R: LogReader> ApplyTurn<M, R> {
    /// Returns whether a job is waiting.
    pub(super) fn has_job(&self) -> bool {
        !(self.deferred.is_empty() && self.jobs.is_empty())
    }

    /// Runs one job, together with any entries queued behind it. After an error, the process must
    /// end.
    pub(super) fn run_job(&mut self, job: Job) -> Result<(), Fatal> {
        match job {
            Job::Entries(mut entries, mut bytes) => {
                // Apply the entries queued behind these in the same call.
                while bytes < APPLY_BATCH_BYTES_MAX && self.deferred.is_empty() {
                    match self.jobs.try_recv() {
                        Ok(Job::Entries(more, more_bytes)) => {
                            entries.extend(more);
                            bytes += more_bytes;
                        }
                        Ok(other) => self.deferred.push_back(other),
                        Err(_) => break,
                    }
                }
                self.queued_bytes.fetch_sub(bytes, Ordering::SeqCst);
                self.apply(&entries)
            }
            Job::Range(first, last) => self.apply_range(first, last),
            Job::Restore(snapshot) => {
                self.restore(&snapshot);
                Ok(())
            }
            Job::BuildSnapshot => {
                let completions = self.completions.clone();
                // After a stop, the result is not needed.
                let done = move |built| {
                    let _ = completions.send(Completion::SnapshotBuilt(built));
                };
                self.machine.build_snapshot(Box::new(done));
                Ok(())
            }
        }
    }

    fn apply(&mut self, entries: &[Entry]) -> Result<(), Fatal> {
        self.metrics.apply_batch_entries.observe(entries.len() as f64);
        let (applied, outcomes) = self.applier.entries(&mut self.machine, entries)?;
        self.answer(outcomes);
        self.report(applied);
        Ok(())
    }

    fn apply_range(&mut self, first: Index, last: Index) -> Result<(), Fatal> {
        let mut next = first;
        while next <= last && !self.stop.load(Ordering::SeqCst) {
            match self.reader.entries(next, last + 1, APPLY_BATCH_BYTES_MAX as u64) {
                Ok(entries) => {
                    let Some(read) = entries.last().map(|entry| entry.index) else {
                        return Err(Fatal::new("a committed entry is missing from the log"));
                    };
                    self.apply(&entries)?;
                    next = read + 1;
                }
                // Only an install deletes entries that are not applied. Its snapshot covers them,
                // and is the next job.
                Err(LogReadError::Compacted) => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn restore(&mut self, snapshot: &Snapshot) {
        let applied = self.applier.restore(&mut self.machine, snapshot);
        self.metrics.snapshots_installed.inc();
        let overtaken = self.waiters.lock().overtaken(snapshot.meta.index);
        overtaken.into_iter().for_each(unknown);
        self.report(applied);
    }

    /// Answers the callers that wait for applied entries. Their callbacks run without the lock.
    fn answer(&mut self, outcomes: Vec<AppliedEntry>) {
        let mut settled = Vec::new();
        {
            let mut waiters = self.waiters.lock();
            for entry in outcomes {
                if waiters.is_empty() {
                    break;
                }
                settled.push((waiters.settle(entry.index, entry.term), entry));
            }
        }
        for (settled, entry) in settled {
            answer_entry(settled, entry);
        }
    }

    fn report(&mut self, applied: ApplyReport) {
        self.request_flush_if_due(applied.index, applied.flushed);
        self.flushed_reported = applied.flushed;
        if self.reports.add(applied) {
            // If this fails, the raft thread has ended and this thread ends soon.
            let _ = self.completions.send(Completion::ApplyReports);
        }
    }

    /// Requests a flush when enough entries were applied, and not again for each entry while the
    /// flush runs.
    fn request_flush_if_due(&mut self, applied: Index, flushed: Index) {
        let due = applied.saturating_sub(flushed) > self.flush_after_entries;
        if due && applied.saturating_sub(self.flush_requested_at) > self.flush_after_entries {
            self.flush_requested_at = applied;
            self.machine.request_flush();
        }
    }

    /// Reports a flush that has finished in the background, so that the raft thread can compact the
    /// log.
    pub(super) fn report_flushed(&mut self) {
        let flushed = self.machine.flushed();
        if flushed > self.flushed_reported {
            let index = self.applier.applied();
            self.report(ApplyReport { index, flushed, ..ApplyReport::default() });
        }
    }
}

pub(super) fn unknown(waiter: Waiter) {
    match waiter {
        Waiter::Propose(reply) => reply.call(Err(ProposeError::Unknown)),
        Waiter::Change(reply) => reply.call(Err(ChangeError::Unknown)),
    }
}

fn answer_entry(settled: Settled<Waiter>, entry: AppliedEntry) {
    for waiter in settled.superseded {
        match waiter {
            Waiter::Propose(reply) => reply.call(Err(ProposeError::Superseded)),
            Waiter::Change(reply) => reply.call(Err(ChangeError::Superseded)),
        }
    }
    let index = entry.index;
    let term = entry.term;
    match entry.outcome {
        Outcome::Normal(replies) => {
            for ((ordinal, waiter), reply) in (0u32..).zip(settled.done).zip(replies) {
                match waiter {
                    Waiter::Propose(callback) => {
                        callback.call(Ok(ProposeDone { index, term, ordinal, reply }))
                    }
                    Waiter::Change(callback) => callback.call(Err(ChangeError::Superseded)),
                }
            }
        }
        Outcome::Change(made) => {
            for waiter in settled.done {
                match (waiter, &made) {
                    (Waiter::Change(callback), Ok(())) => callback.call(Ok(index)),
                    (Waiter::Change(callback), Err(reason)) => {
                        callback.call(Err(ChangeError::Refused { reason: reason.clone() }));
                    }
                    (Waiter::Propose(callback), _) => callback.call(Err(ProposeError::Superseded)),
                }
            }
        }
    }
}
