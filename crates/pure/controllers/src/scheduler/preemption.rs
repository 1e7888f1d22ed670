//! Preemption: ends preemptible tasks to make room for a task or gang that fits nowhere. A victim
//! is a single task or a whole gang.
//!
//! Within a queue, work of lower priority may be preempted. Work of another queue may be preempted
//! if that queue still has at least the share that the preempting queue will have. Priorities are
//! strict and shares only converge, so two tasks never preempt each other in turn.
//!
//! The planner chooses the node where the highest priority among the victims is lowest, then the
//! node with the fewest victims. On a node, it takes the lowest priority first, and among equals
//! the task that ran for the shortest time. Victims that turn out not to be needed keep running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftgrid_proto::v1::Node;
use raftgrid_state_machine::predicates;

use super::hosts::{HostId, Undo, Usage};
use super::planner::{Gate, Plan, Planner};
use super::reservations::fits;
use super::reserved_nodes::{Requester, Reservation};
use super::shapes::ShapeId;
use crate::limits::{PREEMPTION_HOLD_MS, VICTIMS_PER_PLAN_MAX};
use crate::types::Millis;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Victim {
    priority: i32,
    tasks: Vec<u64>,
    /// Epochs rise over time, so the victim with the newest epoch loses the least work.
    age: std::cmp::Reverse<u64>,
}

impl Victim {
    fn harm(&self) -> (i32, usize, std::cmp::Reverse<u64>, u64) {
        (self.priority, self.tasks.len(), self.age, self.tasks.first().copied().unwrap_or_default())
    }
}

/// Cost of vacating a host: highest priority among the victims, number of tasks, node id.
type Cost = (i32, usize, Arc<str>);

/// A simulated change, reverted in reverse order.
enum Step {
    Took(Undo),
    Emptied(HostId, Usage),
}

/// The capacity that a preemption would free.
#[derive(Default)]
struct FreedCapacity {
    victims: Vec<Victim>,
    evicted: BTreeSet<u64>,
    hosts: BTreeSet<HostId>,
    /// Freed resources by queue.
    freed: BTreeMap<Arc<str>, Usage>,
    steps: Vec<Step>,
}

impl Planner {
    /// Preempts tasks if that makes room for `min` tasks of the shape, and reserves the nodes for
    /// them. Returns whether it did.
    pub(super) fn make_room(
        &mut self,
        now: Millis,
        shape: ShapeId,
        min: usize,
        gate: &mut dyn Gate,
        plan: &mut Plan,
    ) -> bool {
        if self.preemptible.is_empty() || plan.victims.len() >= VICTIMS_PER_PLAN_MAX {
            return false;
        }
        let search = self.shapes.get(shape).search;
        let usage = Usage::task(&self.shapes.get(shape).demand);
        let mut freed_capacity = FreedCapacity::default();
        let mut made = 0;
        while made < min {
            let host = match self.choose(shape, gate) {
                Some(host) => host,
                None => match self.cheapest_host(shape, min, &freed_capacity, gate) {
                    Some((host, victims)) => {
                        self.simulate_eviction(host, victims, &mut freed_capacity);
                        host
                    }
                    None => break,
                },
            };
            freed_capacity.hosts.insert(host);
            freed_capacity.steps.push(Step::Took(self.hosts.take(host, usage)));
            made += 1;
        }
        for step in freed_capacity.steps.drain(..).rev() {
            match step {
                Step::Took(undo) => self.hosts.undo(undo),
                Step::Emptied(host, base) => self.hosts.restore(host, base),
            }
        }
        self.shapes.get_mut(shape).search = search;
        if made < min || freed_capacity.victims.is_empty() {
            return false;
        }
        self.preempt(now, shape, freed_capacity, plan);
        true
    }

    /// Adds one preemption for each victim to the plan. For a gang, one member is enough.
    fn preempt(
        &mut self,
        now: Millis,
        shape: ShapeId,
        freed_capacity: FreedCapacity,
        plan: &mut Plan,
    ) {
        for task in &freed_capacity.evicted {
            if let Some(held) = self.held.get_mut(task) {
                held.is_stopping = true;
            }
        }
        plan.victims.extend(
            freed_capacity.victims.iter().filter_map(|victim| victim.tasks.first().copied()),
        );
        let requester = Requester::for_task(shape, self.shapes.get(shape));
        self.reserved.retain(|hold| hold.shape != shape);
        self.reserved.push(Reservation {
            shape,
            requester,
            hosts: freed_capacity.hosts,
            until: Some(now + PREEMPTION_HOLD_MS),
        });
    }

    /// Returns the host where making room for one task does the least harm, with the victims. Hosts
    /// that already have room are not considered.
    fn cheapest_host(
        &mut self,
        shape: ShapeId,
        min: usize,
        freed_capacity: &FreedCapacity,
        gate: &mut dyn Gate,
    ) -> Option<(HostId, Vec<Victim>)> {
        let mut best: Option<(Cost, HostId, Vec<Victim>)> = None;
        let nodes: Vec<Arc<str>> = self.preemptible.keys().cloned().collect();
        for node_id in nodes {
            self.probes += 1;
            let Some(host) = self.hosts.find(&node_id) else { continue };
            let Some(victims) = self.victims_on(host, shape, min, freed_capacity) else { continue };
            let priority = victims.iter().map(|victim| victim.priority).max().unwrap_or(i32::MIN);
            let cost = (priority, victims.iter().map(|victim| victim.tasks.len()).sum(), node_id);
            if best.as_ref().is_none_or(|(least, ..)| cost < *least) && gate.is_reachable(&cost.2) {
                best = Some((cost, host, victims));
            }
        }
        best.map(|(_, host, victims)| (host, victims))
    }

    /// Returns the victims that must leave the host to fit one more task of the shape. Returns
    /// `None` if even all of them would not be enough.
    fn victims_on(
        &self,
        host: HostId,
        shape: ShapeId,
        min: usize,
        freed_capacity: &FreedCapacity,
    ) -> Option<Vec<Victim>> {
        let entry = self.hosts.get(host);
        let mut empty = entry.node.clone();
        empty.set_allocated(Default::default());
        let task = &self.shapes.get(shape).task;
        if !entry.reachable
            || !fits(&self.reserved, self.requester(shape).as_ref(), host, task, &empty)
        {
            return None;
        }
        let preemptible = self.preemptible.get(&entry.id)?;
        let mut candidates: Vec<Victim> = Vec::new();
        let mut seen = BTreeSet::new();
        for task in preemptible.iter().filter(|task| !freed_capacity.evicted.contains(task)) {
            let Some(victim) = self.victim(*task) else { continue };
            if victim.tasks.first().is_some_and(|first| seen.insert(*first))
                && self.may_preempt(shape, min, &victim, freed_capacity)
            {
                candidates.push(victim);
            }
        }
        candidates.sort_by_key(Victim::harm);
        let fits_without = |victims: &[Victim]| {
            let mut node = entry.node.clone();
            let mut freed = Usage::default();
            let held = victims
                .iter()
                .flat_map(|victim| &victim.tasks)
                .filter_map(|task| self.held.get(task));
            for held in held.filter(|held| held.node_id == entry.id) {
                freed.add(held.usage);
                node.gpus
                    .iter_mut()
                    .filter(|gpu| held.gpu_ids.contains(&gpu.id))
                    .for_each(|gpu| gpu.is_taken = false);
            }
            fits_with(task, node, freed)
        };
        let mut chosen: Vec<Victim> = Vec::new();
        for victim in candidates {
            if fits_without(&chosen) {
                break;
            }
            chosen.push(victim);
        }
        if !fits_without(&chosen) {
            return None;
        }
        for at in (0..chosen.len()).rev() {
            let spared = chosen.remove(at);
            if !fits_without(&chosen) {
                chosen.insert(at, spared);
            }
        }
        Some(chosen)
    }

    /// Returns the task or its gang as a victim. Returns `None` if it may not be preempted or is
    /// stopping.
    fn victim(&self, task: u64) -> Option<Victim> {
        let held = self.held.get(&task)?;
        let mut tasks = match held.gang {
            Some(job) => self.gangs.busy(job),
            None => vec![task],
        };
        tasks.retain(|task| self.held.contains_key(task));
        let held: Vec<_> = tasks.iter().filter_map(|task| self.held.get(task)).collect();
        if held.iter().any(|held| held.is_stopping || !held.is_leased || !held.preemptible) {
            return None;
        }
        let priority = held.iter().map(|held| held.priority).max()?;
        let age = std::cmp::Reverse(held.iter().map(|held| held.epoch).min()?);
        Some(Victim { priority, tasks, age })
    }

    fn may_preempt(
        &self,
        shape: ShapeId,
        min: usize,
        victim: &Victim,
        freed_capacity: &FreedCapacity,
    ) -> bool {
        let entry = self.shapes.get(shape);
        let Some(held) = victim.tasks.first().and_then(|task| self.held.get(task)) else {
            return false;
        };
        if held.queue == entry.queue {
            return victim.priority < entry.priority;
        }
        let (Some(mine), Some(theirs)) =
            (self.queues.get(&entry.queue), self.queues.get(&held.queue))
        else {
            return false;
        };
        let mut more = Usage::default();
        (0..min).for_each(|_| more.add(Usage::task(&entry.demand)));
        let mut less = freed_capacity.freed.get(&held.queue).copied().unwrap_or_default();
        victim
            .tasks
            .iter()
            .filter_map(|task| self.held.get(task))
            .for_each(|held| less.add(held.usage));
        let capacity = self.hosts.capacity();
        mine.share_with(&capacity, more, Usage::default())
            <= theirs.share_with(&capacity, Usage::default(), less)
    }

    fn simulate_eviction(
        &mut self,
        _host: HostId,
        victims: Vec<Victim>,
        freed_capacity: &mut FreedCapacity,
    ) {
        for victim in victims {
            for task in &victim.tasks {
                let Some(held) = self.held.get(task) else { continue };
                freed_capacity.freed.entry(held.queue.clone()).or_default().add(held.usage);
                freed_capacity.evicted.insert(*task);
                if let Some(host) = self.hosts.find(&held.node_id) {
                    let base = self.hosts.simulate_without(host, held.usage);
                    freed_capacity.steps.push(Step::Emptied(host, base));
                }
            }
            freed_capacity.victims.push(victim);
        }
    }

    /// Records that the preemption of the task failed, so that it can be chosen again.
    pub(crate) fn cancel_preemption(&mut self, task: u64) {
        let gang = self.held.get(&task).and_then(|held| held.gang);
        let tasks = gang.map_or_else(|| vec![task], |job| self.gangs.busy(job));
        for task in tasks {
            if let Some(held) = self.held.get_mut(&task) {
                held.is_stopping = false;
            }
        }
    }

    /// Returns the lease epoch of a task that holds a lease.
    pub(crate) fn epoch_of(&self, task: u64) -> Option<u64> {
        self.held.get(&task).filter(|held| held.is_leased).map(|held| held.epoch)
    }
}

/// Returns whether one more task fits the node after `freed` was released.
fn fits_with(task: &raftgrid_proto::v1::Task, mut node: Node, freed: Usage) -> bool {
    let allocated = node.get_allocated().clone();
    let mut left = Usage {
        tasks: 0,
        slots: u64::from(allocated.slots),
        gpus: u64::from(allocated.gpus),
        cpu_milli: allocated.cpu_milli,
        memory_bytes: allocated.memory_bytes,
    };
    left.subtract(freed);
    node.set_allocated(left.resources());
    predicates::has_room(task, &node).is_ok()
}
