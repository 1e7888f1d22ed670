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
//! * Trainers and gangs never fail, because their jobs must survive the loss of any number of
//!   nodes. The third node pauses the job instead.
//! * A trainer's accepted gradient clears it of the losses before.

use raftgrid_proto::task_types::TRAIN;
use raftgrid_proto::v1::{AttemptEnd, AttemptRecord, TaskRow};

use crate::jobs;
use crate::limits::{HELD_BACK_MS, HELD_BACK_NODES, LAST_NODE_HELD_BACK_MS, SUDDEN_LOSS_MS};
use crate::step_context::StepContext;

fn is_trainer(row: &TaskRow) -> bool {
    row.get_task().task_type == TRAIN
}

fn must_survive_losses(row: &TaskRow) -> bool {
    row.gang.is_some() || is_trainer(row)
}

/// Returns whether the queued task may have lost its node. When the node of a gang member is lost,
/// another member often fails first. The member is then queued again, and its attempt isn't LOST.
pub(crate) fn is_requeued_member(row: &TaskRow) -> bool {
    row.gang.is_some()
        && row.attempts.last().is_some_and(|attempt| attempt.end == AttemptEnd::ATTEMPT_REQUEUED)
}

/// Returns the nodes that the task has probably ended, the newest first, one for each attempt. That
/// of an open attempt is among them if it is gone.
fn ended_nodes<'a>(
    context: &StepContext<'a>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &'a TaskRow,
) -> Vec<&'a str> {
    let is_sudden_loss = |attempt: &AttemptRecord| {
        let ended_ms = match attempt.end {
            AttemptEnd::ATTEMPT_OPEN => context.cluster_ms(),
            AttemptEnd::ATTEMPT_LOST => attempt.ended_ms,
            AttemptEnd::ATTEMPT_REQUEUED if row.gang.is_some() => attempt.ended_ms,
            _ => return false,
        };
        let is_sudden = attempt.started_ms != 0
            && ended_ms.saturating_sub(attempt.started_ms) <= SUDDEN_LOSS_MS;
        is_sudden && !is_reachable(attempt.get_node_id())
    };
    // An accepted gradient resets `infrastructure_failures`.
    let since_progress = row.infrastructure_failures as usize + usize::from(row.open_epoch != 0);
    let counted = if is_trainer(row) { since_progress } else { row.attempts.len() };
    let mut nodes: Vec<&'a str> = Vec::new();
    for attempt in row.get_attempts().iter().rev().take(counted) {
        let is_new_loss = |attempt: &AttemptRecord| {
            !nodes.contains(&attempt.get_node_id()) && is_sudden_loss(attempt)
        };
        let lost = if is_new_loss(attempt) {
            Some(attempt)
        } else if row.gang.is_some() && !nodes.is_empty() {
            // A gang may lose the node of another member each time. One command assigns all
            // members.
            let members = context.view.tasks_of_job(row.job_sequence);
            members
                .flat_map(|(_, member)| member.get_attempts())
                .find(|other| other.assigned_ms == attempt.assigned_ms && is_new_loss(other))
        } else {
            None
        };
        let Some(lost) = lost else { break };
        nodes.push(lost.get_node_id());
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
    // The last node is risked only after a long time. In some clusters, new nodes have new names,
    // so the lost ones never come back.
    let has_spare_node =
        context.view.nodes.keys().filter(|node_id| is_reachable(node_id)).nth(1).is_some();
    let wait_ms = if has_spare_node { HELD_BACK_MS } else { LAST_NODE_HELD_BACK_MS };
    if context.cluster_ms() >= lost_ms + wait_ms {
        return None;
    }
    let minutes = wait_ms / 60_000;
    Some(format!(
        "held back: nodes {} were lost soon after it had started there; it may use up their \
         memory. It waits until one of them is back, or for {minutes} minutes",
        nodes.join(", ")
    ))
}

/// Returns why a task whose node is gone must fail, or `None` if it is tried again.
pub(crate) fn failure_reason(
    context: &StepContext<'_>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &TaskRow,
) -> Option<String> {
    if must_survive_losses(row) {
        return None;
    }
    accusation(context, is_reachable, row).map(|why| format!("it {why}; give it a memory_limit"))
}

/// Returns why the job of a trainer or gang member must pause, now that the task's node is gone.
pub(crate) fn pause_reason(
    context: &StepContext<'_>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &TaskRow,
) -> Option<String> {
    // Nodes that are restarted often may all be away at one moment. Then the task wasn't held back.
    let [.., before, open] = row.get_attempts() else { return None };
    let was_held_back = open.assigned_ms >= before.assigned_ms + HELD_BACK_MS;
    if !must_survive_losses(row) || !was_held_back || !jobs::wants_tasks(context.view, row) {
        return None;
    }
    let task_id = &row.get_task().task_id;
    accusation(context, is_reachable, row)
        .map(|why| format!("{task_id} {why}; submit the job with a memory_limit, or resume it"))
}

fn accusation(
    context: &StepContext<'_>,
    is_reachable: &dyn Fn(&str) -> bool,
    row: &TaskRow,
) -> Option<String> {
    let nodes = ended_nodes(context, is_reachable, row);
    (nodes.len() > HELD_BACK_NODES).then(|| {
        format!(
            "probably ends its nodes, for example by using up their memory: {} were lost soon \
             after it had started there",
            nodes.join(", ")
        )
    })
}
