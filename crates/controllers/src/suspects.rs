//! Tasks that probably end their nodes, for example because they use up the memory.
//!
//! A task is suspected of the loss of a node if the node was lost soon after the task had started
//! there, and hasn't come back. After two such nodes in a row, the task is held back. After the
//! third one, it fails.
//!
//! Nodes are also lost for other reasons, which must not fail a task:
//!
//! * Nodes that are restarted all the time don't count, because they are back.
//! * One outage can't explain three nodes: the third attempt starts `HELD_BACK_MS` after the loss
//!   of the second node.
//! * Trainers and gangs are never suspected. A train job must survive the loss of any number of
//!   nodes.

use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::{AttemptEnd, TaskRow};

use crate::limits::{HELD_BACK_MS, HELD_BACK_NODES, LAST_NODE_HELD_BACK_MS, SUDDEN_LOSS_MS};
use crate::step_context::StepContext;

/// Returns the nodes that the task has probably ended, the newest first. That of an open attempt is
/// among them if it is gone.
fn ended_nodes<'a>(context: &StepContext<'_>, is_reachable: &dyn Fn(&str) -> bool, row: &'a TaskRow) -> Vec<&'a str> {
    let mut nodes = Vec::new();
    if row.gang.is_some() || row.get_task().task_type == TRAIN {
        return nodes;
    }
    for attempt in row.get_attempts().iter().rev() {
        let ended_ms = match attempt.end {
            AttemptEnd::ATTEMPT_OPEN => context.cluster_ms(),
            AttemptEnd::ATTEMPT_LOST => attempt.ended_ms,
            _ => break,
        };
        let is_sudden = attempt.started_ms != 0 && ended_ms.saturating_sub(attempt.started_ms) <= SUDDEN_LOSS_MS;
        let node = attempt.get_node_id();
        if !is_sudden || nodes.contains(&node) || is_reachable(node) {
            break;
        }
        nodes.push(node);
    }
    nodes
}

/// Returns why the task must wait although its retry delay is over, or `None` if it may start.
pub(crate) fn hold_reason(
    context: &StepContext<'_>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &TaskRow,
) -> Option<String> {
    let nodes = ended_nodes(context, is_reachable, row);
    if nodes.len() < HELD_BACK_NODES {
        return None;
    }
    let lost_ms = row.attempts.last().map_or(0, |attempt| attempt.ended_ms);
    // The last node is risked only after a long time. In some clusters, new nodes have new names, so the
    // lost ones never come back.
    let has_spare_node = context.view.nodes.keys().filter(|node_id| is_reachable(node_id)).nth(1).is_some();
    let wait_ms = if has_spare_node { HELD_BACK_MS } else { LAST_NODE_HELD_BACK_MS };
    if context.cluster_ms() >= lost_ms + wait_ms {
        return None;
    }
    let minutes = wait_ms / 60_000;
    Some(format!(
        "held back: nodes {} were lost soon after it had started there; it may use up their memory. It waits until one \
         of them is back, or for {minutes} minutes",
        nodes.join(", ")
    ))
}

/// Returns why a task whose node is gone must fail, or `None` if it is tried again.
pub(crate) fn failure_reason(
    context: &StepContext<'_>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &TaskRow,
) -> Option<String> {
    let nodes = ended_nodes(context, is_reachable, row);
    (nodes.len() > HELD_BACK_NODES).then(|| {
        format!(
            "it probably ends its nodes, for example by using up their memory: {} were lost soon after it had started \
             there; give it a memory_limit",
            nodes.join(", ")
        )
    })
}
