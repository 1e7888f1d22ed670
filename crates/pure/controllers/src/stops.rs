//! How long a task may stay in STOPPING.
//!
//! The worker normally ends the stop with its report. When the stop is overdue, the leader no
//! longer renews the lease, and its expiry ends the stop. The leader must not close the lease any
//! earlier: the worker trusts each renewal, so the process could run beside the next attempt.
//! `gangs` has the one exception.

use raftgrid_proto::limits::STORING_MS_MAX;
use raftgrid_proto::v1::{Phase, TaskRow};

use crate::limits::{STOP_EXTRA_MS, STOP_GRACE_MS_MAX};
use crate::step_context::StepContext;

/// Whether the task is in STOPPING, and its worker has had enough time to end it.
pub(crate) fn is_overdue(context: &StepContext<'_>, row: &TaskRow) -> bool {
    row.get_task().phase == Phase::PHASE_STOPPING
        && context.cluster_ms() >= row.stop_requested_ms + grace_ms(context, row)
}

/// Whether the worker has said that the task's processes have ended.
pub(crate) fn is_storing(row: &TaskRow) -> bool {
    !row.get_task().pending_reason.is_empty()
}

/// Returns the leader's grace period, or the worker's if that is longer. A task that only stores
/// its outputs gets more time.
fn grace_ms(context: &StepContext<'_>, row: &TaskRow) -> u64 {
    let node = context.view.nodes.get(row.get_task().get_assigned_node_id());
    let of_worker = match node.map_or(0, |node| node.get_node().stop_grace_ms) {
        0 => 0,
        grace_ms => grace_ms.min(STOP_GRACE_MS_MAX) + STOP_EXTRA_MS,
    };
    let for_storing = if is_storing(row) { STORING_MS_MAX } else { 0 };
    context.config.cancel_grace_ms.max(of_worker) + for_storing
}
