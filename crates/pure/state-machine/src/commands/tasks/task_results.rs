//! ReportResult and ExpireLease: the two ways in which an attempt ends. Both name the epoch of the
//! open lease. So if both are proposed, only the first one takes effect.

use protobuf::SingularPtrField;
use raftgrid_base::mutant;
use raftgrid_proto::exit_code;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::limits::{ID_BYTES_MAX, RESULT_BYTES_MAX};
use raftgrid_proto::v1::{
    Assign, Assignment, CommandReply, ExpireLease, JobRow, LastReport, Outcome, Phase,
    ReportResult, StopFor, TaskRow, TaskStatus,
};

use super::lifecycle::{Interruption, complete, interrupt, stopped, user_failure};
use super::{barred_nodes, black_holes, gangs, launch, retries, task_outputs};
use crate::attempts;
use crate::commands::access::groups;
use crate::commands::cluster::suspicion;
use crate::commands::lookup;
use crate::commands::training::{script_problems, verifications};
use crate::error::{Fault, Handled};
use crate::limits::{NODE_FAILURES_FREE, NOTE_BYTES_MAX};
use crate::machine::Machine;
use crate::reply::{invalid, stale_lease};
use crate::tables::JobTable;
use crate::text_limits::{check_bytes, cut, hash_parts};
use crate::versions::{OWNERS_AND_RESULTS, QUICK_RESTARTS};
use crate::{read, views};

/// Returns the digest of a report that was sent without one: a SHA-256 of the final status and the
/// result. A repeated report gets the same reply.
pub fn report_digest(final_status: TaskStatus, result_data: &str) -> Vec<u8> {
    hash_parts(&[&(final_status as i32).to_be_bytes(), result_data.as_bytes()])
}

/// Returns the epoch that a report is for. A legacy agent sends none: then it is the open one, if
/// the report comes from the node that has the task.
fn reported_epoch(row: &TaskRow, command: &ReportResult) -> Option<u64> {
    if command.epoch != 0 {
        return Some(command.epoch);
    }
    let assigned =
        !command.node_id.is_empty() && row.get_task().assigned_node_id == command.node_id;
    (assigned && row.open_epoch != 0).then_some(row.open_epoch)
}

/// Returns the reply to the same report, if it was sent before. Without an epoch, only while no
/// attempt is open.
fn previous_reply(row: &TaskRow, command: &ReportResult, digest: &[u8]) -> Option<CommandReply> {
    let last = row.last_report.as_ref()?;
    let same_attempt =
        if command.epoch != 0 { last.epoch == command.epoch } else { row.open_epoch == 0 };
    (same_attempt && last.digest == digest).then(|| last.get_reply().clone())
}

/// Returns the id of an artifact of the task's group. Returns "" for one that doesn't exist,
/// because another group could create it later.
fn reported_artifact(
    machine: &Machine<'_>,
    task: &TaskRow,
    artifact: &str,
) -> Result<String, Fault> {
    if machine.is_trusted() || artifact.is_empty() {
        return Ok(artifact.to_owned());
    }
    groups::check_artifact(machine, group_of(&task.get_task().principal), artifact)?;
    Ok(views::find_artifact(&machine.rows, artifact)?
        .map(|row| row.artifact_id.to_string())
        .unwrap_or_default())
}

/// The message of a reply to a report that ends only a process of a trainer, and not its task.
const RESTARTS: &str = "the trainer starts again";

pub(crate) fn report(machine: &mut Machine<'_>, command: &ReportResult) -> Handled {
    let task_id = &command.task_id;
    match command.final_status {
        TaskStatus::COMPLETED | TaskStatus::FAILED => {}
        TaskStatus::PENDING | TaskStatus::ASSIGNED | TaskStatus::RUNNING => {
            return Err(invalid(
                "final_status",
                format!("must be COMPLETED or FAILED, is {:?}", command.final_status),
            ));
        }
    }
    check_bytes("result_data", command.result_data.len(), RESULT_BYTES_MAX)?;
    check_bytes("digest", command.digest.len(), NOTE_BYTES_MAX)?;
    check_bytes("log_artifact", command.log_artifact.len(), ID_BYTES_MAX)?;
    let mut row = lookup::task(machine, task_id)?;
    let digest = if command.digest.is_empty() {
        report_digest(command.final_status, &command.result_data)
    } else {
        command.digest.clone()
    };
    if let Some(mut reply) = previous_reply(&row, command, &digest) {
        reply.outcome = Outcome::EXISTING;
        return Ok(reply);
    }
    let epoch = reported_epoch(&row, command).ok_or_else(|| stale_lease(task_id, command.epoch))?;
    if row.open_epoch != epoch && !(mutant::on("stale_report_accepted") && row.open_epoch != 0) {
        return Err(stale_lease(task_id, epoch));
    }

    let has_completed = command.final_status == TaskStatus::COMPLETED;
    let restarts = row.must_restart || (row.has_verification() && has_completed);
    let message = if restarts { RESTARTS.to_owned() } else { String::new() };
    let reply = CommandReply { id: task_id.clone(), number: epoch, message, ..machine.ok() };
    row.last_report = SingularPtrField::some(LastReport {
        epoch,
        digest,
        reply: SingularPtrField::some(reply.clone()),
        ..LastReport::default()
    });
    let log_artifact = reported_artifact(machine, &row, &command.log_artifact)?;
    attempts::logged(&mut row, &log_artifact);
    attempts::measured(&mut row, command.measurement.as_ref());
    note_kept_files(machine, &mut row, &command.kept_folder)?;
    verifications::note_end(machine, &row)?;
    if restarts {
        restart_in_place(machine, row)?;
    } else if has_completed {
        record_success(machine, row, command)?;
    } else {
        record_failure(machine, row, command)?;
    }
    Ok(reply)
}

/// Records where the attempt has left files. That keeps its task and its job from expiring.
fn note_kept_files(
    machine: &mut Machine<'_>,
    row: &mut TaskRow,
    folder: &str,
) -> Result<(), Fault> {
    if folder.is_empty() || machine.meta.cluster_version < OWNERS_AND_RESULTS {
        return Ok(());
    }
    let task = row.mut_task();
    task.kept_files = cut(&format!("{}:{folder}", task.assigned_node_id));
    if let Some(job_row) = read::job(&machine.rows, row.job_sequence)? {
        JobTable::put(machine, JobRow { has_kept_files: true, ..job_row });
    }
    Ok(())
}

/// Starts the next attempt of a trainer on the same node, so that no other job gets its slot. If
/// that node takes no more tasks, the trainer waits for another one.
fn restart_in_place(machine: &mut Machine<'_>, mut row: TaskRow) -> Result<(), Fault> {
    let task = row.get_task();
    let assignment = Assignment {
        task_id: task.task_id.clone(),
        node_id: task.assigned_node_id.clone(),
        ..Assignment::default()
    };
    if task.phase != Phase::PHASE_STOPPING {
        row.stop_for = StopFor::STOP_FOR_REQUEUE;
        row.mut_task().failure_reason = "a verification needs a process of its own".to_owned();
    }
    stopped(machine, row, "")?;
    let assign = Assign { assignments: vec![assignment].into(), ..Assign::default() };
    machine.try_as("", |inner| launch::assign(inner, &assign)).map(drop)
}

/// Completes the task with the outputs of this attempt, or runs it again if one of them is gone.
fn record_success(
    machine: &mut Machine<'_>,
    row: TaskRow,
    command: &ReportResult,
) -> Result<(), Fault> {
    if !task_outputs::are_intact(&machine.rows, row.get_task(), &command.output_artifacts)? {
        let reason = "an output was replaced or deleted before the attempt completed";
        interrupt(machine, row, Interruption::GivenBack, command.backoff_ms, reason)?;
        return Ok(());
    }
    task_outputs::set_others_aside(machine, row.get_task(), &command.output_artifacts)?;
    black_holes::clear(machine, &row)?;
    suspicion::task_completed(machine, &row)?;
    complete(machine, row, &command.result_data)?;
    Ok(())
}

/// Ends a failed attempt. It costs a retry, unless the worker returned the task or was at fault.
fn record_failure(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    command: &ReportResult,
) -> Result<(), Fault> {
    row.mut_task().result_data = command.result_data.clone();
    let reason = match command.reason.as_str() {
        "" => format!("exit code {}", command.exit_code),
        reason => reason.to_owned(),
    };
    script_problems::note_failure(machine, row.job_sequence, &reason)?;
    // A worker that stops an attempt, for example to drain, returns the task with this code.
    let returned = command.exit_code == exit_code::TRY_AGAIN && !command.infrastructure;
    let is_stopping = row.get_task().phase == Phase::PHASE_STOPPING;
    let is_black_hole = !returned && !is_stopping && black_holes::count_failure(machine, &row)?;
    let again =
        !matches!(command.exit_code, exit_code::USAGE | exit_code::DATA | exit_code::NO_INPUT);
    let spec = row.get_task().get_spec();
    let may_run_twice = !spec.retries_given || spec.max_retries > 0;
    // A program that asks for a retry has run.
    let has_run = !command.infrastructure || command.exit_code == exit_code::TRY_AGAIN;
    let is_node_fault = command.infrastructure || (is_black_hole && again);
    let free = is_node_fault && (may_run_twice || !has_run) && row.node_faults < NODE_FAILURES_FREE;
    let own_error = if machine.has_version(QUICK_RESTARTS) { &command.own_error } else { "" };
    let is_cause = !is_stopping || gangs::note_own_error(machine, &row, own_error)?;
    if free && is_cause {
        row.node_faults += 1;
        barred_nodes::blame_member(machine, &row)?;
    }
    let backoff_ms = retries::delay_ms(machine, &row, command.backoff_ms)?;
    if returned || (free && (is_cause || !machine.has_version(QUICK_RESTARTS))) {
        interrupt(machine, row, Interruption::GivenBack, backoff_ms, &reason)?;
    } else {
        let row = user_failure(machine, row, backoff_ms, &reason, again)?;
        gangs::note_own_error(machine, &row, own_error)?;
    }
    Ok(())
}

pub(crate) fn expire(machine: &mut Machine<'_>, command: &ExpireLease) -> Handled {
    let row = lookup::leased_task(machine, &command.task_id, command.epoch)?;
    let reason = if command.reason.is_empty() { "lease expired" } else { &command.reason };
    let kind = if command.give_up { Interruption::Fatal } else { Interruption::Lost };
    let backoff_ms = retries::delay_ms(machine, &row, command.backoff_ms)?;
    interrupt(machine, row, kind, backoff_ms, reason)?;
    Ok(machine.ok())
}
