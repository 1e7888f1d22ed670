//! ReportProblem: what a trainer has found out about its script.

use raftgrid_proto::v1::{JobPhase, ReportProblem, ScriptProblem_oneof_kind as Problem};

use super::rounds::train_job;
use crate::commands::jobs::job_end;
use crate::commands::lookup;
use crate::error::Handled;
use crate::machine::Machine;
use crate::reply::invalid;
use crate::tables::JobTable;
use crate::text_limits::cut;

/// Only the first report of each kind counts, because all trainers run the same script.
pub(crate) fn report(machine: &mut Machine<'_>, command: &ReportProblem) -> Handled {
    let trainer = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    let mut job_row = train_job(machine, &trainer.get_task().job_id)?;
    let job = job_row.mut_job();
    let is_active = !job.phase.is_over() && job.phase != JobPhase::JOB_PAUSED;
    match &command.get_problem().kind {
        None => return Err(invalid("problem", "must be set")),
        Some(Problem::refusal(why)) if is_active => job_end::halt(machine, job_row.sequence, why)?,
        Some(Problem::nondeterministic_operation(name))
            if job.nondeterministic_operation.is_empty() =>
        {
            job.nondeterministic_operation = cut(name);
            JobTable::put_and_count(machine, job_row)?;
        }
        Some(_) => return Ok(machine.existing(job.revision)),
    }
    Ok(machine.ok())
}
