//! Which GPUs of a node a task can get. Each card must satisfy the task's constraints by itself.

use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::{Constraint, Gpu, Node, Task, TaskStatus};

use crate::attributes::{is_about_gpus, matches, value_of_gpu};

fn constraints<'a>(task: &'a Task, node: &'a Node) -> impl Iterator<Item = &'a Constraint> {
    task.get_spec().constraints.iter().filter(|constraint| is_about_gpus(node, constraint))
}

/// Returns the cards that satisfy all constraints of the task.
pub(crate) fn suitable<'a>(task: &'a Task, node: &'a Node) -> impl Iterator<Item = &'a Gpu> {
    node.gpus.iter().filter(|gpu| {
        constraints(task, node).all(|it| matches(it, Some(&value_of_gpu(gpu, &it.key))))
    })
}

/// Returns how many suitable cards the node has, or `None` if the task takes any.
pub(crate) fn count_suitable(task: &Task, node: &Node) -> Option<u64> {
    constraints(task, node).next().map(|_| suitable(task, node).count() as u64)
}

fn usable<'a>(task: &'a Task, node: &'a Node) -> impl Iterator<Item = &'a Gpu> {
    suitable(task, node).filter(|gpu| gpu.problem().is_none())
}

/// Returns how many suitable cards are free and have no problem, or `None` if the task can take
/// any card.
///
/// The planner changes only the number in `allocated`. What it adds or removes counts as suitable.
pub(crate) fn count_free(task: &Task, node: &Node) -> Option<u64> {
    let has_problems = node.gpus.iter().any(|gpu| gpu.problem().is_some());
    if !has_problems && constraints(task, node).next().is_none() {
        return None;
    }
    let all = usable(task, node).count() as u64;
    let free = usable(task, node).filter(|gpu| !gpu.is_taken).count() as u64;
    let taken = node.gpus.iter().filter(|gpu| gpu.is_taken).count() as u64;
    Some((free + taken).saturating_sub(node.get_allocated().gpus.into()).min(all))
}

/// Returns the ids of the cards for a new attempt. The smallest come first, so that large ones stay
/// free. The ranks of a job wait for the slowest card, so one model is better than a mix.
pub(crate) fn choose(task: &Task, node: &Node, prefers_one_model: bool) -> Vec<String> {
    let wanted = task.get_spec().get_resources().gpus as usize;
    let mut free: Vec<&Gpu> = usable(task, node).filter(|gpu| !gpu.is_taken).collect();
    free.sort_by_key(|gpu| gpu.memory_bytes);
    let like = |gpu: &&Gpu| Vec::from_iter(free.iter().copied().filter(|it| it.model == gpu.model));
    let equal = free.iter().map(like).find(|cards| prefers_one_model && cards.len() >= wanted);
    equal.unwrap_or(free).iter().take(wanted).map(|gpu| gpu.id.clone()).collect()
}

/// Marks the cards with these ids as taken or free.
pub(crate) fn mark(node: &mut Node, ids: &[String], is_taken: bool) {
    node.gpus
        .iter_mut()
        .filter(|gpu| ids.contains(&gpu.id))
        .for_each(|gpu| gpu.is_taken = is_taken);
}

/// Whether a task waits for a node without the GPUs that it takes if there are any. A trainer that
/// has run keeps its processor, because other hardware gives other bits.
pub(crate) fn waits_without(task: &Task) -> bool {
    let spec = task.get_spec();
    spec.gpus_if_any > 0
        && spec.get_resources().gpus == 0
        && task.status == TaskStatus::PENDING
        && (task.task_type != TRAIN || task.attempt == 0)
}
