//! The thread `raft-sync`, which makes the log durable.
//!
//! It takes the newest watermark in its queue. So one fsync covers everything written before it,
//! and batches grow while an fsync runs. A failed fsync is never retried.

use std::sync::Arc;

use crossbeam::channel::{Receiver, Sender};
use parking_lot::Mutex;
use slog::Logger;

use super::fsync_timer::FsyncTimer;
use super::handle::Completion;
use super::{Fatal, die};
use crate::traits::{DurableWatermark, Syncer};

/// The sync side, without its thread.
pub(super) struct SyncTurn<S> {
    /// Shared with the raft thread, which runs an fsync only while this side has none.
    pub(super) syncer: Arc<Mutex<S>>,
    pub(super) watermarks: Receiver<DurableWatermark>,
    pub(super) completions: Sender<Completion>,
}

impl<S> Clone for SyncTurn<S> {
    fn clone(&self) -> Self {
        Self {
            syncer: self.syncer.clone(),
            watermarks: self.watermarks.clone(),
            completions: self.completions.clone(),
        }
    }
}

impl<S: Syncer> SyncTurn<S> {
    /// Returns the newest watermark in the queue, or `first` if the queue is empty.
    fn newest(&self, first: DurableWatermark) -> DurableWatermark {
        self.watermarks.try_iter().last().unwrap_or(first)
    }

    /// Takes the newest watermark in the queue, if there is one.
    pub(super) fn take(&self) -> Option<DurableWatermark> {
        self.watermarks.try_recv().ok().map(|first| self.newest(first))
    }

    /// Returns whether an fsync is due.
    pub(super) fn is_wanted(&self) -> bool {
        !self.watermarks.is_empty()
    }

    /// Starts an fsync that a later call of `sync` finishes.
    pub(super) fn begin(&self) {
        self.syncer.lock().begin();
    }

    /// Runs the fsync that covers `watermark`. Returns false if the raft side has ended. After an
    /// error, the process must end.
    pub(super) fn sync(&mut self, watermark: DurableWatermark) -> Result<bool, Fatal> {
        self.syncer.lock().sync(watermark)?;
        Ok(self.completions.send(Completion::Synced(watermark.ready_number)).is_ok())
    }
}

pub(super) struct SyncThread<S> {
    pub(super) turn: SyncTurn<S>,
    pub(super) timer: FsyncTimer,
    pub(super) logger: Logger,
}

impl<S: Syncer> SyncThread<S> {
    /// Runs until the raft thread ends.
    pub(super) fn run(mut self) {
        while let Ok(watermark) = self.turn.watermarks.recv() {
            let watermark = self.turn.newest(watermark);
            match self.timer.run(|| self.turn.sync(watermark)).0 {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => die(&self.logger, &error.to_string()),
            }
        }
    }
}
