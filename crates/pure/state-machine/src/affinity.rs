//! Enforces hard anti-affinities within a node: a task never shares a node with a task that it must
//! keep away from, even if two leaders plan at once. All other affinities are up to the scheduler.

use raftgrid_proto::v1::{Affinity, Task, TaskRow};

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::reply::precondition;

/// Returns whether the affinity is about `other`.
fn selects(affinity: &Affinity, other: &Task) -> bool {
    if !affinity.job_id.is_empty() {
        return other.job_id == affinity.job_id;
    }
    let label = affinity.get_label();
    other.get_spec().labels.iter().any(|other| other.key == label.key && other.value == label.value)
}

/// Returns an error if the node has a task that this one must keep away from.
pub(crate) fn guard(machine: &Machine<'_>, row: &TaskRow, node_id: &str) -> Result<(), Fault> {
    let task = row.get_task();
    let within_node = |affinity: &&Affinity| matches!(affinity.over.as_str(), "" | "node");
    let required =
        task.get_spec().affinities.iter().filter(|affinity| affinity.hard && affinity.anti);
    let required: Vec<&Affinity> = required.filter(within_node).collect();
    if required.is_empty() {
        return Ok(());
    }
    for other in read::tasks_of_node(&machine.rows, node_id)? {
        if required.iter().any(|affinity| selects(affinity, other.get_task())) {
            let id = &task.task_id;
            let other = &other.get_task().task_id;
            return Err(precondition(format!(
                "node {node_id} cannot take task {id}: it must keep away from {other}"
            )));
        }
    }
    Ok(())
}
