//! Plans which waiting task goes to which node. The planner does no I/O and does not propose
//! anything: the scheduler feeds it rows and proposes its plans, and a benchmark feeds it ten
//! thousand nodes and a million tasks.
//!
//! **Order.** The queue with the smallest weighted dominant share is served first. Within a queue,
//! tasks are ordered by rank: priority with ageing, then age.
//!
//! **Shapes.** Tasks with equal requirements have the same *shape*. One failed search answers for
//! all of them until a node improves.
//!
//! **Sweeps.** A *sweep* tries the first task of every shape. It can take several calls of `plan`,
//! and it ends when all shapes were tried. A task that cannot be placed therefore never blocks the
//! others.
//!
//! **Gangs.** All members of a gang are placed together or not at all. A gang that starts again
//! returns to its nodes, as far as they can take it.
//!
//! **Reservations.** If the first task of a sweep has waited too long for room, nodes are reserved
//! for it. A gang gets its reservation immediately. Only one such reservation exists at a time, so
//! two gangs cannot each block half of the nodes. Work of higher priority ignores it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftgrid_proto::v1::{Node, Queue, TaskRow};

use super::gangs::Gangs;
use super::hosts::{HostId, Hosts, SearchResult, Undo, Usage};
use super::places::in_rank_order;
use super::reserved_nodes::Reservation;
use super::shapes::{Rank, Shape, ShapeId, Shapes, rank};
use super::share::{Queues, Share};
use super::spread::{SpreadIndex, Tag, tags};
use crate::limits::{HOLD_AFTER_MS, HOSTS_REINDEXED_MAX, PASS_PROBES_MAX};
use crate::types::Millis;
use crate::view::Avoided;

/// What the planner asks its caller.
pub trait Gate {
    /// Returns whether the leader hears from the node.
    fn is_reachable(&mut self, node_id: &str) -> bool;
    /// Returns whether a command may be proposed for the task now. If not, the planner drops the
    /// task until it is added again.
    fn admits(&mut self, task: u64) -> bool;
}

/// Tasks to assign together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Sequence of the gang's job. `None`: a single task.
    pub gang: Option<u64>,
    /// (task sequence, node id).
    pub tasks: Vec<(u64, String)>,
}

/// The result of one call of `plan`.
#[derive(Debug, Default)]
pub struct Plan {
    /// Tasks to assign. If an assignment fails, the caller must call `release` for its tasks.
    pub placements: Vec<Placement>,
    /// Tasks that the gate did not admit. They are no longer queued.
    pub not_admitted: Vec<u64>,
    /// Tasks to preempt.
    pub victims: Vec<u64>,
    /// Whether another call could place more tasks now.
    pub more: bool,
}

/// The resources of a task that holds a lease or is being assigned.
#[derive(Debug)]
pub(super) struct Allocation {
    pub(super) node_id: Arc<str>,
    pub(super) usage: Usage,
    pub(super) queue: Arc<str>,
    pub(super) priority: i32,
    pub(super) preemptible: bool,
    pub(super) gang: Option<u64>,
    /// Whether the rows show the lease.
    pub(super) is_leased: bool,
    pub(super) is_stopping: bool,
    pub(super) epoch: u64,
    pub(super) gpu_ids: Vec<String>,
    tags: Vec<Tag>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Planner {
    pub(super) hosts: Hosts,
    pub(super) shapes: Shapes,
    pub(super) queues: Queues,
    pub(super) gangs: Gangs,
    pub(super) spread: SpreadIndex,
    /// Queued tasks with their position.
    pub(super) waiting: BTreeMap<u64, (Rank, ShapeId)>,
    pub(super) held: BTreeMap<u64, Allocation>,
    /// Preemptible tasks with a lease, by node.
    pub(super) preemptible: BTreeMap<Arc<str>, BTreeSet<u64>>,
    pub(super) reserved: Vec<Reservation>,
    /// Whether something changed since the sweep began, so that another sweep must follow.
    pub(super) stale: bool,
    sweeping: bool,
    /// Time of the last call of `plan`.
    pub(super) planned_at: Millis,
    /// When blocked tasks may return to nodes on which they failed twice.
    return_times: BTreeSet<Millis>,
    pub(super) probes: usize,
}

impl Planner {
    /// Stores the node's current row with the newest loads. `reachable` tells whether the leader
    /// hears from the node.
    pub fn put_node(&mut self, node: &Node, reachable: bool) {
        self.hosts.put(node, reachable);
        self.stale = true;
    }

    pub fn remove_node(&mut self, node_id: &str) {
        if let Some(host) = self.hosts.find(node_id) {
            for hold in &mut self.reserved {
                hold.hosts.remove(&host);
            }
        }
        self.hosts.remove(node_id);
    }

    /// Stores the settings of a queue. `None`: the queue was deleted.
    pub fn put_queue(&mut self, name: &str, settings: Option<Queue>) {
        self.queues.set(name, settings);
        self.stale = true;
    }

    /// Queues a task that waits for a node.
    pub(crate) fn add(&mut self, row: &TaskRow, avoided: &[Avoided]) {
        let task = row.sequence;
        self.remove(task);
        let shape = self.shapes.for_task(row, avoided);
        self.stale = true;
        if let Some((job, min)) = self.shapes.get(shape).gang {
            self.gangs.add(job, min, task, row, shape);
            self.requeue_gang(job);
        } else {
            self.enqueue(task, rank(row), shape);
        }
    }

    /// Like `add`, for a task without failed attempts. For benchmarks and embedders.
    pub fn add_task(&mut self, row: &TaskRow) {
        self.add(row, &[]);
    }

    /// Records a gang member that cannot be placed yet. The other members wait for it.
    pub(crate) fn wait_for(&mut self, job: u64, min: u32, task: u64) {
        self.gangs.wait_for(job, min, task);
        self.requeue_gang(job);
    }

    /// Removes the task from the queue.
    pub fn remove(&mut self, task: u64) {
        self.dequeue(task);
        if let Some(job) = self.gangs.remove(task) {
            self.requeue_gang(job);
        }
    }

    fn enqueue(&mut self, task: u64, rank: Rank, shape: ShapeId) {
        self.waiting.insert(task, (rank, shape));
        self.change_shape(shape, |entry| {
            entry.waiting.insert(rank);
        });
    }

    fn dequeue(&mut self, task: u64) {
        let Some((rank, shape)) = self.waiting.remove(&task) else { return };
        self.change_shape(shape, |entry| {
            entry.waiting.remove(&rank);
        });
    }

    /// Changes a shape's queued tasks and updates its queue.
    fn change_shape(&mut self, shape: ShapeId, change: impl FnOnce(&mut Shape)) {
        let entry = self.shapes.get_mut(shape);
        let before = entry.waiting.first().copied();
        change(entry);
        let after = entry.waiting.first().copied();
        if before == after {
            return;
        }
        let queue = if before.is_some() {
            self.queues.known(&entry.queue)
        } else {
            self.queues.entry(&entry.queue)
        };
        if let Some(rank) = before {
            queue.heads.remove(&(rank, shape));
        }
        match after {
            Some(rank) => {
                queue.heads.insert((rank, shape));
                self.shapes.mark_active(shape);
            }
            None => {
                entry.blocked_since = None;
                let of_gang = entry.gang.is_some();
                self.release_reservation(shape);
                // A gang's shape is in use as long as the gang has members.
                if !of_gang {
                    self.shapes.mark_idle(shape);
                }
            }
        }
    }

    /// Queues the gang if none of its members is busy and enough of them are ready. Otherwise
    /// removes it from the queue.
    fn requeue_gang(&mut self, job: u64) {
        let (first, shapes) = self.gangs.take_unit(job);
        if let Some(first) = first {
            self.dequeue(first);
        }
        shapes.into_iter().for_each(|shape| self.shapes.mark_idle(shape));
        if let Some((first, rank, shape)) = self.gangs.make_unit(job) {
            self.enqueue(first, rank, shape);
        }
    }

    /// Records that the task holds a lease, as its row shows.
    pub fn hold(&mut self, row: &TaskRow) {
        let task = row.sequence;
        self.remove(task);
        self.release(task);
        let mut held = allocation_of(row);
        held.is_leased = true;
        self.keep(task, held);
        if let Some(gang) = row.gang.as_ref() {
            self.wait_for(row.job_sequence, gang.min_members, task);
        }
    }

    fn keep(&mut self, task: u64, held: Allocation) {
        self.queues.entry(&held.queue).held.add(held.usage);
        self.spread.add(&held.tags, &held.node_id);
        if held.preemptible {
            self.preemptible.entry(held.node_id.clone()).or_default().insert(task);
        }
        self.held.insert(task, held);
    }

    /// Releases the resources of a task that ended or was not assigned after all.
    pub fn release(&mut self, task: u64) {
        let Some(held) = self.held.remove(&task) else { return };
        self.queues.entry(&held.queue).held.subtract(held.usage);
        self.spread.remove(&held.tags, &held.node_id);
        self.stale = true;
        if let Some(preemptible) = self.preemptible.get_mut(&held.node_id) {
            preemptible.remove(&task);
            if preemptible.is_empty() {
                self.preemptible.remove(&held.node_id);
            }
        }
        if !held.is_leased
            && let Some(host) = self.hosts.find(&held.node_id)
        {
            self.hosts.release(host, held.usage);
        }
    }

    /// Returns whether the task is being assigned.
    pub(crate) fn is_underway(&self, task: u64) -> bool {
        self.held.get(&task).is_some_and(|held| !held.is_leased)
    }

    /// Returns whether another call of `plan` could place a task.
    pub fn has_work(&self) -> bool {
        (self.stale || self.sweeping) && !self.waiting.is_empty()
    }

    /// Returns when the next reservation expires, or when a blocked task may get one or may return
    /// to a node.
    pub(crate) fn next_wake(&self) -> Option<Millis> {
        let ends = self.reserved.iter().filter_map(|hold| hold.until);
        let heads = self.queues.iter().filter_map(|(_, queue)| queue.heads.first());
        let blocked = heads.filter_map(|(_, shape)| {
            let reserved = self.reserved.iter().any(|hold| hold.shape == *shape);
            self.shapes
                .get(*shape)
                .blocked_since
                .filter(|_| !reserved)
                .map(|since| since + HOLD_AFTER_MS)
        });
        // Times up to the last plan are ignored: that plan already considered them.
        ends.chain(blocked)
            .chain(self.return_times.first().copied())
            .filter(|at| *at > self.planned_at)
            .min()
    }

    /// Ends expired reservations, and starts a new sweep if a blocked task may get one.
    pub(crate) fn on_time(&mut self, now: Millis) {
        let over: Vec<ShapeId> = self
            .reserved
            .iter()
            .filter(|hold| hold.until.is_some_and(|until| until <= now))
            .map(|hold| hold.shape)
            .collect();
        for shape in over {
            self.release_reservation(shape);
        }
        if self.next_wake().is_some_and(|at| at <= now) {
            self.stale = true;
        }
        self.return_times.retain(|at| *at > now);
    }

    /// Continues the current sweep or starts a new one. Makes at most `limit` placements and takes
    /// about one millisecond.
    pub fn plan(&mut self, now: Millis, limit: usize, gate: &mut dyn Gate) -> Plan {
        let mut plan = Plan::default();
        self.planned_at = now;
        let all_indexed = self.hosts.reindex_dirty(HOSTS_REINDEXED_MAX);
        self.probes = 0;
        if !self.sweeping {
            self.begin_sweep();
        }
        // Nodes that are not indexed yet may fit a task, so another sweep must follow.
        self.stale |= !all_indexed;
        let capacity = self.hosts.capacity();
        let mut turns: BTreeSet<(Share, String)> = self
            .queues
            .iter()
            .filter(|(_, queue)| queue.next().is_some())
            .map(|(name, queue)| (queue.share(&capacity), name.to_owned()))
            .collect();
        let mut placed = 0;
        while let Some((_, name)) = turns.pop_first() {
            if placed >= limit || self.probes >= PASS_PROBES_MAX {
                plan.more = true;
                return plan;
            }
            let Some((rank, shape)) = self.queues.known(&name).next() else { continue };
            match self.attempt(now, shape, gate, &mut plan) {
                Attempt::Placed(tasks) => placed += tasks,
                Attempt::NotAdmitted => {}
                Attempt::Unfinished => {
                    plan.more = true;
                    return plan;
                }
                Attempt::Blocked => self.queues.known(&name).at = Some((rank, shape)),
            }
            self.probes += 1;
            let queue = self.queues.known(&name);
            if queue.next().is_some() {
                // The only queue with work is always next, whatever its share.
                let share = if turns.is_empty() { 0 } else { queue.share(&capacity) };
                turns.insert((share, name));
            }
        }
        self.sweeping = false;
        plan.more = self.has_work();
        plan
    }

    fn begin_sweep(&mut self) {
        self.sweeping = true;
        self.stale = false;
        self.queues.iter_mut().for_each(|queue| queue.at = None);
    }

    /// Tries to place the first task or gang of the shape.
    fn attempt(
        &mut self,
        now: Millis,
        shape: ShapeId,
        gate: &mut dyn Gate,
        plan: &mut Plan,
    ) -> Attempt {
        let entry = self.shapes.get(shape);
        let tasks = match (entry.gang, entry.waiting.first()) {
            (Some((job, _)), _) => self.gangs.members(job),
            (None, Some((_, task))) => return self.attempt_one(now, shape, *task, gate, plan),
            (None, None) => return Attempt::Blocked,
        };
        let entry = self.shapes.get(shape);
        let (gang, min) = entry.gang.map_or((None, 1), |(job, min)| (Some(job), min as usize));
        let chosen = self.choose_for(shape, tasks.len(), gate);
        if chosen.len() < min {
            chosen.into_iter().rev().for_each(|choice| self.hosts.undo(choice.undo));
            self.blocked(now, shape, min, gate, plan);
            return Attempt::Blocked;
        }
        let not_admitted: Vec<u64> =
            tasks.iter().copied().filter(|task| !gate.admits(*task)).collect();
        if !not_admitted.is_empty() {
            chosen.into_iter().rev().for_each(|choice| self.hosts.undo(choice.undo));
            // The search may have passed the hosts that are released here, so it must start over.
            self.shapes.get_mut(shape).search = Default::default();
            not_admitted.iter().for_each(|task| self.remove(*task));
            plan.not_admitted.extend(not_admitted);
            return Attempt::NotAdmitted;
        }
        let hosts = Vec::from_iter(chosen.iter().map(|choice| (choice.host, choice.former_rank)));
        let mut placed = Vec::with_capacity(chosen.len());
        for (task, host) in tasks.iter().zip(in_rank_order(&hosts)) {
            placed.push((*task, self.hosts.get(host).id.clone()));
        }
        self.commit(shape, gang, &placed);
        let count = placed.len();
        let tasks = placed.into_iter().map(|(task, node_id)| (task, node_id.to_string())).collect();
        plan.placements.push(Placement { gang, tasks });
        Attempt::Placed(count)
    }

    /// Like `attempt`, for a single task.
    fn attempt_one(
        &mut self,
        now: Millis,
        shape: ShapeId,
        task: u64,
        gate: &mut dyn Gate,
        plan: &mut Plan,
    ) -> Attempt {
        let entry = self.shapes.get(shape);
        let usage = Usage::task(&entry.demand);
        let admitted = self.queues.known(&entry.queue).admits(&entry.demand, 1).is_ok();
        let found = if admitted {
            self.choose_within(PASS_PROBES_MAX, shape, gate)
        } else {
            SearchResult::NoFit
        };
        let host = match found {
            SearchResult::Host(host) => host,
            SearchResult::NoFit => {
                self.blocked(now, shape, 1, gate, plan);
                return Attempt::Blocked;
            }
            SearchResult::Unfinished => return Attempt::Unfinished,
        };
        if !gate.admits(task) {
            self.remove(task);
            plan.not_admitted.push(task);
            return Attempt::NotAdmitted;
        }
        self.hosts.take(host, usage);
        let node_id = self.hosts.get(host).id.clone();
        plan.placements.push(Placement { gang: None, tasks: vec![(task, node_id.to_string())] });
        self.commit(shape, None, &[(task, node_id)]);
        Attempt::Placed(1)
    }

    /// Chooses hosts for up to `limit` tasks of the shape and counts the tasks in. The former hosts
    /// of a gang come first, so that no other member takes their room.
    fn choose_for(&mut self, shape: ShapeId, limit: usize, gate: &mut dyn Gate) -> Vec<Choice> {
        let usage = Usage::task(&self.shapes.get(shape).demand);
        let mut chosen = Vec::new();
        let whole = self.shapes.get(shape).gang.map_or(1, |(_, min)| min as usize);
        let kept = (whole > 1).then(|| self.shapes.get(shape).search);
        let gang = self.shapes.get(shape).gang;
        let mut places =
            gang.map(|(job, _)| self.gangs.places(job)).unwrap_or_default().into_iter();
        while chosen.len() < limit {
            let entry = self.shapes.get(shape);
            let queue = self.queues.known(&entry.queue);
            if queue.admits(&entry.demand, chosen.len() as u64 + 1).is_err() {
                break;
            }
            let former = places
                .find_map(|place| Some((self.former_host(shape, &place, gate)?, Some(place.rank))));
            let found = former.or_else(|| Some((self.choose(shape, gate)?, None)));
            let Some((host, former_rank)) = found else { break };
            chosen.push(Choice { host, former_rank, undo: self.hosts.take(host, usage) });
        }
        if let Some(kept) = kept.filter(|_| chosen.len() < whole && !chosen.is_empty()) {
            // The caller undoes these choices, so the search returns to where it began.
            self.shapes.get_mut(shape).search = kept;
        }
        chosen
    }

    /// Records the chosen placements as planned.
    fn commit(&mut self, shape: ShapeId, gang: Option<u64>, placed: &[(u64, Arc<str>)]) {
        let entry = self.shapes.get_mut(shape);
        entry.blocked_since = None;
        let template = Allocation {
            gpu_ids: Vec::new(),
            node_id: Arc::default(),
            usage: Usage::task(&entry.demand),
            queue: entry.queue.clone(),
            priority: entry.priority,
            // Unknown until the task's row shows the lease.
            preemptible: false,
            gang,
            is_leased: false,
            is_stopping: false,
            epoch: 0,
            tags: if entry.needs_scoring { tags(&entry.task) } else { Vec::new() },
        };
        for (task, node_id) in placed {
            self.dequeue(*task);
            let held = Allocation {
                node_id: node_id.clone(),
                tags: template.tags.clone(),
                queue: template.queue.clone(),
                gpu_ids: Vec::new(),
                ..template
            };
            self.keep(*task, held);
        }
        if let Some(job) = gang {
            self.gangs.forget_unit(job);
            placed.iter().for_each(|(task, _)| {
                self.gangs.underway(job, *task);
            });
        }
        self.release_reservation(shape);
    }

    /// Handles a task or gang that fits nowhere: preempts other work for it or reserves nodes.
    fn blocked(
        &mut self,
        now: Millis,
        shape: ShapeId,
        min: usize,
        gate: &mut dyn Gate,
        plan: &mut Plan,
    ) {
        let entry = self.shapes.get_mut(shape);
        if entry.blocked_since.is_none() && entry.avoided.iter().any(|node| node.times > 1) {
            self.return_times.insert(now + HOLD_AFTER_MS);
        }
        let since = *entry.blocked_since.get_or_insert(now);
        let quota_is_full = {
            let entry = self.shapes.get(shape);
            self.queues.entry(&entry.queue).admits(&entry.demand, min as u64).is_err()
        };
        if quota_is_full {
            self.release_reservation(shape);
            return;
        }
        if self.reserved.iter().any(|hold| hold.shape == shape && hold.until.is_some()) {
            return;
        }
        if self.make_room(now, shape, min, gate, plan) {
            return;
        }
        let entry = self.shapes.get(shape);
        if entry.gang.is_some() || now >= since + HOLD_AFTER_MS {
            self.reserve(shape, min);
        }
    }
}

/// A host for a member of a gang.
struct Choice {
    host: HostId,
    former_rank: Option<usize>,
    undo: Undo,
}

enum Attempt {
    /// The number of tasks placed.
    Placed(usize),
    NotAdmitted,
    Blocked,
    /// The pass reached its limit before the search ended.
    Unfinished,
}

fn allocation_of(row: &TaskRow) -> Allocation {
    let task = row.get_task();
    let mut demand = task.get_spec().get_resources().clone();
    demand.slots = demand.slots.max(1);
    Allocation {
        node_id: task.assigned_node_id.as_str().into(),
        usage: Usage::task(&demand),
        queue: task.queue.as_str().into(),
        priority: task.get_spec().priority,
        preemptible: task.get_spec().preemptible,
        gang: row.gang.as_ref().map(|_| row.job_sequence),
        is_leased: true,
        is_stopping: task.phase == raftgrid_proto::v1::Phase::PHASE_STOPPING,
        epoch: row.open_epoch,
        gpu_ids: task.gpu_ids.to_vec(),
        tags: tags(task),
    }
}
