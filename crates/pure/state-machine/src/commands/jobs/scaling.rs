//! ScaleJob: changes the number of trainers of a training that runs.

use raftgrid_proto::trainers::{Role, role};
use raftgrid_proto::v1::{CommandReply, Job, JobPhase, JobRow, Phase, ScaleJob, StopFor};

use super::job_phase::phase_name;
use super::{resumption, submission};
use crate::commands::tasks::lifecycle;
use crate::commands::training::{roles, round_settings, rounds, sites};
use crate::error::{Fault, Handled};
use crate::limits::TRAINERS_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::tables::JobTable;

pub(crate) fn scale(machine: &mut Machine<'_>, command: &ScaleJob) -> Handled {
    let mut job_row = rounds::train_job(machine, &command.job_id)?;
    let old = job_row.get_job().clone();
    check(&old, command.trainers)?;
    let job = job_row.mut_job();
    job.mut_spec().mut_train().trainers = command.trainers;
    let spec = job.get_spec().clone();
    sites::check(spec.get_train())?;
    round_settings::check_trainers(spec.get_train())?;
    let new_ids: Vec<_> =
        submission::task_ids(&spec).into_iter().skip(old.task_ids.len()).collect();
    job.task_ids.extend(new_ids.iter().cloned());
    let job_row = JobTable::put_and_count(machine, job_row)?;

    // New tasks come first, so that the job is never without one.
    submission::make_tasks(machine, &spec, job_row.sequence, new_ids)?;
    resumption::restart_tasks(machine, &job_row, &spec.get_task().bundle_artifact)?;
    stop_surplus(machine, &job_row)?;
    Ok(CommandReply { id: old.job_id, ..machine.ok() })
}

fn check(job: &Job, trainers: u32) -> Result<(), Fault> {
    let id = &job.job_id;
    let most = job.get_spec().get_train().shards.min(TRAINERS_MAX);
    if !(1..=most).contains(&trainers) {
        let why = format!("must be 1 to {most}, because each needs a shard; is {trainers}");
        return Err(invalid("trainers", why));
    }
    let why = match job.phase {
        JobPhase::JOB_INIT => format!("job {id} has no model yet; try again in a moment"),
        JobPhase::JOB_RUNNING if job.pins_shards && !job.is_elastic() => {
            format!("job {id} needs one trainer for each shard; submit it with --elastic")
        }
        JobPhase::JOB_RUNNING => return Ok(()),
        phase => format!("job {id} is {}, and only a running one can scale", phase_name(phase)),
    };
    Err(precondition(why))
}

/// Stops the trainers that the job no longer has. Refuses to keep one that is being cancelled.
fn stop_surplus(machine: &mut Machine<'_>, job_row: &JobRow) -> Result<(), Fault> {
    let reason = "the job was scaled down";
    for row in read::tasks_of_job(&machine.rows, job_row.sequence)? {
        let task = row.get_task();
        let is_cancelled =
            task.phase == Phase::PHASE_STOPPING && row.stop_for == StopFor::STOP_FOR_CANCEL;
        match role(job_row.get_job(), &task.task_id) {
            Role::Retired => drop(lifecycle::stop(machine, row, reason)?),
            _ if is_cancelled => {
                let why = format!("{} is still stopping; try again in a moment", task.task_id);
                return Err(precondition(why));
            }
            Role::Spare => roles::leave_shard(machine, job_row, row, reason)?,
            Role::Trainer(_) => {}
        }
    }
    Ok(())
}
