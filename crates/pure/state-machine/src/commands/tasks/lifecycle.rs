//! Changes the state of a task: each function writes one transition, and the command handlers
//! choose which.
//!
//! A task that ends may end its job, and a job that ends stops its tasks. So this module and
//! `job_end` call each other.

use raftgrid_proto::trainers;
use raftgrid_proto::v1::{
    AttemptEnd, GangFailure, JobPhase, JobRow, Phase, RetryWindow, StopFor, TaskRow, TaskStatus,
};

use super::gangs::FailureCause;
use super::{barred_nodes, checkpoint_folders, dependencies, gangs, restart_costs, retries};
use crate::attempts;
use crate::commands::jobs::{dag, job_end};
use crate::error::Fault;
use crate::limits::{BACKOFF_MS_MAX, MAX_RETRIES_DEFAULT, RETRIES_TOTAL_FACTOR, RETRY_WINDOW_MS};
use crate::machine::Machine;
use crate::read;
use crate::tables::{JobTable, TaskTable, is_over};
use crate::text_limits::cut;

/// Why a lease ended without a result of the task.
#[derive(Clone, Copy)]
pub(crate) enum Interruption {
    /// The worker gave the task back, or the task asked for another attempt.
    GivenBack,
    /// The node has left, or did not renew the lease.
    Lost,
    /// The same, and the task probably caused it. It isn't tried again.
    Fatal,
}

/// Closes the lease if one is open, records how the attempt ended, and clears the fields that
/// belong to an attempt.
fn close_lease(
    machine: &mut Machine<'_>,
    row: &mut TaskRow,
    end: AttemptEnd,
    reason: &str,
) -> Result<(), Fault> {
    restart_costs::note_end(machine, row, reason)?;
    attempts::ended(machine, row, end, reason)?;
    row.open_epoch = 0;
    row.ready = false;
    row.has_step = false;
    row.must_restart = false;
    row.verification.clear();
    row.model_given = false;
    row.model_given_version = 0;
    row.model_given_position = 0;
    row.stop_requested_ms = 0;
    row.stop_for = StopFor::STOP_FOR_CANCEL;
    row.not_before_ms = 0;
    Ok(())
}

/// Writes the row. If the task has ended, notifies its job and the tasks that wait for it.
fn finish(machine: &mut Machine<'_>, row: TaskRow) -> Result<TaskRow, Fault> {
    let row = TaskTable::put(machine, row)?;
    if let Some(failure) = gangs::take_failure(machine, &row)? {
        restart_costs::explain(machine, &row, &failure.reason)?;
        member_failed(machine, &failure)?;
    }
    if is_over(row.get_task()) {
        if row.dependents > 0 {
            machine.ended.push(row.sequence);
        }
        if row.job_sequence != 0 {
            job_end::task_ended(machine, &row)?;
        }
    }
    Ok(row)
}

pub(crate) fn complete(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    result_data: &str,
) -> Result<TaskRow, Fault> {
    close_lease(machine, &mut row, AttemptEnd::ATTEMPT_COMPLETED, "")?;
    let now = machine.now_s();
    let task = row.mut_task();
    task.status = TaskStatus::COMPLETED;
    task.phase = Phase::PHASE_COMPLETED;
    task.completed_at = now;
    task.result_data = result_data.to_owned();
    task.failure_reason.clear();
    task.pending_reason.clear();
    finish(machine, row)
}

fn end_of(phase: Phase) -> AttemptEnd {
    match phase {
        Phase::PHASE_CANCELLED => AttemptEnd::ATTEMPT_CANCELLED,
        Phase::PHASE_DEADLINE => AttemptEnd::ATTEMPT_DEADLINE,
        Phase::PHASE_LOST => AttemptEnd::ATTEMPT_LOST,
        Phase::PHASE_QUEUED
        | Phase::PHASE_BLOCKED
        | Phase::PHASE_BACKOFF
        | Phase::PHASE_SUSPENDED
        | Phase::PHASE_LEASED
        | Phase::PHASE_ACTIVE
        | Phase::PHASE_STOPPING
        | Phase::PHASE_COMPLETED
        | Phase::PHASE_ERROR
        | Phase::PHASE_RETRIES_EXHAUSTED
        | Phase::PHASE_DEPENDENCY_FAILED => AttemptEnd::ATTEMPT_FAILED,
    }
}

pub(crate) fn fail(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    phase: Phase,
    reason: &str,
) -> Result<TaskRow, Fault> {
    close_lease(machine, &mut row, end_of(phase), reason)?;
    let now = machine.now_s();
    let task = row.mut_task();
    task.status = TaskStatus::FAILED;
    task.phase = phase;
    task.completed_at = now;
    task.failure_reason = cut(reason);
    task.pending_reason.clear();
    finish(machine, row)
}

fn back_off(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    end: AttemptEnd,
    backoff_ms: u64,
    reason: &str,
) -> Result<TaskRow, Fault> {
    close_lease(machine, &mut row, end, reason)?;
    row.not_before_ms = machine.now_ms().saturating_add(backoff_ms.min(BACKOFF_MS_MAX));
    let task = row.mut_task();
    task.status = TaskStatus::PENDING;
    task.phase = Phase::PHASE_BACKOFF;
    task.assigned_node_id.clear();
    task.started_at = 0;
    task.failure_reason = cut(reason);
    task.pending_reason = "backoff".to_owned();
    let row = finish(machine, row)?;
    gang_member_left(machine, &row)?;
    Ok(row)
}

fn past_deadline(row: &TaskRow, at_ms: u64) -> bool {
    let deadline = row.get_task().get_spec().deadline_unix_ms;
    deadline != 0 && at_ms >= deadline
}

/// Whether the job has ended, or needs the task no more. Then it isn't tried again.
fn job_has_ended(machine: &Machine<'_>, row: &TaskRow) -> Result<bool, Fault> {
    if row.job_sequence == 0 {
        return Ok(false);
    }
    let job = JobTable::get(machine, row.job_sequence)?;
    let is_unneeded =
        row.get_task().get_spec().auxiliary && !dag::idle_auxiliaries(machine, &job)?.is_empty();
    let is_dispensable = job.get_job().pins_shards
        && job.get_job().stopped
        && !trainers::is_essential(job.get_job(), &row.get_task().task_id);
    Ok(is_unneeded || is_dispensable || job.has_finished_trainer || !starts_tasks(&job))
}

fn starts_tasks(job: &JobRow) -> bool {
    match job.get_job().phase {
        JobPhase::JOB_STORING => job.restarts_trainers,
        phase => !phase.is_over(),
    }
}

/// Ends a lease for a reason that isn't the task's own failure. The task is tried again until its
/// deadline, however often that happens, unless the interruption is `Fatal`.
pub(crate) fn interrupt(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    kind: Interruption,
    backoff_ms: u64,
    reason: &str,
) -> Result<TaskRow, Fault> {
    if row.get_task().phase == Phase::PHASE_STOPPING {
        if gangs::explain_failure(machine, &row)? {
            restart_costs::explain(machine, &row, reason)?;
        }
        return stopped(machine, row, "");
    }
    row.infrastructure_failures = row.infrastructure_failures.saturating_add(1);
    gangs::count_failure(machine, &row, FailureCause::Infrastructure)?;
    if job_has_ended(machine, &row)? {
        return fail(machine, row, Phase::PHASE_CANCELLED, "its job has ended");
    }
    let (end, phase) = match kind {
        Interruption::GivenBack => (AttemptEnd::ATTEMPT_GIVEN_BACK, Phase::PHASE_DEADLINE),
        Interruption::Lost => (AttemptEnd::ATTEMPT_LOST, Phase::PHASE_LOST),
        Interruption::Fatal => return fail(machine, row, Phase::PHASE_LOST, reason),
    };
    if past_deadline(&row, machine.now_ms().saturating_add(backoff_ms.min(BACKOFF_MS_MAX))) {
        return fail(
            machine,
            row,
            phase,
            &format!("there is no time for another attempt before the deadline: {reason}"),
        );
    }
    back_off(machine, row, end, backoff_ms, reason)
}

/// Records that the task itself failed. If `retryable`, it is tried again as often as its spec
/// allows.
pub(crate) fn user_failure(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    backoff_ms: u64,
    reason: &str,
    retryable: bool,
) -> Result<TaskRow, Fault> {
    if row.get_task().phase == Phase::PHASE_STOPPING {
        return stopped(machine, row, "");
    }
    if gangs::keep_failure(machine, &row, reason, retryable)? {
        return back_off(machine, row, AttemptEnd::ATTEMPT_FAILED, backoff_ms, reason);
    }
    let exhausted = count_user_failure(machine, &mut row, retryable)?;
    if row.job_sequence != 0 && !starts_tasks(&JobTable::get(machine, row.job_sequence)?) {
        // The job has what it needs of this trainer. So its failure is final, and keeps its reason.
        return fail(machine, row, Phase::PHASE_ERROR, reason);
    }
    if let Some(phase) = exhausted {
        return fail(machine, row, phase, reason);
    }
    if past_deadline(&row, machine.now_ms().saturating_add(backoff_ms.min(BACKOFF_MS_MAX))) {
        let why = format!("there is no time for another attempt before the deadline: {reason}");
        return fail(machine, row, Phase::PHASE_DEADLINE, &why);
    }
    back_off(machine, row, AttemptEnd::ATTEMPT_FAILED, backoff_ms, reason)
}

/// Counts a failure of the task itself. Returns the phase in which it ends if it has no retry left.
fn count_user_failure(
    machine: &mut Machine<'_>,
    row: &mut TaskRow,
    retryable: bool,
) -> Result<Option<Phase>, Fault> {
    row.user_failures = row.user_failures.saturating_add(1);
    let gang_failures = gangs::count_failure(machine, row, FailureCause::User)?;
    let total = gang_failures.unwrap_or(row.user_failures);
    let recent = if gang_failures.is_some() {
        let mut job_row = JobTable::get(machine, row.job_sequence)?;
        let recent = count_in_window(job_row.mut_retry_window(), total, machine.now_ms());
        JobTable::put(machine, job_row);
        recent
    } else {
        count_in_window(row.mut_retry_window(), total, machine.now_ms())
    };
    // After progress, the node has the files of its rank, and has shown that it works.
    if !retries::has_progressed(machine, row)? {
        barred_nodes::blame_member(machine, row)?;
    }
    let has_snapshot_to_try = checkpoint_folders::count_failure(machine, row)?;
    let spec = row.get_task().get_spec();
    let allowed = if spec.retries_given { spec.max_retries } else { MAX_RETRIES_DEFAULT };
    let retries = if retryable { allowed } else { 0 };
    let has_retries = recent <= retries && total <= retries.saturating_mul(RETRIES_TOTAL_FACTOR);
    if has_retries && has_snapshot_to_try {
        return Ok(None);
    }
    Ok(Some(if retries == 0 { Phase::PHASE_ERROR } else { Phase::PHASE_RETRIES_EXHAUSTED }))
}

/// Adds a failure and returns those of its window. `total` is 1 again after a trainer's progress.
fn count_in_window(window: &mut RetryWindow, total: u32, now_ms: u64) -> u32 {
    if total == 1 || now_ms.saturating_sub(window.since_ms) >= RETRY_WINDOW_MS {
        *window = RetryWindow { since_ms: now_ms, ..RetryWindow::default() };
    }
    window.failures = window.failures.saturating_add(1);
    window.failures
}

/// Counts the failure of a gang member that failed by itself. The member waits for its next
/// attempt.
fn member_failed(machine: &mut Machine<'_>, failure: &GangFailure) -> Result<(), Fault> {
    let Some(mut row) =
        read::task(&machine.rows, failure.task_sequence)?.filter(|row| !is_over(row.get_task()))
    else {
        return Ok(());
    };
    match count_user_failure(machine, &mut row, failure.retryable)? {
        Some(phase) => fail(machine, row, phase, &failure.reason)?,
        None => TaskTable::put(machine, row)?,
    };
    Ok(())
}

/// Finishes a stop, because the process has ended or never existed. The task becomes what it was
/// stopped for. An empty `reason` keeps the one that was given with the stop.
pub(crate) fn stopped(
    machine: &mut Machine<'_>,
    row: TaskRow,
    reason: &str,
) -> Result<TaskRow, Fault> {
    let over = past_deadline(&row, machine.now_ms()) || job_has_ended(machine, &row)?;
    match row.stop_for {
        StopFor::STOP_FOR_SUSPEND if !over => suspended(machine, row, reason),
        StopFor::STOP_FOR_REQUEUE if !over => queued(machine, row),
        StopFor::STOP_FOR_CANCEL | StopFor::STOP_FOR_SUSPEND | StopFor::STOP_FOR_REQUEUE => {
            cancelled(machine, row, reason)
        }
    }
}

/// Takes the task out of the queue until it is resumed.
fn suspended(machine: &mut Machine<'_>, row: TaskRow, reason: &str) -> Result<TaskRow, Fault> {
    let given = row.get_task().failure_reason.clone();
    let reason = if reason.is_empty() { given.as_str() } else { reason };
    let pending = if reason.is_empty() { "suspended".to_owned() } else { cut(reason) };
    return_to_pending(machine, row, Phase::PHASE_SUSPENDED, AttemptEnd::ATTEMPT_SUSPENDED, pending)
}

/// Queues the task again without counting a failure. It is BLOCKED if it still waits for other
/// tasks.
pub(crate) fn queued(machine: &mut Machine<'_>, row: TaskRow) -> Result<TaskRow, Fault> {
    let (phase, pending) = match row.unmet {
        0 => (Phase::PHASE_QUEUED, String::new()),
        unmet => (Phase::PHASE_BLOCKED, dependencies::pending_reason(unmet)),
    };
    return_to_pending(machine, row, phase, AttemptEnd::ATTEMPT_REQUEUED, pending)
}

fn return_to_pending(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    phase: Phase,
    end: AttemptEnd,
    pending: String,
) -> Result<TaskRow, Fault> {
    let reason = row.get_task().failure_reason.clone();
    close_lease(machine, &mut row, end, &reason)?;
    let task = row.mut_task();
    task.status = TaskStatus::PENDING;
    task.phase = phase;
    task.assigned_node_id.clear();
    task.started_at = 0;
    task.failure_reason.clear();
    task.pending_reason = pending;
    let row = finish(machine, row)?;
    gang_member_left(machine, &row)?;
    Ok(row)
}

/// Ends a task that must not run any more. An empty `reason` keeps the one that was given with the
/// stop.
fn cancelled(machine: &mut Machine<'_>, row: TaskRow, reason: &str) -> Result<TaskRow, Fault> {
    let is_late = row.timed_out || past_deadline(&row, machine.now_ms());
    let phase = if is_late { Phase::PHASE_DEADLINE } else { Phase::PHASE_CANCELLED };
    let task = row.get_task();
    let given = if task.phase == Phase::PHASE_STOPPING {
        task.failure_reason.clone()
    } else {
        String::new()
    };
    let reason = match (reason, given.as_str()) {
        ("", "") => "cancelled",
        ("", given) => given,
        (reason, _) => reason,
    };
    fail(machine, row, phase, reason)
}

/// Cancels a task that hasn't ended. If it may have a process, it is STOPPING until the worker
/// reports, or the lease expires.
pub(crate) fn stop(
    machine: &mut Machine<'_>,
    row: TaskRow,
    reason: &str,
) -> Result<TaskRow, Fault> {
    stop_for(machine, row, StopFor::STOP_FOR_CANCEL, reason)
}

/// Stops a task to cancel, suspend or requeue it. A cancel replaces any other purpose, and nothing
/// replaces a cancel. The other members of its gang are queued again.
pub(crate) fn stop_for(
    machine: &mut Machine<'_>,
    row: TaskRow,
    end: StopFor,
    reason: &str,
) -> Result<TaskRow, Fault> {
    restart_costs::note_end(machine, &row, reason)?;
    let row = stop_alone(machine, row, end, reason)?;
    if row.open_epoch != 0 && end != StopFor::STOP_FOR_CANCEL {
        take_down_gang(machine, &row)?;
    }
    Ok(row)
}

/// Like `stop_for`, but leaves the other members of a gang alone.
fn stop_alone(
    machine: &mut Machine<'_>,
    mut row: TaskRow,
    end: StopFor,
    reason: &str,
) -> Result<TaskRow, Fault> {
    match row.get_task().status {
        TaskStatus::PENDING => {
            row.stop_for = end;
            stopped(machine, row, reason)
        }
        TaskStatus::ASSIGNED | TaskStatus::RUNNING => {
            let stopping = row.get_task().phase == Phase::PHASE_STOPPING;
            if stopping && (row.stop_for == end || row.stop_for == StopFor::STOP_FOR_CANCEL) {
                return Ok(row);
            }
            row.stop_for = end;
            if !stopping {
                row.stop_requested_ms = machine.now_ms();
            }
            let task = row.mut_task();
            task.status = TaskStatus::RUNNING;
            task.phase = Phase::PHASE_STOPPING;
            task.failure_reason = cut(match (reason, end) {
                ("", StopFor::STOP_FOR_CANCEL) => "cancelled",
                ("", StopFor::STOP_FOR_SUSPEND) => "suspended",
                ("", StopFor::STOP_FOR_REQUEUE) => "requeued",
                (reason, _) => reason,
            });
            TaskTable::put(machine, row)
        }
        TaskStatus::COMPLETED | TaskStatus::FAILED => Ok(row),
    }
}

/// Stops the other members of a gang and queues them again, because this member leaves its node
/// before it has ended.
fn take_down_gang(machine: &mut Machine<'_>, member: &TaskRow) -> Result<(), Fault> {
    if member.gang.is_none() {
        return Ok(());
    }
    let why = format!("member {} of the gang left its node", member.get_task().task_id);
    for row in gangs::open_members(machine, member.job_sequence)? {
        if row.sequence != member.sequence && row.get_task().phase != Phase::PHASE_STOPPING {
            stop_alone(machine, row, StopFor::STOP_FOR_REQUEUE, &why)?;
        }
    }
    Ok(())
}

/// Handles a gang member that was queued again or suspended.
fn gang_member_left(machine: &mut Machine<'_>, member: &TaskRow) -> Result<(), Fault> {
    if member.gang.is_none() {
        return Ok(());
    }
    take_down_gang(machine, member)?;
    let end = gangs::member_left(machine, member)?;
    job_end::end_by_task(machine, member.job_sequence, end)
}
