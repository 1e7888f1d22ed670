//! SetGroupQuota, and the checks of a group's quota.
//!
//! `enforce` wraps every command, so a new one can't avoid the quota.
//!
//! A refusal is PRECONDITION. Clients would repeat a call after EXHAUSTED, and the user would not
//! see why it waits.
//!
//! Training goes on to the end of its round, because only that frees the round's gradients. Then
//! the job pauses.

use raftgrid_proto::groups::{SHARED, check_group, group_of};
use raftgrid_proto::v1::{
    Command_oneof_kind as Kind, CommandReply, GroupInfo, Job, JobPhase, Outcome, SetGroupQuota,
};

use crate::commands::artifacts::artifact_deletion::SHARD_STATE_KIND;
use crate::commands::jobs::job_types::TRAIN;
use crate::error::{Fault, Handled};
use crate::limits::TRAINER_QUOTA_FACTOR;
use crate::machine::Machine;
use crate::quota_usage::Resource;
use crate::read;
use crate::reply::{invalid, precondition, refuse};
use crate::tables::GroupTable;
use crate::views;

/// The quota may be below what the group uses. Then the group gets nothing more.
pub(crate) fn set(machine: &mut Machine<'_>, command: &SetGroupQuota) -> Handled {
    check_group(&command.group).map_err(|why| invalid("group", why))?;
    if command.group == SHARED {
        return Err(invalid(
            "group",
            format!("{SHARED} can't have a quota; put its users into another group"),
        ));
    }
    let mut group = read::group(&machine.rows, &command.group)?;
    group.set_quota(command.get_quota().clone());
    GroupTable::put(&mut machine.rows, group);
    Ok(CommandReply { id: command.group.clone(), ..machine.ok() })
}

/// Returns what the group uses and its quota, or `None` if it isn't counted.
fn counted(machine: &Machine<'_>, group: &str) -> Result<Option<GroupInfo>, Fault> {
    Ok(GroupTable::is_counted(group).then(|| read::group(&machine.rows, group)).transpose()?)
}

/// Returns the usage and the limit of a resource, or `None` if it has no limit.
fn usage_and_quota(
    machine: &Machine<'_>,
    info: &GroupInfo,
    resource: Resource,
) -> Result<Option<(u64, u64)>, Fault> {
    let quota = views::group_limit(&machine.rows, info, resource)?;
    Ok((quota != 0).then_some((resource.amount(info.get_usage()), quota)))
}

/// Returns the unit of a resource, and what frees some of it.
fn words(resource: Resource) -> (&'static str, &'static str) {
    match resource {
        Resource::OpenTasks => ("open tasks", "tasks have ended"),
        Resource::KeyBytes => ("bytes of keys", "deleting keys"),
        Resource::ArtifactBytes => ("bytes of artifacts", "deleting artifacts or jobs"),
        Resource::SpecBytes => ("bytes of specs", "tasks or jobs have ended"),
        Resource::RecordBytes => ("bytes of records", "deleting jobs or artifacts"),
        Resource::Schedules => ("schedules", "deleting schedules"),
        Resource::Leases => ("leases", "leases have ended"),
    }
}

/// Returns whether the command stores a result of work that the quota has admitted. A refusal would
/// lose the result, and keep the work from ending.
pub(crate) fn finishes_work(kind: &Kind) -> bool {
    match kind {
        Kind::report_result(_)
        | Kind::commit_gradient(_)
        | Kind::commit_model(_)
        | Kind::confirm_model(_)
        | Kind::update_checkpoints(_) => true,
        // A trainer may upload any number of states.
        Kind::begin_artifact(begin) => !begin.job_id.is_empty() && begin.kind != SHARD_STATE_KIND,
        _ => false,
    }
}

/// Runs a handler, and refuses its command if the sender's group then uses more than before and
/// more than its quota.
pub(crate) fn enforce(
    machine: &mut Machine<'_>,
    handle: impl FnOnce(&mut Machine<'_>) -> Handled,
) -> Handled {
    let Some(before) = counted(machine, group_of(machine.principal))? else {
        return handle(machine);
    };
    let reply = handle(machine)?;
    let after = read::group(&machine.rows, &before.group)?;
    for resource in Resource::ALL {
        let wanted =
            resource.amount(after.get_usage()).saturating_sub(resource.amount(before.get_usage()));
        check_room(machine, &before, resource, wanted)?;
    }
    Ok(reply)
}

/// Refuses a command that needs `wanted` more than the quota allows. This is for what `enforce`
/// doesn't see: later needs, and those of another group than the sender's.
pub(crate) fn check(
    machine: &Machine<'_>,
    group: &str,
    resource: Resource,
    wanted: u64,
) -> Result<(), Fault> {
    if wanted == 0 || machine.is_trusted() {
        return Ok(());
    }
    counted(machine, group)?.map_or(Ok(()), |info| check_room(machine, &info, resource, wanted))
}

fn check_room(
    machine: &Machine<'_>,
    info: &GroupInfo,
    resource: Resource,
    wanted: u64,
) -> Result<(), Fault> {
    if wanted == 0 {
        return Ok(());
    }
    let Some((used, quota)) = usage_and_quota(machine, info, resource)? else { return Ok(()) };
    let group = &info.group;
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

/// Returns how many bytes of artifacts the group has and may have, or `None` if it has no limit.
pub(crate) fn artifact_bytes(
    machine: &Machine<'_>,
    group: &str,
) -> Result<Option<(u64, u64)>, Fault> {
    let Some(info) = counted(machine, group)? else { return Ok(None) };
    usage_and_quota(machine, &info, Resource::ArtifactBytes)
}

/// Returns how many more tasks the group may have.
pub(crate) fn tasks_left(machine: &Machine<'_>, group: &str) -> Result<u32, Fault> {
    let left = counted(machine, group)?.map_or(u64::MAX, |info| views::tasks_left(&info));
    Ok(u32::try_from(left).unwrap_or(u32::MAX))
}

/// Pauses a train job if its group stores more than its quota allows, beside
/// `transient_bytes` of artifacts. The caller writes the job.
pub(crate) fn pause_if_exceeded(
    machine: &Machine<'_>,
    job: &mut Job,
    transient_bytes: u64,
) -> Result<(), Fault> {
    let Some(info) = counted(machine, group_of(&job.principal))? else { return Ok(()) };
    let group = &info.group;
    for resource in [Resource::KeyBytes, Resource::ArtifactBytes, Resource::RecordBytes] {
        let excess_max =
            if matches!(resource, Resource::ArtifactBytes) { transient_bytes } else { 0 };
        if let Some((used, quota)) = usage_and_quota(machine, &info, resource)?
            .filter(|(used, quota)| used.saturating_sub(*quota) > excess_max)
        {
            let (unit, freed) = words(resource);
            job.reason = format!(
                "group {group} uses {used} of its quota of {quota} {unit}; resume after {freed}"
            );
            job.phase = JobPhase::JOB_PAUSED;
        }
    }
    Ok(())
}
