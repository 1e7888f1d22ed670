//! Drains nodes and ends maintenance windows. Proposes PreemptTask and SetMaintenance.
//!
//! A cordoned node gets no new tasks but keeps its running ones. A draining node also gives up its
//! running tasks: the worker sends SIGTERM, waits for the cancel grace, and the task returns to the
//! queue. No failure is counted.

use raftgrid_proto::v1::{Command_oneof_kind, Eligibility, Phase, SetMaintenance};
use raftgrid_state_machine::precondition;

use crate::limits::DRAINED_PER_STEP_MAX;
use crate::outbox::{Outbox, Subject};
use crate::scheduler::preempt;
use crate::step_context::StepContext;
use crate::types::Millis;

/// Runs one step. Returns when the next maintenance window ends.
pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) -> Option<Millis> {
    let view = context.view;
    let mut wake: Option<Millis> = None;
    let mut left = DRAINED_PER_STEP_MAX;
    for node_id in &view.draining {
        let Some(row) = view.nodes.get(node_id) else { continue };
        let node = row.get_node();
        let until = node.maintenance_until_ms;
        if until != 0 && context.cluster_ms() >= until {
            let subject = Subject::Node(node_id.clone());
            if outbox.is_free(&subject) {
                outbox.put(subject, end(node_id, until));
            }
            continue;
        }
        if until != 0 {
            let at = context.local(until);
            wake = Some(wake.map_or(at, |wake| wake.min(at)));
        }
        if node.eligibility != Eligibility::DRAINING {
            continue;
        }
        for task in view.leases_of_node(node_id) {
            let Some(row) = view.tasks.get(&task) else { continue };
            let subject = Subject::Task(task);
            if row.get_task().phase == Phase::PHASE_STOPPING
                || !outbox.is_free(&subject)
                || left == 0
            {
                continue;
            }
            left -= 1;
            let command = preempt(row, row.open_epoch, &format!("node {node_id} is draining"));
            outbox.put_given(
                subject,
                precondition::node(node_id, view.nodes.get(node_id)),
                command,
            );
        }
    }
    wake
}

fn end(node_id: &str, until_ms: u64) -> Command_oneof_kind {
    Command_oneof_kind::set_maintenance(SetMaintenance {
        node_id: node_id.to_owned(),
        until_ms,
        off: true,
        ..SetMaintenance::default()
    })
}
