//! ReportHang: records that a gang makes no progress, and may start it again. That counts as a
//! failure of the member that is behind.

use raftgrid_proto::limits::HANG_STACKS_BYTES_MAX;
use raftgrid_proto::v1::{GangFailure, Phase, ReportHang, StopFor};

use super::lifecycle;
use crate::commands::lookup;
use crate::error::Handled;
use crate::limits::RETRY_WINDOW_MS;
use crate::machine::Machine;
use crate::reply::precondition;
use crate::tables::JobTable;
use crate::text_limits::{cut, cut_to};

pub(crate) fn report(machine: &mut Machine<'_>, command: &ReportHang) -> Handled {
    let task = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    if task.gang.is_none() || task.get_task().phase == Phase::PHASE_STOPPING {
        return Err(precondition(format!("{} is no running member of a gang", command.task_id)));
    }
    let mut job_row = JobTable::get(machine, task.job_sequence)?;
    let generation = job_row.get_job().gang_generation;
    let now_ms = machine.now_ms();
    let hang = job_row.mut_job().mut_hang();
    hang.generation = generation;
    hang.found_at_ms = now_ms;
    hang.summary = cut(&command.summary);
    hang.stacks = cut_to(&command.stacks, HANG_STACKS_BYTES_MAX);
    if !command.restarts {
        JobTable::put(machine, job_row);
        return Ok(machine.ok());
    }
    let is_recent = now_ms.saturating_sub(hang.restarted_at_ms) < RETRY_WINDOW_MS;
    hang.restarts = if is_recent { hang.restarts.saturating_add(1) } else { 1 };
    hang.restarted_generation = generation;
    hang.restarted_at_ms = now_ms;
    job_row.set_gang_failure(GangFailure {
        task_sequence: task.sequence,
        reason: cut(&command.summary),
        retryable: true,
        ..GangFailure::default()
    });
    JobTable::put(machine, job_row);
    lifecycle::stop_for(machine, task, StopFor::STOP_FOR_REQUEUE, &command.summary)?;
    Ok(machine.ok())
}
