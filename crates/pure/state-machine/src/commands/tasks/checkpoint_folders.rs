//! The row of a checkpoint folder, from its first task to its last one. It decides which snapshot
//! an attempt gets.
//!
//! A program that fails may have a bad checkpoint, or a bug. So the newest snapshot is tried twice,
//! and the previous one once. An attempt never gets an empty folder in the place of a snapshot.

use raftgrid_proto::checkpoints::{chunk_name, owner};
use raftgrid_proto::limits::ID_BYTES_MAX;
use raftgrid_proto::v1::{
    CheckpointStatus, CheckpointsRow, Command_oneof_kind as Kind, JobSpec, NameVersion, TaskRow,
    TaskSpec,
};

use crate::commands::artifacts::{names, snapshots};
use crate::commands::jobs::job_types::{COMMAND, PYTHON, TORCHRUN};
use crate::error::Fault;
use crate::limits::NEWEST_SNAPSHOT_TRIES;
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::Table;

/// Gives a new task its row. A retry or a resumed job keeps the snapshots, and gets all its tries
/// again.
pub(crate) fn attach(machine: &mut Machine<'_>, task: &TaskRow) -> Result<(), Fault> {
    if !task.get_task().get_spec().has_checkpoints() {
        return Ok(());
    }
    check(task)?;
    let mut row = read::checkpoints_of_task(&machine.rows, task)?.unwrap_or_else(|| {
        let status = CheckpointStatus {
            owner: owner(task.get_task(), task.has_gang()).to_owned(),
            created_ms: machine.now_ms(),
            ..CheckpointStatus::default()
        };
        CheckpointsRow { status: Some(status).into(), ..CheckpointsRow::default() }
    });
    row.task_sequence = task.sequence;
    row.has_gone_back = false;
    row.damaged_versions.clear();
    row.mut_status().failures = 0;
    put(machine, &row);
    Ok(())
}

/// Whether a command has a spec with `keep_every`.
pub(crate) fn keeps_checkpoints(kind: &Kind) -> bool {
    let of_task = |spec: &TaskSpec| spec.get_checkpoints().keep_every != 0;
    let of_job = |spec: &JobSpec| {
        of_task(spec.get_task()) || spec.dag.iter().any(|it| of_task(it.get_spec()))
    };
    match kind {
        Kind::submit_task(command) => of_task(command.get_spec()),
        Kind::submit_job(command) => of_job(command.get_spec()),
        Kind::resume_job(command) => of_task(command.get_changes().get_task()),
        Kind::put_schedule(command) => {
            let schedule = command.get_schedule();
            of_job(schedule.get_job()) || of_task(schedule.get_task().get_spec())
        }
        _ => false,
    }
}

fn check(row: &TaskRow) -> Result<(), Fault> {
    let task = row.get_task();
    if ![COMMAND, PYTHON, TORCHRUN].contains(&task.task_type.as_str()) {
        let why = format!("are only for tasks of type {COMMAND}, {PYTHON} and {TORCHRUN}");
        return Err(invalid("checkpoints", why));
    }
    let gang = row.get_gang();
    if gang.min_members != gang.max_members && !task.get_spec().get_checkpoints().resizable {
        let why =
            "need a gang of one size; if the script can resume with other ranks, set resizable";
        return Err(invalid("checkpoints", why));
    }
    let longest_name = chunk_name(owner(task, row.has_gang()), &"0".repeat(ID_BYTES_MAX));
    names::check(&longest_name).map_err(|_| {
        invalid("checkpoints", "need a shorter id, with only letters, digits and . _ - /")
    })
}

pub(super) fn put(machine: &mut Machine<'_>, row: &CheckpointsRow) {
    machine.put(Table::Checkpoints, row.get_status().owner.clone().into_bytes(), row);
}

/// Makes the next attempt begin with an empty folder. The snapshots stay until it has stored new
/// ones.
pub(crate) fn begin_again(machine: &mut Machine<'_>, task: &TaskRow) -> Result<(), Fault> {
    let Some(mut row) = read::checkpoints_of_task(&machine.rows, task)? else { return Ok(()) };
    let old = row.take_status();
    row.outdated_version = row.outdated_version.max(old.version);
    row.clear_attempt();
    // Workers name their folders after this time, so none takes its old files.
    let created_ms = machine.now_ms().max(old.created_ms + 1);
    row.set_status(CheckpointStatus { owner: old.owner, created_ms, ..Default::default() });
    put(machine, &row);
    Ok(())
}

/// Returns the snapshots of today's code and inputs, the newest first.
pub(super) fn current(
    machine: &Machine<'_>,
    row: &CheckpointsRow,
) -> Result<Vec<NameVersion>, Fault> {
    let mut snapshots = snapshots::list(machine, &row.get_status().owner)?;
    snapshots.retain(|snapshot| snapshot.version > row.outdated_version);
    Ok(snapshots)
}

/// Returns the snapshot for the next attempt.
pub(super) fn choose(
    machine: &Machine<'_>,
    row: &CheckpointsRow,
) -> Result<Option<NameVersion>, Fault> {
    let mut snapshots = current(machine, row)?;
    snapshots.retain(|snapshot| !row.damaged_versions.contains(&snapshot.version));
    let goes_back = row.get_status().failures >= NEWEST_SNAPSHOT_TRIES && snapshots.len() > 1;
    Ok(snapshots.into_iter().nth(usize::from(goes_back)))
}

/// Records that an attempt has stored a new checkpoint. If it has gone back for that, it has only
/// caught up, so its next failure is final.
pub(super) fn note_progress(row: &mut CheckpointsRow, epoch: u64) {
    row.has_gone_back = row.get_status().failures >= NEWEST_SNAPSHOT_TRIES;
    row.progress_epoch = epoch;
    let status = row.mut_status();
    status.failures = 0;
    status.warning.clear();
}

/// Counts a failure of the task's program. Returns whether a snapshot is left to try.
pub(super) fn count_failure(machine: &mut Machine<'_>, task: &TaskRow) -> Result<bool, Fault> {
    let Some(mut row) = read::checkpoints_of_task(&machine.rows, task)? else { return Ok(true) };
    let snapshots = current(machine, &row)?.len();
    if row.has_gone_back {
        return Ok(false);
    }
    if snapshots == 0 || row.progress_epoch == task.get_task().lease_epoch {
        return Ok(true);
    }
    row.mut_status().failures += 1;
    put(machine, &row);
    Ok(row.get_status().failures < NEWEST_SNAPSHOT_TRIES + u32::from(snapshots > 1))
}

/// Deletes the row and the snapshots with their last task. Returns false if another command must go
/// on.
pub(crate) fn remove(
    machine: &mut Machine<'_>,
    task: &TaskRow,
    left: &mut usize,
) -> Result<bool, Fault> {
    let row = read::checkpoints_of_task(&machine.rows, task)?;
    let Some(row) = row.filter(|row| row.task_sequence == task.sequence) else { return Ok(true) };
    let owner = &row.get_status().owner;
    let is_empty = snapshots::remove(machine, owner, left)?;
    if is_empty {
        machine.delete(Table::Checkpoints, owner.clone().into_bytes());
    }
    Ok(is_empty)
}
