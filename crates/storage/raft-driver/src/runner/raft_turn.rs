//! One turn of the raft side: handles completions, messages of peers and requests of clients,
//! drains the core once, and carries out the effects.
//!
//! A turn never waits and uses no clock. The thread `raft` runs the turns, or the owner of a
//! `SteppedRunner`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crossbeam::channel::{Receiver, Sender};
use parking_lot::Mutex;

use super::apply_report::ApplyReports;
use super::apply_turn::{Job, unknown};
use super::handle::{
    ChangeReply, ClientInput, Completion, PeerInput, ProposeReply, ReadReply, Shared,
    SnapshotReply, TransferReply, Waiter,
};
use super::{Config, Fatal};
use crate::core::{ApplyTask, Core, Dropped, Effects, Ticket};
use crate::error::{ChangeError, ProposeError};
use crate::limits::{ENTRY_OVERHEAD_BYTES, INPUTS_PER_TURN_MAX};
use crate::metrics::Metrics;
use crate::traits::{DurableWatermark, LogStore, Observer, Transport};
use crate::types::Entry;
use crate::waiters::Waiters;

/// Messages of peers during one fsync that do not count as a backlog: in a group of five, four
/// replicas acknowledge an append.
const ACKNOWLEDGEMENTS: usize = 4;

pub(super) struct Inboxes {
    pub(super) completions: Receiver<Completion>,
    pub(super) peers: Receiver<PeerInput>,
    pub(super) clients: Receiver<ClientInput>,
    /// Reads have their own inbox, so that they wake the thread only if they can start.
    pub(super) reads: Receiver<ClientInput>,
}

/// Callers that wait for an answer of the core, by ticket.
#[derive(Default)]
pub(super) struct Pending {
    next_ticket: Ticket,
    proposals: BTreeMap<Ticket, ProposeReply>,
    reads: BTreeMap<Ticket, ReadReply>,
    changes: BTreeMap<Ticket, ChangeReply>,
    transfers: BTreeMap<Ticket, TransferReply>,
    snapshots: BTreeMap<Ticket, SnapshotReply>,
}

impl Pending {
    fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        self.next_ticket
    }
}

pub(super) struct RaftTurn<L: LogStore, T, O> {
    pub(super) core: Core<L>,
    pub(super) transport: T,
    pub(super) observer: O,
    pub(super) shared: Arc<Shared>,
    pub(super) inbox: Inboxes,
    pub(super) watermarks: Sender<DurableWatermark>,
    /// Whether the caller of the turns may run an fsync itself if no input waits.
    pub(super) may_sync_inline: bool,
    /// An fsync that the caller of the turns must run before the next turn.
    pub(super) inline_sync_due: Option<DurableWatermark>,
    /// Number of the newest fsync that was passed to `raft-sync`.
    pub(super) handed_off: u64,
    /// Number of the newest fsync that has finished.
    pub(super) synced: u64,
    pub(super) jobs: Sender<Job>,
    pub(super) waiters: Arc<Mutex<Waiters<Waiter>>>,
    pub(super) queued_bytes: Arc<AtomicUsize>,
    pub(super) stop: Arc<AtomicBool>,
    pub(super) reports: Arc<ApplyReports>,
    pub(super) pending: Pending,
    pub(super) config: Config,
    pub(super) ticks: u64,
    pub(super) metrics: Metrics,
    /// Dropped messages that the metrics already include, by reason.
    pub(super) dropped: BTreeMap<Dropped, u64>,
}

impl<L: LogStore, T: Transport, O: Observer> RaftTurn<L, T, O> {
    /// Returns whether there is input for a turn.
    pub(super) fn has_input(&self) -> bool {
        !(self.inboxes_are_empty() && self.reports.is_empty())
    }

    fn inboxes_are_empty(&self) -> bool {
        self.inbox.completions.is_empty() && self.inbox.peers.is_empty() && !self.has_requests()
    }

    fn has_requests(&self) -> bool {
        !(self.inbox.clients.is_empty() && self.inbox.reads.is_empty())
    }

    /// Returns whether requests of clients wait, or more messages of peers than one append causes.
    pub(super) fn has_backlog(&self) -> bool {
        self.has_requests() || self.inbox.peers.len() > ACKNOWLEDGEMENTS
    }

    /// Advances the time by one tick.
    pub(super) fn tick(&mut self) {
        self.ticks += 1;
        self.core.tick();
        self.expire();
    }

    /// Stops the apply side and answers the callers that wait for entries. Other callers are
    /// answered when their callbacks are dropped.
    pub(super) fn end(self) {
        self.stop.store(true, Ordering::SeqCst);
        let undecided = self.waiters.lock().take_all();
        undecided.into_iter().for_each(unknown);
    }

    /// Handles the waiting inputs, completions first. Returns true on a stop.
    pub(super) fn take_inputs(&mut self) -> bool {
        while let Ok(completion) = self.inbox.completions.try_recv() {
            if self.completion(completion) {
                return true;
            }
        }
        self.take_reports();
        for _ in 0..INPUTS_PER_TURN_MAX {
            let Ok(input) = self.inbox.peers.try_recv() else { break };
            self.peer(input);
        }
        for _ in 0..INPUTS_PER_TURN_MAX {
            let Ok(input) = self.inbox.clients.try_recv() else { break };
            self.client(input);
        }
        // All of them, because they share one round.
        for _ in 0..self.inbox.reads.len() {
            let Ok(input) = self.inbox.reads.try_recv() else { break };
            self.client(input);
        }
        false
    }

    fn take_reports(&mut self) {
        for applied in self.reports.take() {
            self.core.applied(applied);
        }
    }

    pub(super) fn completion(&mut self, completion: Completion) -> bool {
        match completion {
            Completion::Synced(number) => {
                self.synced = self.synced.max(number);
                self.core.synced(number);
            }
            // `take_inputs` takes the reports.
            Completion::ApplyReports => {}
            Completion::ConfirmLeadership(reply) => {
                let ticket = self.pending.ticket();
                self.pending.reads.insert(ticket, reply);
                self.core.confirm_leadership(ticket);
            }
            Completion::SnapshotBuilt(built) => {
                let counter = if built.is_ok() {
                    &self.metrics.snapshots_made
                } else {
                    &self.metrics.snapshots_failed
                };
                counter.inc();
                self.core.snapshot_built(built);
            }
            Completion::SnapshotSent(to, ok) => {
                let counter = if ok {
                    &self.metrics.snapshots_sent
                } else {
                    &self.metrics.snapshots_not_sent
                };
                counter.inc();
                self.core.snapshot_sent(to, ok);
            }
            Completion::LowDiskSpace(low) => self.core.set_low_disk_space(low),
            Completion::HasReaders(has_readers) => self.core.set_has_readers(has_readers),
            Completion::Snapshot(message) => self.peer(PeerInput::Step(message)),
            Completion::Stop => return true,
        }
        false
    }

    pub(super) fn peer(&mut self, input: PeerInput) {
        match input {
            PeerInput::Step(message) => {
                self.core.step(&message);
                self.metrics.note_dropped(&mut self.dropped, self.core.dropped());
            }
            PeerInput::Unreachable(node) => self.core.unreachable(node),
        }
    }

    pub(super) fn client(&mut self, input: ClientInput) {
        let ticket = self.pending.ticket();
        match input {
            ClientInput::Propose(payload, reply) => {
                self.pending.proposals.insert(ticket, reply);
                self.core.propose(ticket, payload);
            }
            ClientInput::Read(reply) => {
                self.pending.reads.insert(ticket, reply);
                self.core.read(ticket);
            }
            ClientInput::Change(change, context, reply) => {
                self.pending.changes.insert(ticket, reply);
                self.core.change(ticket, &change, context);
            }
            ClientInput::Transfer(to, reply) => {
                self.pending.transfers.insert(ticket, reply);
                self.core.transfer(ticket, to);
            }
            ClientInput::SnapshotNow(reply) => {
                self.pending.snapshots.insert(ticket, reply);
                self.core.snapshot_now(ticket);
            }
        }
    }

    /// Drains the core and carries out the effects. After an error, the process must end.
    pub(super) fn turn(&mut self) -> Result<(), Fatal> {
        let effects = self.core.drain()?;
        self.core.compact()?;
        self.carry_out(effects)?;
        let awaited = self.core.awaits_applied();
        self.reports.set_awaited(awaited);
        if awaited && !self.reports.is_empty() {
            // These reports were added before `set_awaited`, so they did not wake this side.
            self.take_reports();
            let effects = self.core.drain()?;
            self.carry_out(effects)?;
        }
        Ok(())
    }

    /// Carries out the effects. Waiters are registered before their entries can be applied, and the
    /// fsync starts before other work.
    fn carry_out(&mut self, mut effects: Effects) -> Result<(), Fatal> {
        self.note_waiters(&mut effects);
        if let Some(watermark) = effects.sync {
            if self.may_sync_inline && self.handed_off <= self.synced && self.inboxes_are_empty() {
                self.inline_sync_due = Some(watermark);
            } else {
                self.request_sync(watermark)?;
            }
        }
        // Set the status before sending. After a leadership transfer, the read lease must end
        // before the new leader can campaign.
        let status = self.shared.set_status(self.core.status());
        if !effects.send.is_empty() {
            self.transport.send(effects.send);
        }
        for task in effects.apply {
            self.queue_job(task)?;
        }
        if let Some(ticks) = effects.contact_ticks_ago {
            self.observer.contact(ticks * self.config.tick_ms);
        }
        if effects.changed {
            self.observer.changed(&status);
        }
        for (ticket, error) in effects.refused {
            if let Some(reply) = self.pending.proposals.remove(&ticket) {
                reply.call(Err(error));
            }
        }
        for (ticket, outcome) in effects.reads {
            if let Some(reply) = self.pending.reads.remove(&ticket) {
                reply.call(outcome);
            }
        }
        for (ticket, outcome) in effects.transfers {
            if let Some(reply) = self.pending.transfers.remove(&ticket) {
                reply.call(outcome);
            }
        }
        for (ticket, outcome) in effects.snapshots {
            if let Some(reply) = self.pending.snapshots.remove(&ticket) {
                reply.call(outcome);
            }
        }
        Ok(())
    }

    fn request_sync(&mut self, watermark: DurableWatermark) -> Result<(), Fatal> {
        self.handed_off = watermark.ready_number;
        // The newer fsync covers one that was due here.
        self.inline_sync_due = None;
        self.watermarks.send(watermark).map_err(|_| Fatal::new("the thread raft-sync has ended"))
    }

    fn note_waiters(&mut self, effects: &mut Effects) {
        if effects.proposed.is_empty() && effects.changes.is_empty() {
            return;
        }
        let ticks = self.ticks;
        let mut waiters = self.waiters.lock();
        for proposed in effects.proposed.drain(..) {
            let mut replies = Vec::with_capacity(proposed.tickets.len());
            for ticket in &proposed.tickets {
                let mut reply =
                    self.pending.proposals.remove(ticket).expect("a ticket is answered once");
                reply.set_fallback(Err(ProposeError::Unknown));
                replies.push(Waiter::Propose(reply));
            }
            waiters.insert(proposed.index, proposed.term, replies, ticks);
        }
        let mut refused = Vec::new();
        for (ticket, outcome) in effects.changes.drain(..) {
            let mut reply =
                self.pending.changes.remove(&ticket).expect("a ticket is answered once");
            match outcome {
                Ok((index, term)) => {
                    reply.set_fallback(Err(ChangeError::Unknown));
                    waiters.insert(index, term, vec![Waiter::Change(reply)], ticks);
                }
                Err(error) => refused.push((reply, error)),
            }
        }
        drop(waiters);
        refused.into_iter().for_each(|(reply, error)| reply.call(Err(error)));
    }

    fn queue_job(&mut self, task: ApplyTask) -> Result<(), Fatal> {
        let job = match task {
            ApplyTask::Entries(entries) => {
                let bytes: usize = entries.iter().map(entry_bytes).sum();
                let queued = self.queued_bytes.load(Ordering::SeqCst);
                match (entries.first(), entries.last()) {
                    (Some(first), Some(last))
                        if queued > 0 && queued + bytes > self.config.apply_queue_bytes_max =>
                    {
                        Job::Range(first.index, last.index)
                    }
                    _ => {
                        self.queued_bytes.fetch_add(bytes, Ordering::SeqCst);
                        Job::Entries(entries, bytes)
                    }
                }
            }
            ApplyTask::Restore(snapshot) => Job::Restore(snapshot),
            ApplyTask::BuildSnapshot => Job::BuildSnapshot,
        };
        self.jobs.send(job).map_err(|_| Fatal::new("the thread apply has ended"))
    }

    /// Answers proposals without an outcome after their deadline. With a request id, a retry is
    /// safe.
    fn expire(&mut self) {
        let deadline = self.config.proposal_deadline_ms.div_ceil(self.config.tick_ms);
        let before = self.ticks.saturating_sub(deadline);
        let expired = self.waiters.lock().expired(before);
        expired.into_iter().for_each(unknown);
    }
}

fn entry_bytes(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + ENTRY_OVERHEAD_BYTES
}
