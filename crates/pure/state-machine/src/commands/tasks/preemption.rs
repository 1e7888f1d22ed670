//! PreemptTask: a running attempt is stopped, and its task is queued again. The leader proposes it
//! to make room for other tasks, and to drain a node.

use raftgrid_proto::v1::{CommandReply, Phase, PreemptTask, StopFor};

use super::lifecycle::stop_for;
use crate::commands::lookup;
use crate::error::Handled;
use crate::machine::Machine;

/// Stops the attempt with this epoch. If it has ended, the command is refused, so a later attempt
/// isn't stopped. An attempt that is stopping already isn't changed.
pub(crate) fn preempt(machine: &mut Machine<'_>, command: &PreemptTask) -> Handled {
    let row = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    if row.get_task().phase == Phase::PHASE_STOPPING {
        return Ok(CommandReply {
            id: command.task_id.clone(),
            ..machine.existing(row.get_task().revision)
        });
    }
    let reason = if command.reason.is_empty() { "preempted" } else { &command.reason };
    stop_for(machine, row, StopFor::STOP_FOR_REQUEUE, reason)?;
    Ok(CommandReply { id: command.task_id.clone(), ..machine.ok() })
}
