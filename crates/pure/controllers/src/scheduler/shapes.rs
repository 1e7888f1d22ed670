//! Shapes: groups of waiting tasks with the same placement requirements. One failed search answers
//! for all tasks of a shape. Part of the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protobuf::Message;
use raftgrid_proto::v1::{Resources, Task, TaskRow, TaskSpec};

use super::hosts::Search;
use crate::limits::{AGEING_MS, IDLE_SHAPES_MAX};
use crate::types::Millis;
use crate::view::Avoided;

pub(super) type ShapeId = u64;

/// Position in the queue: (submission time, moved earlier by priority; sequence). Waiting for
/// `AGEING_MS` is worth one step of priority. All tasks age at the same speed, so the order of two
/// tasks never changes and the rank can be computed once.
pub(crate) type Rank = (i128, u64);

pub(crate) fn rank(row: &TaskRow) -> Rank {
    let credit = i128::from(row.get_task().get_spec().priority) * i128::from(AGEING_MS);
    (i128::from(row.submitted_at_ms) - credit, row.sequence)
}

/// The properties of a task that placement depends on.
#[derive(Debug)]
pub(super) struct Shape {
    /// A task with only the fields that placement reads. The task id is empty.
    pub(super) task: Task,
    pub(super) demand: Resources,
    pub(super) queue: Arc<str>,
    pub(super) priority: i32,
    /// For gangs: job sequence and minimum number of members. Such a shape has at most one queued
    /// entry, which represents the gang.
    pub(super) gang: Option<(u64, u32)>,
    /// Nodes on which attempts of the task failed.
    pub(super) avoided: Vec<Avoided>,
    /// Whether every node must be scored, because the task has preferences or a spread rule.
    pub(super) needs_scoring: bool,
    pub(super) waiting: BTreeSet<Rank>,
    pub(super) search: Search,
    /// Since when no node fits the first task of the shape.
    pub(super) blocked_since: Option<Millis>,
    /// Key in `Shapes::ids`.
    key: Vec<u8>,
}

#[derive(Debug, Default)]
pub(super) struct Shapes {
    by_id: BTreeMap<ShapeId, Shape>,
    ids: BTreeMap<Vec<u8>, ShapeId>,
    /// Shapes without queued tasks, the longest idle first. They are kept because their search
    /// state may be useful again.
    idle: BTreeSet<(u64, ShapeId)>,
    idle_since: BTreeMap<ShapeId, u64>,
    last: u64,
}

impl Shapes {
    pub(super) fn get(&self, shape: ShapeId) -> &Shape {
        self.by_id.get(&shape).expect("a shape exists while it has queued tasks")
    }

    pub(super) fn get_mut(&mut self, shape: ShapeId) -> &mut Shape {
        self.by_id.get_mut(&shape).expect("a shape exists while it has queued tasks")
    }

    pub(super) fn known(&self, shape: ShapeId) -> Option<&Shape> {
        self.by_id.get(&shape)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Shape> {
        self.by_id.values()
    }

    /// Returns the shape of a task, and creates it if necessary.
    pub(super) fn for_task(&mut self, row: &TaskRow, avoided: &[Avoided]) -> ShapeId {
        let key = key_of(row, avoided);
        if let Some(shape) = self.ids.get(&key) {
            return *shape;
        }
        self.last += 1;
        let shape = self.last;
        self.ids.insert(key.clone(), shape);
        self.by_id.insert(shape, new_shape(row, avoided, key));
        if row.gang.is_none() {
            self.mark_idle(shape);
        }
        shape
    }

    /// Records that the shape has queued tasks.
    pub(super) fn mark_active(&mut self, shape: ShapeId) {
        if let Some(since) = self.idle_since.remove(&shape) {
            self.idle.remove(&(since, shape));
        }
    }

    /// Records that the shape has no queued tasks. Deletes the longest idle shape if there are too
    /// many.
    pub(super) fn mark_idle(&mut self, shape: ShapeId) {
        self.last += 1;
        self.mark_active(shape);
        self.idle.insert((self.last, shape));
        self.idle_since.insert(shape, self.last);
        while self.idle.len() > IDLE_SHAPES_MAX {
            let Some((_, oldest)) = self.idle.pop_first() else { return };
            self.idle_since.remove(&oldest);
            if let Some(gone) = self.by_id.remove(&oldest) {
                self.ids.remove(&gone.key);
            }
        }
    }
}

fn needs_scoring(spec: &TaskSpec) -> bool {
    !spec.preferences.is_empty() || !spec.spread_over.is_empty()
}

/// Copies only the fields that placement reads.
fn placement_task(row: &TaskRow) -> Task {
    let task = row.get_task();
    let spec = task.get_spec();
    let needs_scoring = needs_scoring(spec);
    let kept = TaskSpec {
        resources: spec.resources.clone(),
        constraints: spec.constraints.clone(),
        preferred_nodes: spec.preferred_nodes.clone(),
        priority: spec.priority,
        image: spec.image.clone(),
        legacy_agents: spec.legacy_agents,
        preferences: spec.preferences.clone(),
        spread_over: spec.spread_over.clone(),
        labels: if needs_scoring { spec.labels.clone() } else { Default::default() },
        ..TaskSpec::default()
    };
    let mut placement_task =
        Task { task_type: task.task_type.clone(), queue: task.queue.clone(), ..Task::default() };
    // A node may run only the tasks of its owner.
    placement_task.principal.clone_from(&task.principal);
    if needs_scoring || row.gang.is_some() {
        placement_task.job_id = task.job_id.clone();
    }
    placement_task.set_spec(kept);
    placement_task
}

fn key_of(row: &TaskRow, avoided: &[Avoided]) -> Vec<u8> {
    let mut key = placement_task(row)
        .write_to_bytes()
        .expect("a message without required fields always encodes");
    if row.gang.is_some() {
        key.extend_from_slice(&row.job_sequence.to_be_bytes());
    }
    for node in avoided {
        key.push(0xff);
        key.push(node.times.min(2) as u8);
        key.push(node.is_barred.into());
        key.extend_from_slice(node.node_id.as_bytes());
    }
    key
}

fn new_shape(row: &TaskRow, avoided: &[Avoided], key: Vec<u8>) -> Shape {
    let task = placement_task(row);
    let mut demand = task.get_spec().get_resources().clone();
    demand.slots = demand.slots.max(1);
    Shape {
        demand,
        queue: task.queue.as_str().into(),
        priority: task.get_spec().priority,
        gang: row.gang.as_ref().map(|gang| (row.job_sequence, gang.min_members)),
        avoided: avoided.to_vec(),
        needs_scoring: needs_scoring(task.get_spec()),
        waiting: BTreeSet::new(),
        search: Search::default(),
        blocked_since: None,
        task,
        key,
    }
}
