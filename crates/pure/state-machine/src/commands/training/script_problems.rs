//! What a trainer has found out about its script.

use raftgrid_proto::v1::{JobPhase, ReportProblem, ScriptProblem_oneof_kind as Problem};

use super::rounds::train_job;
use crate::commands::jobs::job_end;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::tables::JobTable;
use crate::text_limits::cut;

/// PyTorch's words behind the name of such an operation.
const MISSING_KERNEL: &str = " does not have a deterministic implementation";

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

/// A trainer can't report a missing kernel if its script handles the exception, as Hydra does. The
/// reason of its failure still names the operation.
pub(crate) fn note_failure(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    reason: &str,
) -> Result<(), Fault> {
    let Some((before, _)) = reason.split_once(MISSING_KERNEL) else { return Ok(()) };
    let Some(mut job_row) = read::job(&machine.rows, job_sequence)? else { return Ok(()) };
    let job = job_row.mut_job();
    if job.get_spec().has_train() && job.nondeterministic_operation.is_empty() {
        let operation = before.rsplit_once("Error: ").map_or(before, |(_, name)| name);
        job.nondeterministic_operation = cut(operation);
        JobTable::put_and_count(machine, job_row)?;
    }
    Ok(())
}
