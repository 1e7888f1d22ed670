//! Queue state of the planner: settings, resource usage, and the order in which queues are served.
//!
//! Implements dominant-resource fairness (Ghodsi et al., NSDI 2011). A queue's share is the largest
//! fraction that it uses of any cluster resource, divided by its weight. The queue with the
//! smallest share is served next. Planned usage counts as used.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{Queue, Resources};
use raftgrid_state_machine::{OverQuota, within_quota};

use super::hosts::Usage;
use super::shapes::{Rank, ShapeId};

/// A share as a fixed-point number with 32 fractional bits, divided by the queue's weight.
pub(super) type Share = u64;

/// Returns `held` / `total` with 32 fractional bits, exact to 31 binary digits.
fn part(held: u64, total: u64) -> u64 {
    if total == 0 {
        return 0;
    }
    let excess = (u64::BITS - total.leading_zeros()).saturating_sub(31);
    let held = (held >> excess).min(u64::from(u32::MAX));
    let total = total >> excess;
    (held << 32) / total
}

#[derive(Debug, Default)]
pub(super) struct QueueState {
    /// The default queue has weight 1 and no limits.
    pub(super) settings: Queue,
    /// Resources that its tasks use, including planned ones.
    pub(super) held: Usage,
    /// The first queued task of each shape, by rank.
    pub(super) heads: BTreeSet<(Rank, ShapeId)>,
    /// Position of the current sweep.
    pub(super) at: Option<(Rank, ShapeId)>,
}

impl QueueState {
    pub(super) fn share(&self, capacity: &Usage) -> Share {
        self.share_with(capacity, Usage::default(), Usage::default())
    }

    /// Returns the share that the queue would have with `more` added and `less` removed.
    pub(super) fn share_with(&self, capacity: &Usage, more: Usage, less: Usage) -> Share {
        let mut held = self.held;
        held.add(more);
        held.subtract(less);
        let parts = [
            part(held.slots, capacity.slots),
            part(held.gpus, capacity.gpus),
            part(held.cpu_milli, capacity.cpu_milli),
            part(held.memory_bytes, capacity.memory_bytes),
        ];
        parts.into_iter().max().unwrap_or(0) / u64::from(self.settings.weight.max(1))
    }

    /// Checks whether `tasks` further tasks that need `demand` each stay within the quota.
    pub(super) fn admits(&self, demand: &Resources, tasks: u64) -> Result<(), OverQuota> {
        // The default queue has no limits, and other queues may have none.
        if self.settings.max_running == 0 && self.settings.quota.is_none() {
            return Ok(());
        }
        let mut wanted = Usage::default();
        (0..tasks).for_each(|_| wanted.add(Usage::task(demand)));
        within_quota(
            &self.settings,
            &self.held.resources(),
            self.held.tasks,
            &wanted.resources(),
            tasks,
        )
    }

    /// Returns the next candidate of the sweep.
    pub(super) fn next(&self) -> Option<(Rank, ShapeId)> {
        use std::ops::Bound::{Excluded, Unbounded};
        match self.at {
            None => self.heads.first().copied(),
            Some(at) => self.heads.range((Excluded(at), Unbounded)).next().copied(),
        }
    }
}

/// All queues that have settings or had tasks.
#[derive(Debug, Default)]
pub(super) struct Queues {
    by_name: BTreeMap<String, QueueState>,
}

impl Queues {
    pub(super) fn get(&self, name: &str) -> Option<&QueueState> {
        self.by_name.get(name)
    }

    /// Returns the state of a queue that has or had tasks.
    pub(super) fn known(&mut self, name: &str) -> &mut QueueState {
        self.by_name.get_mut(name).expect("the state of a queue is never removed")
    }

    pub(super) fn entry(&mut self, name: &str) -> &mut QueueState {
        if !self.by_name.contains_key(name) {
            let settings = Queue { name: name.to_owned(), weight: 1, ..Queue::default() };
            self.by_name.insert(name.to_owned(), QueueState { settings, ..QueueState::default() });
        }
        self.by_name.get_mut(name).expect("it was just inserted")
    }

    /// Stores new settings. `None`: the queue was deleted.
    pub(super) fn set(&mut self, name: &str, settings: Option<Queue>) {
        let queue = self.entry(name);
        queue.settings = settings.unwrap_or_else(|| Queue {
            name: name.to_owned(),
            weight: 1,
            ..Queue::default()
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &QueueState)> {
        self.by_name.iter().map(|(name, queue)| (name.as_str(), queue))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut QueueState> {
        self.by_name.values_mut()
    }
}
