//! Keeps groups apart. The API can't check these rules without a race.
//!
//! * A spec or command refers only to tasks, jobs and artifacts of its own group. This rule doesn't
//!   apply to trusted commands (`Machine::is_trusted`), or to inputs that another group shares.
//! * All versions of a name belong to one group.
//! * A task, job or schedule reserves the ids and names that begin with its own id and a slash.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{JobSpec, Outcome, TaskSpec};

use crate::commands::artifacts::artifact_use;
use crate::commands::jobs::job_types::TRAIN;
use crate::error::Fault;
use crate::keys;
use crate::limits::NAMES_CHECKED_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::refuse;
use crate::rows::{Rows as _, Table};
use crate::text_limits::parse_number;
use crate::views;

/// Refuses the command unless `principal`, who owns the object, is in `group`.
pub(crate) fn check_owner(group: &str, noun: &str, id: &str, principal: &str) -> Result<(), Fault> {
    if group_of(principal) == group {
        return Ok(());
    }
    Err(refuse(Outcome::OTHER_GROUP, format!("{noun} {id} belongs to another group than {group}")))
}

/// Like `check_owner`, for the group of the command's sender.
pub(crate) fn check_reference(
    machine: &Machine<'_>,
    noun: &str,
    id: &str,
    principal: &str,
) -> Result<(), Fault> {
    if machine.is_trusted() {
        return Ok(());
    }
    check_owner(group_of(machine.principal), noun, id, principal)
}

/// Accepts a task of `group`, and one that doesn't exist. So do the next functions.
pub(crate) fn check_task(machine: &Machine<'_>, group: &str, task_id: &str) -> Result<(), Fault> {
    if machine.is_trusted() || task_id.is_empty() {
        return Ok(());
    }
    let row = read::task_by_id(&machine.rows, task_id)?;
    row.map_or(Ok(()), |row| check_owner(group, "task", task_id, &row.get_task().principal))
}

pub(crate) fn check_job(machine: &Machine<'_>, group: &str, job_id: &str) -> Result<(), Fault> {
    if machine.is_trusted() || job_id.is_empty() {
        return Ok(());
    }
    let row = read::job_of_name(&machine.rows, job_id)?;
    row.map_or(Ok(()), |row| check_owner(group, "job", job_id, &row.get_job().principal))
}

/// Applies to trusted commands, too.
pub(crate) fn check_schedule(
    machine: &Machine<'_>,
    group: &str,
    schedule_id: &str,
) -> Result<(), Fault> {
    let row = read::schedule(&machine.rows, schedule_id)?;
    row.map_or(Ok(()), |row| {
        check_owner(group, "schedule", schedule_id, &row.get_schedule().principal)
    })
}

/// `artifact` is an id, a name or the model of a job.
pub(crate) fn check_artifact(
    machine: &Machine<'_>,
    group: &str,
    artifact: &str,
) -> Result<(), Fault> {
    if machine.is_trusted() || artifact.is_empty() {
        return Ok(());
    }
    // The job may have no model yet.
    let name = artifact.rsplit_once('@').map_or(artifact, |(name, _)| name);
    check_job(machine, group, name.strip_suffix("/model").unwrap_or_default())?;
    let row = match parse_number(artifact) {
        Some(artifact_id) => read::artifact(&machine.rows, artifact_id)?,
        None => views::find_artifact(&machine.rows, artifact)?,
    };
    row.map_or(Ok(()), |row| check_owner(group, "artifact", artifact, &row.principal))
}

/// A task may also read what another group shares with its own.
fn check_input(machine: &Machine<'_>, group: &str, artifact: &str) -> Result<(), Fault> {
    match views::find_artifact(&machine.rows, artifact)? {
        Some(row) if views::is_shared_with(&machine.rows, row.artifact_id, group)? => Ok(()),
        Some(_) | None => check_artifact(machine, group, artifact),
    }
}

/// Checks everything that a task of `group` refers to.
pub(crate) fn check_task_spec(
    machine: &Machine<'_>,
    group: &str,
    task_type: &str,
    task_data: &[u8],
    spec: &TaskSpec,
) -> Result<(), Fault> {
    if machine.is_trusted() {
        return Ok(());
    }
    spec.depends_on.iter().try_for_each(|other| check_task(machine, group, &other.task_id))?;
    let inputs = artifact_use::inputs_of_task(task_type, task_data);
    inputs.iter().try_for_each(|input| check_input(machine, group, input))?;
    check_artifact(machine, group, &spec.bundle_artifact)
}

/// Checks the name of a new job of the sender, and everything that the job refers to.
pub(crate) fn check_job_spec(machine: &Machine<'_>, spec: &JobSpec) -> Result<(), Fault> {
    if machine.is_trusted() {
        return Ok(());
    }
    let group = group_of(machine.principal);
    check_new_id(machine, group, &spec.name)?;
    if spec.field_type == TRAIN {
        // The job's models would hide an artifact with this name.
        check_name(machine, group, &format!("{}/model", spec.name))?;
    }
    check_task_spec(machine, group, &spec.field_type, &spec.task_data, spec.get_task())?;
    for task in spec.get_dag() {
        check_task_spec(machine, group, &task.field_type, &task.task_data, task.get_spec())?;
    }
    artifact_use::named_by_job(spec)
        .into_iter()
        .try_for_each(|artifact| check_artifact(machine, group, artifact))
}

/// Checks that an artifact of `group` may get this name. Applies to trusted commands, too.
pub(crate) fn check_name(machine: &Machine<'_>, group: &str, name: &str) -> Result<(), Fault> {
    if name.is_empty() {
        return Ok(());
    }
    match read::artifact_by_name(&machine.rows, name)? {
        Some(newest) => check_owner(group, "the name", name, &newest.principal),
        None => check_not_reserved(machine, group, name),
    }
}

/// Refuses the id of a new task or job if another group uses it, or a name above or below it. Its
/// outputs and elements need the names below it.
pub(crate) fn check_new_id(machine: &Machine<'_>, group: &str, id: &str) -> Result<(), Fault> {
    check_not_reserved(machine, group, id)?;
    let prefix = format!("{id}/").into_bytes();
    for table in [Table::TaskById, Table::ArtifactByName] {
        let mut numbers = Vec::new();
        machine.rows.scan(table, &prefix, &keys::after_prefix(&prefix), &mut |_, number| {
            numbers.extend(keys::first_number(number));
            numbers.len() < NAMES_CHECKED_MAX
        })?;
        for number in numbers {
            let principal = match table {
                Table::TaskById => {
                    read::task(&machine.rows, number)?.map(|mut row| row.take_task().principal)
                }
                _ => read::artifact(&machine.rows, number)?.map(|row| row.principal),
            };
            if principal.is_some_and(|principal| group_of(&principal) != group) {
                let why = format!(
                    "another group than {group} uses a name below {id}; choose another name"
                );
                return Err(refuse(Outcome::OTHER_GROUP, why));
            }
        }
    }
    Ok(())
}

/// Refuses a new id or name that a task, job or schedule of another group may need.
pub(crate) fn check_not_reserved(
    machine: &Machine<'_>,
    group: &str,
    name: &str,
) -> Result<(), Fault> {
    match reserved_for(machine, name)? {
        Some((id, principal)) if group_of(&principal) != group => {
            let why = format!(
                "another group than {group} uses {id} and the names below it; choose another name"
            );
            Err(refuse(Outcome::OTHER_GROUP, why))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the longest prefix of `name` that is the id of a task, a job or a schedule's run, and
/// its principal.
pub(crate) fn reserved_for<'a>(
    machine: &Machine<'_>,
    name: &'a str,
) -> Result<Option<(&'a str, String)>, Fault> {
    let ends = name.rmatch_indices('/').map(|(end, _)| end);
    for id in [name.len()].into_iter().chain(ends).map(|end| &name[..end]) {
        if let Some(mut row) = read::task_by_id(&machine.rows, id)? {
            return Ok(Some((id, row.take_task().principal)));
        }
        if let Some(mut row) = read::job_of_name(&machine.rows, id)? {
            return Ok(Some((id, row.take_job().principal)));
        }
        // Runs are the jobs `sched.ID.TICK` and the tasks `sched/ID/TICK`.
        let of_job =
            id.strip_prefix("sched.").and_then(|rest| rest.rsplit_once('.')).map(|(id, _)| id);
        let Some(schedule_id) = of_job.or(id.strip_prefix("sched/")) else { continue };
        if let Some(mut row) = read::schedule(&machine.rows, schedule_id)? {
            return Ok(Some((id, row.take_schedule().principal)));
        }
    }
    Ok(None)
}
