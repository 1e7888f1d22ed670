//! The nodes that a waiting task avoids: those of its failures, and the black holes of its job.

use raftgrid_proto::v1::{BlackHole, Node, TaskRow};

use crate::deadlocks;
use crate::view::{Avoided, View};

/// Returns the nodes on which attempts of the task failed, the newest last, and then those that its
/// job bars at this cluster time.
pub(super) fn avoided_nodes(view: &View, task: &TaskRow, cluster_ms: u64) -> Vec<Avoided> {
    if task.gang.is_some() {
        return avoided_by_gang(view, task, cluster_ms);
    }
    let mut nodes = view.failed_nodes(task.sequence).to_vec();
    for hole in barred_nodes(view, task.job_sequence, cluster_ms) {
        let node_id = hole.node_id.clone();
        nodes.retain(|node| node.node_id != node_id);
        nodes.push(Avoided { node_id, times: hole.failures, is_barred: true });
    }
    nodes
}

/// A gang needs all its nodes unless another one is free, so it never waits for one.
fn avoided_by_gang(view: &View, member: &TaskRow, cluster_ms: u64) -> Vec<Avoided> {
    let holes = black_holes(view, member.job_sequence, cluster_ms);
    if holes.is_empty() || view.spare_nodes(member).next().is_none() {
        return Vec::new();
    }
    let avoided =
        |hole: &BlackHole| Avoided { node_id: hole.node_id.clone(), times: 1, is_barred: false };
    holes.into_iter().map(avoided).collect()
}

/// A job that needs several tasks at once bars no node if the others are too small for it. Its
/// running tasks wait for the missing one, so they would never make room.
pub(super) fn barred_nodes(view: &View, job: u64, cluster_ms: u64) -> Vec<&BlackHole> {
    let holes = black_holes(view, job, cluster_ms);
    let is_allowed = |node: &Node| holes.iter().all(|hole| hole.node_id != node.node_id);
    if holes.is_empty() || deadlocks::lacks_a_worker(view, job, &is_allowed) {
        return Vec::new();
    }
    holes
}

pub(super) fn black_holes(view: &View, job: u64, cluster_ms: u64) -> Vec<&BlackHole> {
    let holes = view.jobs.get(&job).into_iter().flat_map(|job| &job.row.black_holes);
    holes.filter(|hole| cluster_ms < hole.barred_until_ms).collect()
}
