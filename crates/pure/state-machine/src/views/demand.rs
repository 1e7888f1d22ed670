//! What the waiting tasks need, for autoscalers.

use std::collections::BTreeMap;

use raftgrid_proto::v1::{Phase, Task, TaskStatus};

use crate::attributes::wanted;
use crate::keys;
use crate::limits::{DEMAND_SHAPES_MAX, DEMAND_TASKS_MAX};
use crate::read;
use crate::rows::{Rows, RowsError, Table};

/// What a node must have for a task.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shape {
    pub queue: String,
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    pub gpus: u32,
    /// For people, separated by semicolons.
    pub constraints: String,
}

impl Shape {
    fn of(task: &Task) -> Self {
        let spec = task.get_spec();
        let resources = task.get_spec().get_resources();
        let constraints: Vec<String> =
            spec.constraints.iter().map(|it| format!("{} {}", it.key, wanted(it))).collect();
        Self {
            queue: task.queue.clone(),
            cpu_milli: resources.cpu_milli,
            memory_bytes: resources.memory_bytes,
            gpus: resources.gpus,
            constraints: constraints.join("; "),
        }
    }
}

/// Counts the tasks that wait only for a node. Leaves out those beyond `DEMAND_TASKS_MAX` and
/// `DEMAND_SHAPES_MAX`.
pub fn demand(rows: &dyn Rows) -> Result<BTreeMap<Shape, u64>, RowsError> {
    let prefix = [TaskStatus::PENDING as u8];
    let mut sequences = Vec::new();
    rows.scan(Table::TaskByStatus, &prefix, &keys::after_prefix(&prefix), &mut |key, _| {
        sequences.extend(key.get(prefix.len()..).and_then(keys::first_number));
        sequences.len() < DEMAND_TASKS_MAX
    })?;
    let mut counts = BTreeMap::new();
    for sequence in sequences {
        let Some(task) = read::task(rows, sequence)?.map(|mut row| row.take_task()) else {
            continue;
        };
        let shape = Shape::of(&task);
        let has_room = counts.len() < DEMAND_SHAPES_MAX || counts.contains_key(&shape);
        if task.phase == Phase::PHASE_QUEUED && has_room {
            *counts.entry(shape).or_default() += 1;
        }
    }
    Ok(counts)
}
