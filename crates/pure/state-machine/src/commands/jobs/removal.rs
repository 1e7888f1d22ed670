//! RemoveJob and DeleteEnded: jobs and tasks that have ended are deleted, with all their rows and
//! artifacts.
//!
//! One command deletes `ROWS_REMOVED_PER_COMMAND` rows, and at most one more part of a task's
//! outputs. The rest of a larger job waits in the class DELETING of the table `Retention`, and the
//! leader proposes DeleteEnded until it is gone. Clients can't read the job during that time.

use raftgrid_proto::groups::{group_of, key_prefix};
use raftgrid_proto::v1::{CommandReply, DeleteEnded, JobPhase, JobRow, RemoveJob, TaskRow};

use super::outputs;
use crate::commands::artifacts::artifact_deletion::{CHECKPOINT_KIND, OUTPUT_KIND, end_reference};
use crate::commands::artifacts::artifact_use;
use crate::commands::artifacts::{artifact_deletion, name_versions, names};
use crate::commands::kv::writes;
use crate::commands::lookup;
use crate::commands::tasks::{checkpoint_folders, dependents, logs, stand_ins};
use crate::commands::training::{archive, kept_rounds};
use crate::error::{Fault, Handled};
use crate::keys;
use crate::limits::{ENDED_PER_COMMAND_MAX, OUTPUTS_READ_MAX, ROWS_REMOVED_PER_COMMAND};
use crate::machine::Machine;
use crate::read;
use crate::reply::{in_use, invalid, precondition};
use crate::rows::{Rows as _, RowsError, Table};
use crate::tables::{self, ArtifactReferences, JobTable, Reference, TaskTable};
use crate::text_limits::parse_number;

/// Deletes a job by its name, as a user asked.
pub(crate) fn remove_job(machine: &mut Machine<'_>, command: &RemoveJob) -> Handled {
    let row = lookup::job(machine, &command.job_id)?;
    check_may_remove(machine, &row)?;
    let mut left = ROWS_REMOVED_PER_COMMAND;
    remove_part(machine, row, &mut left)?;
    Ok(CommandReply { id: command.job_id.clone(), ..machine.ok() })
}

/// Frees the names of a pipeline's training for one that begins again. Its final model and its
/// outputs stay, as `JOB/earlier/NAME`. The leader deletes the rest.
pub(super) fn make_way(machine: &mut Machine<'_>, mut row: JobRow) -> Result<(), Fault> {
    check_may_remove(machine, &row)?;
    for trainer in read::tasks_of_job(&machine.rows, row.sequence)? {
        // Otherwise `remove_tasks` would never be done.
        if dependents::are_unresolved(machine, trainer.sequence)? {
            let id = &trainer.get_task().task_id;
            return Err(precondition(format!("{id} has only just ended; try again in a moment")));
        }
    }
    let job = row.get_job().clone();
    let model = read::artifact(&machine.rows, parse_number(&job.model_artifact).unwrap_or(0))?;
    if let Some(model) = model.filter(|_| job.phase == JobPhase::JOB_COMPLETED) {
        name_versions::replace(machine, &format!("{}/earlier/model", job.job_id), model)?;
    }
    for name in &job.outputs {
        if let Some((_, output)) = names::newest(&machine.rows, name)? {
            let earlier = name.replacen("/outputs/", "/earlier/outputs/", 1);
            name_versions::replace(machine, &earlier, output)?;
        }
    }
    outputs::delete(machine, row.mut_job())?;
    let mut left = usize::MAX;
    while !remove_tasks(machine, &mut row, &mut left)? {}
    hide(machine, row);
    Ok(())
}

/// Gives a job a name that no user can choose. The leader then deletes its rows.
pub(super) fn hide(machine: &mut Machine<'_>, mut row: JobRow) {
    let name = format!("{}#{}", row.get_job().job_id, row.sequence);
    machine.delete(Table::JobById, row.get_job().job_id.clone().into_bytes());
    machine.put_bytes(Table::JobById, name.clone().into_bytes(), keys::number(row.sequence));
    row.mut_job().job_id = name;
    JobTable::put(machine, JobRow { deleting: true, parent_sequence: 0, ..row });
}

fn check_may_remove(machine: &Machine<'_>, row: &JobRow) -> Result<(), Fault> {
    let job = row.get_job();
    if !job.phase.is_over() {
        let why = format!("job {} has not ended", job.job_id);
        return Err(precondition(why));
    }
    if row.open_tasks > 0 {
        let why = format!(
            "{} tasks of job {} are still stopping; try again in a moment",
            row.open_tasks, job.job_id
        );
        return Err(precondition(why));
    }
    if let Some(reference) = find_model_reference(machine, row)? {
        let why =
            format!("{reference} needs a model of job {}; cancel or delete it first", job.job_id);
        return Err(in_use(reference, why));
    }
    Ok(())
}

/// Returns who still needs a model of this job under the name `JOB/model`.
fn find_model_reference(machine: &Machine<'_>, row: &JobRow) -> Result<Option<String>, RowsError> {
    if row.deleting {
        return Ok(None);
    }
    ArtifactReferences::find_live(&machine.rows, ArtifactReferences::models_of(row.sequence))
}

/// Deletes the jobs and tasks that the leader names, as far as one command may. Those that don't
/// exist or haven't ended are passed over. The reply has the number of jobs and tasks that are
/// gone.
pub(crate) fn delete_ended(machine: &mut Machine<'_>, command: &DeleteEnded) -> Handled {
    let count = command.job_sequences.len() + command.task_sequences.len();
    if count == 0 || count > ENDED_PER_COMMAND_MAX {
        return Err(invalid(
            "job_sequences",
            format!("must be 1 to {ENDED_PER_COMMAND_MAX} with tasks, is {count}"),
        ));
    }
    let mut left = ROWS_REMOVED_PER_COMMAND;
    let mut gone = 0;
    for sequence in &command.job_sequences {
        let Some(row) = read::job(&machine.rows, *sequence)? else { continue };
        let ran_again = !row.deleting
            && command.ended_by_ms != 0
            && row.retained_since_ms > command.ended_by_ms;
        if left > 0 && row.get_job().phase.is_over() && row.open_tasks == 0 && !ran_again {
            if find_model_reference(machine, &row)?.is_some() {
                // Otherwise the leader would propose it again at once.
                JobTable::restart_retention(machine, row);
                left -= 1;
            } else {
                gone += u64::from(remove_part(machine, row, &mut left)?);
            }
        }
    }
    for sequence in &command.task_sequences {
        let Some(row) = read::task(&machine.rows, *sequence)? else { continue };
        if left > 0 && row.job_sequence == 0 && tables::is_over(row.get_task()) {
            left -= 1;
            gone += u64::from(remove_task(machine, &row, Reference::Task(*sequence), &mut left)?);
        }
    }
    Ok(CommandReply { number: gone, ..machine.ok() })
}

/// Deletes a task that has ended, unless it has unresolved dependents. Returns whether
/// it is gone.
///
/// Its outputs may need several commands. The task stays until the last one, so no new task can
/// take its id and lose its own outputs.
fn remove_task(
    machine: &mut Machine<'_>,
    row: &TaskRow,
    reference: Reference<'_>,
    left: &mut usize,
) -> Result<bool, Fault> {
    // The job that it stands for stays only if it runs again, or if its model is needed.
    if let Some(job) = stand_ins::job_of(machine, row)?
        && job.get_job().phase.is_over()
        && find_model_reference(machine, &job)?.is_none()
        && (job.open_tasks > 0 || !remove_part(machine, job, left)?)
    {
        return Ok(false);
    }
    if dependents::are_unresolved(machine, row.sequence)? || !remove_outputs(machine, row, left)? {
        return Ok(false);
    }
    if !checkpoint_folders::remove(machine, row, left)? || !logs::remove(machine, row, left)? {
        return Ok(false);
    }
    dependents::stop_waiting(machine, row)?;
    end_reference(machine, &row.get_task().get_spec().bundle_artifact, reference)?;
    artifact_use::end_inputs(machine, &row.inputs, reference)?;
    for attempt in row.get_attempts() {
        artifact_deletion::release_log(machine, &attempt.log_artifact)?;
    }
    TaskTable::delete(machine, row)?;
    Ok(true)
}

/// Deletes `left` rows of a job. Returns whether the job is gone.
fn remove_part(
    machine: &mut Machine<'_>,
    mut row: JobRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let sequence = row.sequence;
    row.deleting = true;
    outputs::delete(machine, row.mut_job())?;
    let has_no_rounds = kept_rounds::remove(machine, &mut row, left)?;
    let mut row = JobTable::put_and_count(machine, row)?;
    let emptied = has_no_rounds
        && remove_artifacts(machine, sequence, left)?
        && archive::release(machine, &mut row, left)?
        && remove_tasks(machine, &mut row, left)?
        && remove_rows(machine, Table::Contribution, sequence, left)?
        && remove_rows(machine, Table::Assignment, sequence, left)?
        && remove_rows(machine, Table::Round, sequence, left)?
        && remove_rows(machine, Table::CurvePoint, sequence, left)?
        && remove_rows(machine, Table::Failure, sequence, left)?
        && remove_rows(machine, Table::ArrayChunk, sequence, left)?;
    if !emptied {
        JobTable::put(machine, row);
        return Ok(false);
    }
    for artifact in artifact_use::named_by_job(row.get_job().get_spec()) {
        end_reference(machine, artifact, Reference::Job(sequence))?;
    }
    artifact_use::end_inputs(machine, &row.inputs, Reference::Job(sequence))?;
    JobTable::delete(machine, &row)?;
    Ok(true)
}

/// Like `remove_outputs`, in one command. It is for a trainer that gets no successor.
pub(super) fn remove_all_outputs(machine: &mut Machine<'_>, row: &TaskRow) -> Result<(), Fault> {
    let mut left = usize::MAX;
    while !remove_outputs(machine, row, &mut left)? {}
    Ok(())
}

/// Deletes what a task stored under its own id: its output as `TASK`, its files as
/// `TASK/outputs/NAME`, and its checkpoints as `TASK/NAME/VERSION`, each with a key
/// `checkpoint/TASK/NAME` among the keys of its group.
///
/// Other tasks and people may choose names that begin in the same way. Their artifacts stay, and so
/// does one that has another name or reference. Any number may come before the task's own rows.
/// So a command that stops early stores a cursor, and the next one continues there.
///
/// Subtracts the rows that it reads from `left`. Returns false if another command may find more.
fn remove_outputs(
    machine: &mut Machine<'_>,
    row: &TaskRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let task_id = &row.get_task().task_id;
    let group = group_of(&row.get_task().principal);
    let cursor =
        machine.rows.get(Table::RemovalCursor, &keys::number(row.sequence))?.unwrap_or_default();
    remove_output(machine, task_id, group)?;
    // In the order of the tables' numbers.
    let prefixes = [
        (Table::ArtifactByName, format!("{task_id}/")),
        (Table::Kv, format!("{}checkpoint/{task_id}/", key_prefix(group))),
    ];
    for (table, prefix) in prefixes {
        let from = match cursor.split_first() {
            Some((number, _)) if *number > table as u8 => continue,
            Some((number, key)) if *number == table as u8 => key,
            Some(_) | None => prefix.as_bytes(),
        };
        let mut found: Vec<Vec<u8>> = Vec::new();
        machine.rows.scan(table, from, &keys::after_prefix(prefix.as_bytes()), &mut |key, _| {
            found.push(key.to_vec());
            found.len() <= OUTPUTS_READ_MAX
        })?;
        let next = if found.len() > OUTPUTS_READ_MAX { found.pop() } else { None };
        *left = left.saturating_sub(found.len());
        for key in found {
            let slashes = key[prefix.len()..].iter().filter(|byte| **byte == b'/').count();
            match (table, slashes) {
                (Table::ArtifactByName, 1) => {
                    remove_output(machine, &String::from_utf8_lossy(&key), group)?
                }
                (Table::Kv, 0) => writes::delete_if_present(machine, &key)?,
                _ => {}
            }
        }
        if let Some(mut next) = next {
            next.insert(0, table as u8);
            machine.put_bytes(Table::RemovalCursor, keys::number(row.sequence), next);
            return Ok(false);
        }
    }
    if !cursor.is_empty() {
        machine.delete(Table::RemovalCursor, keys::number(row.sequence));
    }
    Ok(true)
}

/// Deletes the name if a task of `group` has stored an output or a checkpoint under it.
fn remove_output(machine: &mut Machine<'_>, name: &str, group: &str) -> Result<(), Fault> {
    let Some(mut row) = read::artifact_by_name(&machine.rows, name)? else { return Ok(()) };
    if row.name != name
        || group_of(&row.principal) != group
        || ![OUTPUT_KIND, CHECKPOINT_KIND].contains(&&*row.kind)
    {
        return Ok(());
    }
    let (own, others): (Vec<_>, Vec<_>) =
        row.take_names().into_iter().partition(|it| it.name == name);
    for version in own {
        names::drop_version(machine, name, version.version, false)?;
    }
    names::forget(machine, name)?;
    row.names = others.into();
    artifact_deletion::release(machine, row)
}

/// Returns the keys of a job's rows from `from` on, at most `left` of them, and whether that is
/// all.
fn keys_of_job(
    machine: &Machine<'_>,
    table: Table,
    from: Vec<u8>,
    job_sequence: u64,
    left: &mut usize,
) -> Result<(Vec<Vec<u8>>, bool), RowsError> {
    let mut found = Vec::new();
    let mut all = true;
    machine.rows.scan(
        table,
        &from,
        &keys::after_prefix(&keys::number(job_sequence)),
        &mut |key, _| {
            all = found.len() < *left;
            if all {
                found.push(key.to_vec());
            }
            all
        },
    )?;
    *left -= found.len();
    Ok((found, all))
}

fn remove_rows(
    machine: &mut Machine<'_>,
    table: Table,
    job_sequence: u64,
    left: &mut usize,
) -> Result<bool, Fault> {
    let (found, all) = keys_of_job(machine, table, keys::number(job_sequence), job_sequence, left)?;
    for key in found {
        machine.delete(table, key);
    }
    Ok(all)
}

/// Artifacts with a name, and those that other jobs use, stay without their job.
fn remove_artifacts(
    machine: &mut Machine<'_>,
    job_sequence: u64,
    left: &mut usize,
) -> Result<bool, Fault> {
    let from = keys::number(job_sequence);
    let (found, all) = keys_of_job(machine, Table::ArtifactByJob, from, job_sequence, left)?;
    for key in found {
        let Some(mut row) =
            read::artifact(&machine.rows, keys::last_number(&key).unwrap_or_default())?
        else {
            // A refusal would stop the deletion of all other jobs.
            machine.delete(Table::ArtifactByJob, key);
            continue;
        };
        row.job_sequence = 0;
        row.job_id.clear();
        artifact_deletion::release(machine, row)?;
    }
    Ok(all)
}

/// Tasks are deleted in their order. The job's row says how far, so that no command reads the
/// deleted ones again.
fn remove_tasks(
    machine: &mut Machine<'_>,
    row: &mut JobRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let from = keys::pair(row.sequence, row.tasks_deleted_to + 1);
    let (found, all) = keys_of_job(machine, Table::TaskByJob, from, row.sequence, &mut { *left })?;
    for sequence in found.iter().filter_map(|key| keys::last_number(key)) {
        // The outputs of the tasks before this one count, too.
        let Some(rest) = left.checked_sub(1) else { return Ok(false) };
        *left = rest;
        let task = read::task(&machine.rows, sequence)?
            .ok_or_else(|| RowsError(format!("task {sequence} is in the index of jobs only")))?;
        if !remove_task(machine, &task, Reference::Job(row.sequence), left)? {
            return Ok(false);
        }
        row.tasks_deleted_to = sequence;
    }
    Ok(all)
}
