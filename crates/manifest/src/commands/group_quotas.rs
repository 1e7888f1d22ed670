//! SetGroupQuota, and the checks of a group's quota.
//!
//! A refusal is PRECONDITION. Clients would repeat a call after EXHAUSTED, and the user would not
//! see why it waits.
//!
//! Training goes on to the end of its round, because only that frees the round's gradients. Then the
//! job pauses.

use raftgrid_proto::groups::{check_group, group_of, SHARED};
use raftgrid_proto::v1::{CommandReply, Job, JobPhase, Outcome, SetGroupQuota};

use crate::commands::job_types::TRAIN;
use crate::error::{Fault, Handled};
use crate::limits::TRAINER_QUOTA_FACTOR;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::tables::{GroupTable, Resource};

/// The quota may be below what the group uses. Then the group gets nothing more.
pub(crate) fn set(machine: &mut Machine<'_>, command: &SetGroupQuota) -> Handled {
    check_group(&command.group).map_err(|why| invalid("group", why))?;
    if command.group == SHARED {
        return Err(invalid("group", format!("{SHARED} can't have a quota; put its users into another group")));
    }
    let mut group = read::group(&machine.rows, &command.group)?;
    group.set_quota(command.get_quota().clone());
    GroupTable::put(&mut machine.rows, group);
    Ok(CommandReply { id: command.group.clone(), ..machine.ok() })
}

/// Returns what the group uses and its quota, or `None` if it has no limit.
fn usage_and_quota(machine: &Machine<'_>, group: &str, resource: Resource) -> Result<Option<(u64, u64)>, Fault> {
    if !GroupTable::is_counted(group) {
        return Ok(None);
    }
    let info = read::group(&machine.rows, group)?;
    let quota = resource.amount(info.get_quota());
    Ok((quota != 0).then_some((resource.amount(info.get_usage()), quota)))
}

/// Returns the unit of a resource, and what frees some of it.
fn words(resource: Resource) -> (&'static str, &'static str) {
    match resource {
        Resource::OpenTasks => ("open tasks", "tasks have ended"),
        Resource::KeyBytes => ("bytes of keys", "deleting keys"),
        Resource::ArtifactBytes => ("bytes of artifacts", "deleting artifacts or jobs"),
    }
}

/// Refuses a command that needs `wanted` more than the group's quota allows.
pub(crate) fn check(machine: &Machine<'_>, group: &str, resource: Resource, wanted: u64) -> Result<(), Fault> {
    if wanted == 0 || machine.is_trusted() {
        return Ok(());
    }
    let Some((used, quota)) = usage_and_quota(machine, group, resource)? else { return Ok(()) };
    let total = used.saturating_add(wanted);
    if total <= quota {
        return Ok(());
    }
    let (unit, freed) = words(resource);
    let when = if wanted > quota { String::new() } else { format!("after {freed}, or ") };
    let why = format!(
        "group {group} uses {used} of its quota of {quota} {unit}, and this needs {wanted} more; \
         try again {when}after an operator has raised the quota"
    );
    let sender = read::task_by_id(&machine.rows, machine.task_id)?;
    if sender.is_none_or(|row| row.get_task().task_type != TRAIN) {
        return Err(precondition(why));
    }
    if total > quota.saturating_mul(TRAINER_QUOTA_FACTOR) {
        return Err(refuse(Outcome::EXHAUSTED, why));
    }
    Ok(())
}

/// Returns how many more tasks the group may have.
pub(crate) fn tasks_left(machine: &Machine<'_>, group: &str) -> Result<u32, Fault> {
    let limit = usage_and_quota(machine, group, Resource::OpenTasks)?;
    Ok(limit.and_then(|(used, quota)| u32::try_from(quota.saturating_sub(used)).ok()).unwrap_or(u32::MAX))
}

/// Pauses a train job if its group stores more than its quota allows. The caller writes the job.
pub(crate) fn pause_if_exceeded(machine: &Machine<'_>, job: &mut Job) -> Result<(), Fault> {
    for resource in [Resource::KeyBytes, Resource::ArtifactBytes] {
        let group = group_of(&job.principal);
        if let Some((used, quota)) = usage_and_quota(machine, group, resource)?.filter(|(used, quota)| used > quota) {
            let (unit, freed) = words(resource);
            job.reason = format!("group {group} uses {used} of its quota of {quota} {unit}; resume after {freed}");
            job.phase = JobPhase::JOB_PAUSED;
        }
    }
    Ok(())
}
