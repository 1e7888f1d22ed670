//! Decides when to make a snapshot.

use std::collections::BTreeMap;

use raft::ProgressState;
use raftgrid_base::BoxError;

use super::{ApplyTask, Core, Ticket};
use crate::error::SnapshotError;
use crate::traits::LogStore;
use crate::types::{Index, NodeId, Snapshot};

pub(super) struct Snapshots {
    /// Requests that the snapshot in progress will answer. `None` if none is in progress.
    building: Option<Vec<Ticket>>,
    /// Requests that came later and need a newer snapshot.
    waiting: Vec<Ticket>,
    /// Applied index when the newest snapshot was ordered. The snapshot has at least this index.
    ordered_at: Index,
    /// A follower needs the log from this index on, because it will soon get a snapshot of this or
    /// a later index. Valid until the tick.
    wanted: Option<(Index, u64)>,
    /// Index of the newest snapshot made here, or the applied index at boot.
    newest: Index,
    /// Tick of the next periodic snapshot.
    next_tick: u64,
    /// Followers that are being sent a snapshot, with the tick at which that started.
    sending: BTreeMap<NodeId, u64>,
}

impl Snapshots {
    pub(super) fn new(applied: Index) -> Self {
        Self {
            building: None,
            waiting: Vec::new(),
            ordered_at: applied,
            wanted: None,
            newest: applied,
            next_tick: 0,
            sending: BTreeMap::new(),
        }
    }

    /// Returns the index of a snapshot that a follower will soon get.
    pub(super) fn wanted_from(&self, now: u64) -> Option<Index> {
        self.wanted.filter(|(_, until)| now < *until).map(|(index, _)| index)
    }
}

impl<L: LogStore> Core<L> {
    /// Makes a snapshot that covers everything applied so far.
    pub fn snapshot_now(&mut self, ticket: Ticket) {
        self.snapshots.waiting.push(ticket);
        if self.snapshots.building.is_none() {
            self.build_snapshot();
        }
    }

    /// Takes the result of [`ApplyTask::BuildSnapshot`]. The store already serves the new snapshot.
    pub fn snapshot_built(&mut self, result: Result<Snapshot, BoxError>) {
        let tickets = self.snapshots.building.take().unwrap_or_default();
        let outcome = match result {
            Ok(snapshot) => {
                self.snapshots.newest = self.snapshots.newest.max(snapshot.meta.index);
                slog::info!(self.logger, "made a snapshot"; "index" => snapshot.meta.index);
                Ok(snapshot.meta)
            }
            Err(cause) => {
                slog::error!(self.logger, "failed to make a snapshot"; "error" => %cause);
                Err(SnapshotError::Failed(cause.to_string()))
            }
        };
        self.effects.snapshots.extend(tickets.into_iter().map(|ticket| (ticket, outcome.clone())));
        if !self.snapshots.waiting.is_empty() {
            self.build_snapshot();
        }
    }

    fn build_snapshot(&mut self) {
        self.snapshots.building = Some(std::mem::take(&mut self.snapshots.waiting));
        self.snapshots.ordered_at = self.applied;
        self.effects.apply.push(ApplyTask::BuildSnapshot);
    }

    /// Makes a snapshot if raft-rs asked for one and none was suitable. raft-rs asks again at the
    /// follower's next heartbeat.
    pub(super) fn order_wanted_snapshot(&mut self) {
        if !self.node.store().take_snapshot_wanted() {
            return;
        }
        if self.snapshots.building.is_none() {
            self.build_snapshot();
        }
        self.keep_log_after(self.snapshots.ordered_at);
    }

    /// Keeps the log from `index` on for some time, so that a snapshot of this index is still
    /// useful when raft-rs asks for one again.
    pub(super) fn keep_log_after(&mut self, index: Index) {
        let until = self.ticks + self.config.away_election_timeouts * self.config.election_ticks;
        self.snapshots.wanted = Some((index, until));
    }

    pub(super) fn tick_snapshots(&mut self) {
        self.fail_unreported();
        let interval = self.config.snapshot_interval_ticks;
        if interval == 0 || self.ticks < self.snapshots.next_tick {
            return;
        }
        self.snapshots.next_tick = self.ticks + interval;
        let fresh = self.applied.saturating_sub(self.snapshots.newest);
        if fresh >= self.config.snapshot_threshold_entries.max(1)
            && self.snapshots.building.is_none()
        {
            self.build_snapshot();
        }
    }

    /// Reports a snapshot as failed if the transport does not report in time. Otherwise the
    /// follower would never get entries again.
    fn fail_unreported(&mut self) {
        let progress = self.node.raft.prs().iter();
        let sending: Vec<NodeId> = progress
            .filter(|(_, p)| self.leads() && p.state == ProgressState::Snapshot)
            .map(|(id, _)| *id)
            .collect();
        self.snapshots.sending.retain(|node, _| sending.contains(node));
        for node in sending {
            let since = *self.snapshots.sending.entry(node).or_insert(self.ticks);
            if self.ticks - since > self.config.snapshot_report_ticks {
                slog::error!(
                    self.logger,
                    "timed out waiting for the report of a sent snapshot";
                    "to" => node
                );
                self.snapshots.sending.remove(&node);
                self.snapshot_sent(node, false);
            }
        }
    }
}
