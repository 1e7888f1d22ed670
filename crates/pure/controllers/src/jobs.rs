//! Cleans up after jobs that ended, and pauses train jobs that have no tasks left. Proposes
//! CancelTask and FailJob.
//!
//! The command that ends a job already cancels its waiting tasks and stops its running ones. The
//! trainers of a completed job finish by themselves: a script may evaluate the model for hours.
//! This controller cancels tasks that the command missed.

use raftgrid_proto::v1::{JobPhase, Phase, RoundPhase, TaskRow};

use crate::outbox::{Outbox, Subject};
use crate::step_context::StepContext;
use crate::stop_commands::{cancel, fail};
use crate::view::{JobView, View};

/// Returns whether the task may be placed: its job must be neither over nor paused, or lack its
/// outputs.
pub(crate) fn wants_tasks(view: &View, row: &TaskRow) -> bool {
    let Some(job) = view.jobs.get(&row.job_sequence) else { return true };
    match job.row.get_job().phase {
        JobPhase::JOB_INIT | JobPhase::JOB_RUNNING => true,
        JobPhase::JOB_STORING => job.row.restarts_trainers,
        JobPhase::JOB_COMPLETED
        | JobPhase::JOB_FAILED
        | JobPhase::JOB_CANCELLED
        | JobPhase::JOB_PAUSED
        | JobPhase::JOB_REJECTED => false,
    }
}

pub(crate) fn step(context: &StepContext<'_>, outbox: &mut Outbox) {
    let view = context.view;
    for (sequence, job) in view.driven_jobs() {
        match job.row.get_job().phase {
            JobPhase::JOB_STORING if job.row.restarts_trainers => {}
            JobPhase::JOB_STORING | JobPhase::JOB_COMPLETED => cancel_tasks(
                view,
                sequence,
                "the job has completed",
                |row| row.open_epoch == 0,
                outbox,
            ),
            JobPhase::JOB_FAILED | JobPhase::JOB_CANCELLED | JobPhase::JOB_REJECTED => {
                cancel_tasks(view, sequence, "the job is over", |_| true, outbox);
            }
            JobPhase::JOB_INIT | JobPhase::JOB_RUNNING => {
                fail_without_tasks(view, sequence, job, outbox)
            }
            JobPhase::JOB_PAUSED => {}
        }
    }
}

fn cancel_tasks(
    view: &View,
    job: u64,
    reason: &str,
    ends: impl Fn(&TaskRow) -> bool,
    outbox: &mut Outbox,
) {
    for (task, row) in view.tasks_of_job(job) {
        let subject = Subject::Task(task);
        // A task in STOPPING ends with its report or with its lease.
        if row.get_task().phase != Phase::PHASE_STOPPING && ends(row) && outbox.is_free(&subject) {
            outbox.put(subject, cancel(row, reason));
        }
    }
}

/// Pauses a train job if its tasks are all over before its last round. Fails one that has trained
/// nothing.
fn fail_without_tasks(view: &View, sequence: u64, job: &JobView, outbox: &mut Outbox) {
    let row = &job.row;
    if !row.get_job().get_spec().has_train()
        || row.open_tasks > 0
        || view.tasks_of_job(sequence).next().is_some()
    {
        return;
    }
    if job.head().is_some_and(|head| head.row.phase == RoundPhase::ROUND_SEALED) {
        // A sealed round needs no trainer. If it is the last round, its aggregation completes the
        // job.
        return;
    }
    let subject = Subject::Job(sequence);
    if outbox.is_free(&subject) {
        let reason = "no trainer is left: all tasks of the job are over";
        let phase = if row.get_job().rounds_committed == 0 {
            JobPhase::JOB_FAILED
        } else {
            JobPhase::JOB_PAUSED
        };
        outbox.put(subject, fail(row.get_job().get_job_id(), phase, reason));
    }
}
