//! The nodes of one reservation, and which tasks may use them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::hosts::HostId;
use super::shapes::{Rank, Shape, ShapeId};
use crate::types::Millis;

/// Nodes reserved for a task or gang.
#[derive(Debug)]
pub(super) struct Reservation {
    pub(super) shape: ShapeId,
    pub(super) requester: Requester,
    pub(super) hosts: BTreeSet<HostId>,
    /// When the reservation of a preemption expires. `None`: a lasting reservation.
    pub(super) until: Option<Millis>,
}

/// The properties of a waiting task that decide whether it may use a reserved node.
#[derive(Clone, Debug)]
pub(super) struct Requester {
    pub(super) shape: ShapeId,
    queue: Arc<str>,
    priority: i32,
    rank: Rank,
}

impl Requester {
    pub(super) fn for_task(shape_id: ShapeId, shape: &Shape) -> Self {
        let rank = shape.waiting.first().copied().unwrap_or((i128::MAX, u64::MAX));
        Self { shape: shape_id, queue: shape.queue.clone(), priority: shape.priority, rank }
    }

    /// Returns whether this task comes before the other: by rank within a queue, by priority
    /// between queues.
    pub(super) fn goes_before(&self, other: &Self) -> bool {
        if self.queue == other.queue {
            self.rank < other.rank
        } else {
            self.priority > other.priority
        }
    }
}

impl Reservation {
    /// Returns whether the reservation keeps the requester off the host.
    pub(super) fn excludes(&self, host: HostId, requester: &Requester) -> bool {
        self.shape != requester.shape
            && self.hosts.contains(&host)
            && (self.until.is_some() || !requester.goes_before(&self.requester))
    }
}
