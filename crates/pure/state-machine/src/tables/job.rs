//! Writes job rows, and counts their open tasks. Keeps each job at its place in `Retention`.

use raftgrid_proto::v1::{Job, JobRow, RetentionClass};

use crate::commands::jobs::job_phase::phase_name;
use crate::error::Fault;
use crate::keys;
use crate::machine::Machine;
use crate::read;
use crate::rows::{RowsError, Table};
use crate::tables::group::GroupTable;
use crate::tables::results;

pub(crate) struct JobTable;

impl JobTable {
    /// Writes the row with this command's position as its revision, and returns it.
    pub(crate) fn put(machine: &mut Machine<'_>, mut row: JobRow) -> JobRow {
        row.mut_job().revision = machine.position.get();
        row.mut_job().status = phase_name(row.get_job().phase).to_owned();
        update_retention(machine, &mut row);
        machine.put(Table::Job, keys::number(row.sequence), &row);
        row
    }

    /// Like `put`, for a job that is new, commits a round, ends or runs again. That changes what
    /// its group uses.
    pub(crate) fn put_and_count(
        machine: &mut Machine<'_>,
        row: JobRow,
    ) -> Result<JobRow, RowsError> {
        let old = read::job(&machine.rows, row.sequence)?;
        GroupTable::count(&mut machine.rows, old.as_ref(), Some(&row))?;
        Ok(Self::put(machine, row))
    }

    /// Writes a job with a spec of another size, which its group pays for. Its revision stays.
    pub(crate) fn rewrite(machine: &mut Machine<'_>, row: &JobRow) -> Result<(), RowsError> {
        let old = read::job(&machine.rows, row.sequence)?;
        GroupTable::count(&mut machine.rows, old.as_ref(), Some(row))?;
        machine.put(Table::Job, keys::number(row.sequence), row);
        Ok(())
    }

    pub(crate) fn retention_key(row: &JobRow) -> Vec<u8> {
        keys::retention_of(
            &row.get_job().principal,
            row.retention_class,
            row.retained_since_ms,
            row.sequence,
        )
    }

    /// Lets the age of an ended job count from now.
    pub(crate) fn restart_retention(machine: &mut Machine<'_>, mut row: JobRow) {
        machine.delete(Table::Retention, Self::retention_key(&row));
        row.retention_class = RetentionClass::RETENTION_NONE;
        Self::put(machine, row);
    }

    /// Moves an ended job into the class that it has in this cluster version. Its age stays.
    pub(crate) fn classify_again(
        machine: &mut Machine<'_>,
        mut row: JobRow,
    ) -> Result<(), RowsError> {
        machine.delete(Table::Retention, Self::retention_key(&row));
        row.retention_class = class_by_results(machine, &row)?;
        machine.put_bytes(Table::Retention, Self::retention_key(&row), Vec::new());
        machine.put(Table::Job, keys::number(row.sequence), &row);
        Ok(())
    }

    /// Deletes the row of a job that has no other rows left.
    pub(crate) fn delete(machine: &mut Machine<'_>, row: &JobRow) -> Result<(), RowsError> {
        machine.delete(Table::Retention, Self::retention_key(row));
        machine.delete(Table::JobById, row.get_job().job_id.clone().into_bytes());
        machine.delete(Table::Job, keys::number(row.sequence));
        GroupTable::count(&mut machine.rows, Some(row), None)
    }

    /// Reads the pipeline or sweep that has started a training. The training may outlive it.
    pub(crate) fn parent(machine: &Machine<'_>, row: &JobRow) -> Result<Option<JobRow>, RowsError> {
        Ok(read::job(&machine.rows, row.parent_sequence)?.filter(|parent| !parent.deleting))
    }

    /// Reads the row of a job that must exist.
    pub(crate) fn get(machine: &Machine<'_>, sequence: u64) -> Result<JobRow, Fault> {
        Ok(read::job(&machine.rows, sequence)?
            .ok_or_else(|| RowsError(format!("job {sequence} has no row")))?)
    }

    /// Updates the number of open tasks after a change of one task.
    pub(crate) fn count_task(
        machine: &mut Machine<'_>,
        sequence: u64,
        was_open: bool,
        is_open: bool,
    ) -> Result<(), Fault> {
        if was_open == is_open {
            return Ok(());
        }
        let mut row = Self::get(machine, sequence)?;
        row.open_tasks = if is_open {
            row.open_tasks + 1
        } else {
            row.open_tasks.checked_sub(1).expect("a task that was open was counted")
        };
        Self::put(machine, row);
        Ok(())
    }
}

/// The class of the job in the table `Retention`.
fn retention_class(machine: &Machine<'_>, row: &JobRow) -> RetentionClass {
    if !row.get_job().phase.is_over() || row.open_tasks > 0 {
        RetentionClass::RETENTION_LIVE
    } else if row.deleting {
        RetentionClass::RETENTION_DELETING
    } else if has_made_model(row.get_job()) || row.has_trainings || row.get_job().first_round > 0 {
        RetentionClass::RETENTION_TRAINING
    } else if results::are_marked(machine) {
        // A row that can't be read stops the replica at the next command that needs it.
        class_by_results(machine, row).unwrap_or(RetentionClass::RETENTION_TRAINING)
    } else {
        RetentionClass::RETENTION_JOB
    }
}

fn class_by_results(machine: &Machine<'_>, row: &JobRow) -> Result<RetentionClass, RowsError> {
    let checkpoints = read::checkpoints_of_job(&machine.rows, row)?.unwrap_or_default();
    Ok(if checkpoints.get_status().version > 0 {
        RetentionClass::RETENTION_TRAINING
    } else if row.has_kept_files || results::has_artifacts(machine, &row.get_job().job_id)? {
        RetentionClass::RETENTION_JOB_WITH_FILES
    } else {
        RetentionClass::RETENTION_JOB
    })
}

/// An initial model belongs to its owner, and stays when the job is deleted.
fn has_made_model(job: &Job) -> bool {
    job.has_model
        && (job.rounds_committed > 0 || job.get_spec().get_train().initial_model.is_empty())
}

/// Moves the job in the table `Retention` if its class has changed.
fn update_retention(machine: &mut Machine<'_>, row: &mut JobRow) {
    let class = retention_class(machine, row);
    if class == row.retention_class {
        return;
    }
    if row.retention_class != RetentionClass::RETENTION_NONE {
        machine.delete(Table::Retention, JobTable::retention_key(row));
    }
    row.retention_class = class;
    row.retained_since_ms =
        if class == RetentionClass::RETENTION_LIVE { 0 } else { machine.now_ms() };
    machine.put_bytes(Table::Retention, JobTable::retention_key(row), Vec::new());
}
