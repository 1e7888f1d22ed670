//! A replica without threads. Its owner decides when the raft side, the fsync and the apply side
//! run, and when a tick passes.
//!
//! The simulator uses it to run the same turns as the threads, in any order that threads could
//! produce.

use slog::Logger;

use super::apply_turn::ApplyTurn;
use super::raft_turn::RaftTurn;
use super::sync_thread::SyncTurn;
use super::{Config, Fatal, Parts, RaftHandle};
use crate::error::StartError;
use crate::traits::{DurableWatermark, LogStore, Observer, StateMachine, Transport};

/// A replica that runs step by step. Dropping it is a crash: the store decides what remains of
/// writes that are not durable.
pub struct SteppedRunner<L: LogStore, M, T, O> {
    raft: RaftTurn<L, T, O>,
    sync: SyncTurn<L::Syncer>,
    apply: ApplyTurn<M, L::Reader>,
    syncing: Option<DurableWatermark>,
}

impl<L: LogStore, M: StateMachine, T: Transport, O: Observer> SteppedRunner<L, M, T, O> {
    /// Creates a replica. Nothing runs yet. `machine` must be at the applied index of `log`.
    pub fn start(
        config: &Config,
        log: L,
        machine: M,
        transport: T,
        observer: O,
        logger: &Logger,
    ) -> Result<(RaftHandle, Self), StartError> {
        let Parts { handle, raft, sync, apply, .. } =
            Parts::new(config, log, machine, transport, observer, logger)?;
        Ok((handle, Self { raft, sync, apply, syncing: None }))
    }

    /// Advances the time by one tick. Call [`turn`](Self::turn) next.
    pub fn tick(&mut self) {
        self.raft.tick();
    }

    /// Returns whether there is input for a turn.
    pub fn has_input(&self) -> bool {
        self.raft.has_input()
    }

    /// Handles the waiting inputs, drains the core once, and carries out the effects. After an
    /// error, the process must end.
    pub fn turn(&mut self) -> Result<(), Fatal> {
        // The result says whether to stop. This replica is dropped instead.
        self.raft.take_inputs();
        self.raft.turn()
    }

    /// Returns whether an fsync is due and none is in progress.
    pub fn wants_sync(&self) -> bool {
        self.syncing.is_none() && self.sync.is_wanted()
    }

    /// Starts an fsync that covers everything written so far. Returns false if none is due, or if
    /// one is in progress.
    pub fn begin_sync(&mut self) -> bool {
        if self.syncing.is_some() {
            return false;
        }
        self.syncing = self.sync.take();
        let begins = self.syncing.is_some();
        if begins {
            self.sync.begin();
        }
        begins
    }

    /// Finishes the fsync in progress. After an error, the process must end.
    pub fn end_sync(&mut self) -> Result<(), Fatal> {
        if let Some(watermark) = self.syncing.take() {
            self.sync.sync(watermark)?;
        }
        Ok(())
    }

    /// Returns whether the apply side has a job.
    pub fn has_job(&self) -> bool {
        self.apply.has_job()
    }

    /// Runs one job of the apply side, if there is one. After an error, the process must end.
    pub fn apply(&mut self) -> Result<(), Fatal> {
        match self.apply.deferred.pop_front().or_else(|| self.apply.jobs.try_recv().ok()) {
            Some(job) => self.apply.run_job(job),
            None => Ok(()),
        }
    }

    /// Reports how far the tables are durable to the raft side, as an idle apply thread does
    /// regularly.
    pub fn report_flushed(&mut self) {
        self.apply.report_flushed();
    }
}

impl<L: LogStore, M, T, O> Drop for SteppedRunner<L, M, T, O> {
    fn drop(&mut self) {
        self.raft.shared.stop();
    }
}
