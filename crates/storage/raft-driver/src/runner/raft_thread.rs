//! The thread `raft`, which owns the core and the log. It waits for an input or a deadline, then
//! runs a turn. Missed ticks collapse into one.

use std::time::{Duration, Instant};

use crossbeam::channel::never;
use crossbeam::select;
use slog::Logger;

use super::die;
use super::fsync_timer::FsyncTimer;
use super::inline_sync::InlineSync;
use super::raft_turn::RaftTurn;
use super::sync_thread::SyncTurn;
use crate::traits::{DurableWatermark, LogStore, Observer, Transport};

pub(super) struct RaftThread<L: LogStore, T, O> {
    turn: RaftTurn<L, T, O>,
    sync: SyncTurn<L::Syncer>,
    inline: InlineSync,
    timer: FsyncTimer,
    /// When to send followers a commit index that no append has carried.
    send_commit_at: Option<Instant>,
    logger: Logger,
}

impl<L: LogStore, T: Transport, O: Observer> RaftThread<L, T, O> {
    pub(super) fn new(
        turn: RaftTurn<L, T, O>,
        sync: SyncTurn<L::Syncer>,
        timer: FsyncTimer,
        logger: Logger,
    ) -> Self {
        Self { turn, sync, inline: InlineSync::new(), timer, send_commit_at: None, logger }
    }

    pub(super) fn run(mut self) {
        let tick = Duration::from_millis(self.turn.config.tick_ms);
        let mut next_tick = Instant::now() + tick;
        let mut last_fsync = Instant::now();
        loop {
            if self.wait(self.send_commit_at.map_or(next_tick, |at| at.min(next_tick))) {
                break;
            }
            let began = Instant::now();
            if self.turn.take_inputs() {
                break;
            }
            let now = Instant::now();
            if now >= next_tick {
                self.turn.tick();
                // The next tick is due one tick after this one was due, not after now. Otherwise
                // small delays would add up and make election timeouts up to a third longer. Missed
                // ticks collapse into one.
                next_tick += tick;
                if next_tick <= now {
                    next_tick = now + tick;
                }
            }
            if self.send_commit_at.is_some_and(|at| now >= at) {
                self.turn.core.send_commit();
            }
            self.turn.may_sync_inline = self.inline.allows(now - last_fsync);
            let handed_off = self.turn.handed_off;
            if let Err(error) = self.turn.turn() {
                die(&self.logger, &error.to_string());
            }
            if self.turn.handed_off > handed_off {
                self.inline.note_handed_off();
            }
            if self.turn.handed_off > handed_off || self.turn.inline_sync_due.is_some() {
                last_fsync = now;
            }
            self.schedule_commit();
            if let Some(watermark) = self.turn.inline_sync_due.take()
                && !self.sync_inline(watermark)
            {
                break;
            }
            self.turn.metrics.turn_seconds.observe(began.elapsed().as_secs_f64());
        }
        self.turn.end();
    }

    /// Runs an fsync. The next turn finds its completion in the inbox. Returns false if this thread
    /// must stop.
    fn sync_inline(&mut self, watermark: DurableWatermark) -> bool {
        let (synced, took) = self.timer.run(|| self.sync.sync(watermark));
        self.inline.note(took, self.turn.has_backlog());
        match synced {
            Ok(running) => running,
            Err(error) => die(&self.logger, &error.to_string()),
        }
    }

    /// Sets or clears the deadline for sending the commit index.
    fn schedule_commit(&mut self) {
        if !self.turn.core.has_unsent_commit() {
            self.send_commit_at = None;
        } else if self.send_commit_at.is_none() {
            self.send_commit_at =
                Some(Instant::now() + Duration::from_millis(self.turn.config.commit_timeout_ms));
        }
    }

    /// Waits for an input, but not longer than `until`, and handles it. Returns true if this thread
    /// must stop.
    fn wait(&mut self, until: Instant) -> bool {
        let timeout = until.saturating_duration_since(Instant::now());
        let turn = &mut self.turn;
        // The turn that ends the delay takes the reads.
        let reads = if turn.core.delays_reads() { never() } else { turn.inbox.reads.clone() };
        select! {
            recv(turn.inbox.completions) -> message => match message {
                Ok(completion) => return turn.completion(completion),
                Err(_) => return true,
            },
            recv(turn.inbox.peers) -> message => if let Ok(input) = message { turn.peer(input) },
            recv(turn.inbox.clients) -> message => {
                if let Ok(input) = message { turn.client(input) }
            }
            recv(reads) -> message => if let Ok(input) = message { turn.client(input) },
            default(timeout) => {}
        }
        false
    }
}
