//! UpdateCheckpoints: a worker begins an attempt with a checkpoint folder, commits a snapshot, or
//! says what is wrong. The lease fences it, so an old attempt can't replace a newer snapshot.

use raftgrid_proto::checkpoints::snapshots_name;
use raftgrid_proto::v1::{
    CheckpointUpdate_oneof_kind as Update, CheckpointsRow, CommandReply, Phase, SnapshotCommit,
    TaskRow, UpdateCheckpoints, UpdateCheckpointsResponse,
};

use super::{checkpoint_folders, lifecycle, restart_costs, retries};
use crate::commands::artifacts::snapshots;
use crate::commands::lookup;
use crate::error::{Fault, Handled};
use crate::limits::CHECKPOINT_NOTES_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, precondition};
use crate::text_limits::{cut, encode};
use crate::versions::{QUICK_RESTARTS, TREES, WHOLE_RESULTS};

pub(crate) fn update(machine: &mut Machine<'_>, command: &UpdateCheckpoints) -> Handled {
    let task = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    let Some(mut row) = read::checkpoints_of_task(&machine.rows, &task)? else {
        return Err(precondition(format!("task {} has no checkpoint folder", command.task_id)));
    };
    let mut response = UpdateCheckpointsResponse::new();
    match &command.get_update().kind {
        Some(Update::discard(_)) if machine.has_version(WHOLE_RESULTS) => {
            snapshots::delete_unused_chunks(machine, &row.get_status().owner)?;
        }
        Some(Update::damaged_version(version)) if machine.has_version(WHOLE_RESULTS) => {
            note_damage(machine, &mut row, *version)?;
        }
        None | Some(Update::discard(_) | Update::damaged_version(_)) => {
            return Err(invalid("update", "must be set"));
        }
        Some(Update::begin(_)) => response = begin(machine, &mut row, &task)?,
        Some(Update::commit(snapshot)) => commit(machine, &mut row, &task, snapshot)?,
        Some(Update::warning(text)) => row.mut_status().warning = cut(text),
        Some(Update::note(text)) => add_note(&mut row, cut(text)),
        Some(Update::progress(it)) => restart_costs::note_progress(machine, &mut row, &task, it),
        Some(Update::refusal(reason)) => {
            lifecycle::fail(machine, task, Phase::PHASE_ERROR, reason)?;
        }
    }
    checkpoint_folders::put(machine, &row);
    response.status = row.status;
    Ok(CommandReply { data: encode(&response), ..machine.ok() })
}

/// No member starts its program before all have begun. So all get the same snapshot.
fn begin(
    machine: &mut Machine<'_>,
    row: &mut CheckpointsRow,
    task: &TaskRow,
) -> Result<UpdateCheckpointsResponse, Fault> {
    let owner = row.get_status().owner.clone();
    let snapshot = checkpoint_folders::choose(machine, row)?;
    if snapshot.is_none() && row.get_status().version > 0 {
        return Err(precondition(format!(
            "all versions of {} were deleted, and the program must not start from zero; submit a \
             new job",
            snapshots_name(&owner)
        )));
    }
    if snapshot.is_none() && task.get_task().attempt > 1 {
        let note =
            "an attempt has started from the beginning, because no checkpoint was stored yet";
        add_note(row, note.to_owned());
    }
    snapshots::delete_unused_chunks(machine, &owner)?;
    restart_costs::begin(machine, row, task);
    let snapshot = snapshot.unwrap_or_default();
    Ok(UpdateCheckpointsResponse {
        manifest_artifact: snapshot.artifact_id,
        version: snapshot.version,
        ..UpdateCheckpointsResponse::default()
    })
}

fn commit(
    machine: &mut Machine<'_>,
    row: &mut CheckpointsRow,
    task: &TaskRow,
    snapshot: &SnapshotCommit,
) -> Result<(), Fault> {
    let owner = row.get_status().owner.clone();
    let known = snapshots::list(machine, &owner)?;
    if known.iter().any(|version| version.artifact_id == snapshot.manifest_artifact) {
        return Ok(());
    }
    let version = snapshots::add(machine, &owner, &task.get_task().principal, snapshot)?;
    if snapshot.has_new_checkpoint {
        retries::give_back(machine, task, row, &snapshot.newest)?;
        checkpoint_folders::note_progress(row, task.open_epoch);
    }
    if snapshot.has_new_checkpoint && machine.has_version(QUICK_RESTARTS) {
        row.checkpoint_version = version;
    }
    let keep_every = task.get_task().get_spec().get_checkpoints().keep_every;
    if snapshot.has_new_checkpoint && keep_every != 0 && machine.has_version(TREES) {
        row.checkpoints_stored += 1;
        if row.checkpoints_stored.is_multiple_of(keep_every.into()) {
            snapshots::keep(machine, &owner, snapshot.manifest_artifact)?;
        }
    }
    if snapshot.has_new_checkpoint || snapshot.is_final {
        restart_costs::note_save(machine, row, task, snapshot);
    }
    if snapshot.is_final && machine.has_version(WHOLE_RESULTS) {
        row.final_epoch = task.open_epoch;
    }
    let status = row.mut_status();
    status.version = version;
    status.stored_ms = machine.now_ms();
    status.newest = cut(&snapshot.newest);
    Ok(())
}

/// Fails if no other snapshot is left.
fn note_damage(machine: &Machine<'_>, row: &mut CheckpointsRow, version: u64) -> Result<(), Fault> {
    let name = snapshots_name(&row.get_status().owner);
    let all = checkpoint_folders::current(machine, row)?;
    let is_damaged = |known: &u64| *known == version || row.damaged_versions.contains(known);
    let damaged = Vec::from_iter(all.iter().map(|it| it.version).filter(is_damaged));
    if damaged.len() == all.len() {
        return Err(precondition(format!("all versions of {name} are damaged")));
    }
    row.damaged_versions = damaged;
    add_note(row, format!("{name}@{version} is damaged, so an attempt has got an older snapshot"));
    Ok(())
}

fn add_note(row: &mut CheckpointsRow, note: String) {
    let notes = &mut row.mut_status().notes;
    if notes.len() < CHECKPOINT_NOTES_MAX && !notes.contains(&note) {
        notes.push(note);
    }
}
