//! Reservations: nodes kept free for a task or gang that waits. Part of the planner.
//!
//! There are two kinds. A lasting reservation belongs to the first task that waited too long for
//! room, or to a gang. Only one exists at a time, so two gangs cannot each block half of the nodes.
//! Tasks that come earlier in the order ignore it. A preemption also reserves the nodes that it
//! vacates. That reservation expires after a fixed time, and no other task may use the nodes.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{Node, Resources, Task};
use raftgrid_state_machine::predicates;

use super::hosts::HostId;
use super::places::Place;
use super::planner::{Gate, Planner};
use super::reserved_nodes::{Requester, Reservation};
use super::shapes::ShapeId;

impl Planner {
    /// Returns `None` if there are no reservations, so that the requester does not matter.
    pub(super) fn requester(&self, shape: ShapeId) -> Option<Requester> {
        (!self.reserved.is_empty()).then(|| Requester::for_task(shape, self.shapes.get(shape)))
    }

    /// Reserves enough nodes for `min` tasks of the shape, unless an earlier task has the
    /// reservation.
    pub(super) fn reserve(&mut self, shape: ShapeId, min: usize) {
        let requester = Requester::for_task(shape, self.shapes.get(shape));
        let lasting = self.reserved.iter().position(|hold| hold.until.is_none());
        if let Some(at) = lasting {
            let hold = &self.reserved[at];
            let mine = hold.shape == shape;
            if mine && self.room_of(&hold.hosts, &self.shapes.get(shape).task) >= min as u64 {
                return;
            }
            if !mine && !requester.goes_before(&hold.requester) {
                return;
            }
            let other = self.reserved[at].shape;
            self.release_reservation(other);
        }
        let task = self.shapes.get(shape).task.clone();
        let mut able: Vec<(u64, u64, HostId)> = Vec::new();
        for (host, candidate) in self.hosts.ordered() {
            self.probes += 1;
            let whole = predicates::capacity_for(&task, &candidate.node);
            if whole > 0 {
                able.push((free_members(&task, &candidate.node), whole, host));
            }
        }
        // Prefer nodes with much free room and little total capacity. That reserves little and is
        // available soon.
        able.sort_by(|a, b| b.0.cmp(&a.0).then(a.1.cmp(&b.1)).then(a.2.cmp(&b.2)));
        let mut hosts = BTreeSet::new();
        let mut room = 0;
        for (_, whole, host) in able {
            if room >= min as u64 {
                break;
            }
            room += whole;
            hosts.insert(host);
        }
        if room >= min as u64 {
            self.reserved.push(Reservation { shape, requester, hosts, until: None });
        }
    }

    fn room_of(&self, hosts: &BTreeSet<HostId>, task: &Task) -> u64 {
        let open = self.hosts.ordered().filter(|(host, _)| hosts.contains(host));
        open.map(|(_, host)| predicates::capacity_for(task, &host.node)).sum()
    }

    /// Ends the shape's reservation and makes its nodes available to other tasks.
    pub(super) fn release_reservation(&mut self, shape: ShapeId) {
        let Some(at) = self.reserved.iter().position(|hold| hold.shape == shape) else { return };
        let hold = self.reserved.remove(at);
        for host in hold.hosts {
            self.hosts.improve(host);
        }
        self.stale = true;
    }

    /// Returns a gang member's former host, if it is free and not reserved for another.
    pub(super) fn former_host(
        &mut self,
        shape: ShapeId,
        place: &Place,
        gate: &mut dyn Gate,
    ) -> Option<HostId> {
        self.probes += 1;
        let host = self.hosts.find(&place.node_id)?;
        let entry = self.hosts.get(host);
        let task = &self.shapes.get(shape).task;
        let avoided = &self.shapes.get(shape).avoided;
        let can_take = entry.takes_work()
            && avoided.iter().all(|it| it.node_id != place.node_id)
            && fits(&self.reserved, self.requester(shape).as_ref(), host, task, &entry.node)
            && gate.is_reachable(&place.node_id);
        can_take.then_some(host)
    }
}

/// Returns whether a task may go to the host now, considering resources, eligibility and
/// reservations.
pub(super) fn fits(
    reserved: &[Reservation],
    requester: Option<&Requester>,
    host: HostId,
    task: &Task,
    node: &Node,
) -> bool {
    let kept = |requester: &Requester| reserved.iter().any(|hold| hold.excludes(host, requester));
    !requester.is_some_and(kept)
        && predicates::has_room(task, node).is_ok()
        && predicates::eligible(task, node).is_ok()
        && predicates::supports_type(task, node).is_ok()
}

/// Returns how many tasks of this kind fit the node's free resources.
pub(super) fn free_members(task: &Task, node: &Node) -> u64 {
    let capacity = node.get_capacity();
    let allocated = node.get_allocated();
    let mut free = node.clone();
    free.set_capacity(Resources {
        slots: capacity.slots.saturating_sub(allocated.slots),
        gpus: capacity.gpus.saturating_sub(allocated.gpus),
        cpu_milli: remaining(capacity.cpu_milli, allocated.cpu_milli),
        memory_bytes: remaining(capacity.memory_bytes, allocated.memory_bytes),
        ..Resources::default()
    });
    predicates::capacity_for(task, &free)
}

/// Returns the free amount of a resource. A capacity of 0 means "not limited", so a limited
/// resource with nothing free returns 1 instead.
fn remaining(capacity: u64, allocated: u64) -> u64 {
    if capacity == 0 { 0 } else { capacity.saturating_sub(allocated).max(1) }
}
