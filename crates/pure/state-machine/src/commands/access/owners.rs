//! Lets only its user, or an operator, change a job, a task, a schedule or an artifact. Their group
//! can read them. Before cluster version 2, it could also change them.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{
    CancelJob, CancelTask, Command_oneof_kind as Kind, DeleteSchedule, FireSchedule, Outcome,
    PauseSchedule, RemoveJob, RequeueTask, ResumeJob, ResumeTask, RetryElements, RetryTask,
    ScaleJob, SetPriority, StopJob, SuspendTask,
};

use super::groups;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::refuse;
use crate::versions::{OWNERS_AND_RESULTS, TREES};
use crate::{read, views};

/// What follows the id of a task or a job in the names of its results.
const RESULTS: [&str; 5] = ["outputs", "files", "earlier", "checkpoints", "model"];

/// The object that a command changes.
enum Target<'a> {
    Task(&'a str),
    Job(&'a str),
    Schedule(&'a str),
    /// An id, or a name with or without a version.
    Artifact(&'a str),
}

fn target_of(kind: &Kind) -> Option<Target<'_>> {
    Some(match kind {
        Kind::cancel_task(CancelTask { task_id, .. })
        | Kind::retry_task(RetryTask { task_id, .. })
        | Kind::suspend_task(SuspendTask { task_id, .. })
        | Kind::resume_task(ResumeTask { task_id, .. })
        | Kind::requeue_task(RequeueTask { task_id, .. })
        | Kind::set_priority(SetPriority { task_id, .. }) => Target::Task(task_id),
        Kind::cancel_job(CancelJob { job_id, .. })
        | Kind::resume_job(ResumeJob { job_id, .. })
        | Kind::scale_job(ScaleJob { job_id, .. })
        | Kind::stop_job(StopJob { job_id, .. })
        | Kind::remove_job(RemoveJob { job_id, .. })
        | Kind::retry_elements(RetryElements { job_id, .. }) => Target::Job(job_id),
        Kind::delete_schedule(DeleteSchedule { schedule_id, .. })
        | Kind::pause_schedule(PauseSchedule { schedule_id, .. })
        | Kind::fire_schedule(FireSchedule { schedule_id, .. }) => Target::Schedule(schedule_id),
        Kind::remove_artifact(command) => Target::Artifact(&command.artifact),
        Kind::share_artifact(command) => Target::Artifact(&command.name),
        _ => return None,
    })
}

/// Refuses a submitter or a task that changes an object of another group or user. The API has
/// checked the group on older rows, and another one may have taken the id since.
pub(crate) fn check(machine: &Machine<'_>, kind: &Kind) -> Result<(), Fault> {
    if !machine.confined {
        return Ok(());
    }
    let group = group_of(machine.principal);
    match target_of(kind) {
        Some(Target::Task(id)) => groups::check_task(machine, group, id)?,
        Some(Target::Job(id)) => groups::check_job(machine, group, id)?,
        Some(Target::Schedule(id)) => groups::check_schedule(machine, group, id)?,
        Some(Target::Artifact(name)) => groups::check_artifact(machine, group, name)?,
        None => {}
    }
    if machine.meta.cluster_version < OWNERS_AND_RESULTS {
        return Ok(());
    }
    match kind {
        Kind::begin_artifact(upload) => check_new_version(machine, &upload.name, upload.keep),
        Kind::name_artifact(command) => check_new_version(machine, &command.name, command.keep),
        Kind::commit_tree(command) => check_new_version(machine, &command.name, command.keep),
        Kind::put_schedule(put) => {
            check_target(machine, &Target::Schedule(&put.get_schedule().schedule_id))
        }
        _ => target_of(kind).map_or(Ok(()), |target| check_target(machine, &target)),
    }
}

fn check_target(machine: &Machine<'_>, target: &Target<'_>) -> Result<(), Fault> {
    let rows = &machine.rows;
    let (noun, id, owner) = match *target {
        Target::Task(id) => {
            ("task", id, read::task_by_id(rows, id)?.map(|mut row| row.take_task().principal))
        }
        Target::Job(id) => {
            ("job", id, read::job_of_name(rows, id)?.map(|mut row| row.take_job().principal))
        }
        Target::Schedule(id) => {
            let row = read::schedule(rows, id)?;
            ("schedule", id, row.map(|mut row| row.take_schedule().principal))
        }
        Target::Artifact(id) => {
            // A name without a version can mean all its versions.
            check_versions(machine, id)?;
            ("artifact", id, views::find_artifact(rows, id)?.map(|row| row.principal))
        }
    };
    owner.map_or(Ok(()), |owner| check_owner(machine, noun, id, &owner))
}

/// Users of a group may add versions to each other's names, such as that of a data set. But the new
/// version must not push out an old one, or pose as the result of a job.
fn check_new_version(machine: &Machine<'_>, name: &str, keep: u32) -> Result<(), Fault> {
    if let Some((id, owner)) = groups::reserved_for(machine, name)? {
        let next_part = name[id.len()..].split('/').nth(1).unwrap_or_default();
        let is_kept = next_part == "kept-checkpoints" && machine.has_version(TREES);
        if is_kept || RESULTS.contains(&next_part) {
            check_owner(machine, "the name", name, &owner)?;
        }
    }
    if keep == 0 { Ok(()) } else { check_versions(machine, name) }
}

fn check_versions(machine: &Machine<'_>, name: &str) -> Result<(), Fault> {
    let versions = views::artifact_versions(&machine.rows, name)?;
    versions.iter().try_for_each(|it| check_owner(machine, "artifact", name, &it.principal))
}

fn check_owner(machine: &Machine<'_>, noun: &str, id: &str, owner: &str) -> Result<(), Fault> {
    if owner == machine.principal {
        return Ok(());
    }
    // Another group doesn't learn the user's name.
    groups::check_owner(group_of(machine.principal), noun, id, owner)?;
    let owner = if owner.is_empty() { "the cluster's admin" } else { owner };
    let why =
        format!("{noun} {id} belongs to {owner}; only its owner or an operator may change it");
    Err(refuse(Outcome::OTHER_GROUP, why))
}
