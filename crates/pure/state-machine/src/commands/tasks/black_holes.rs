//! A black hole is a node on which the tasks of a job fail at once, while they keep running on
//! others. It is always free, so it would use up the retries of all waiting tasks.
//!
//! The evidence is weak, because the tasks may differ in their data. So only this job bars the
//! node, and only for a while. `suspicion` cordons it when the tasks have completed elsewhere.

use raftgrid_proto::v1::{AttemptEnd, JobRow, TaskRow};

use super::barred_nodes::{put, take};
use crate::commands::jobs::{arrays, dag};
use crate::error::Fault;
use crate::limits::{AT_ONCE_FACTOR, AVOIDED_MS, BARRED_AGAIN_MS, SUSPICIOUS_FAILURES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::tables::{JobTable, TaskTable, is_over};

/// Counts the failure of the task's open attempt. Returns whether its node is to blame.
pub(super) fn count_failure(machine: &mut Machine<'_>, task: &TaskRow) -> Result<bool, Fault> {
    let Some(mut job) = job_of(machine, task)? else { return Ok(false) };
    // The steps of a pipeline are different programs. One that fails again and again has a bug.
    if dag::is_graph(job.get_job().get_spec()) && task.get_task().attempt > 1 {
        return Ok(false);
    }
    let node_id = task.get_task().get_assigned_node_id();
    let mut hole = take(&mut job, node_id).unwrap_or_default();
    node_id.clone_into(&mut hole.node_id);
    hole.failures = hole.failures.saturating_add(1);
    let has_many = hole.failures >= SUSPICIOUS_FAILURES_MAX;
    let others = if has_many { other_open_tasks(machine, &job, task)? } else { Vec::new() };
    let is_to_blame = keep_running_only_elsewhere(machine, task, &others);
    if is_to_blame && hole.barred_until_ms <= machine.now_ms() {
        let duration_ms = if hole.barred_until_ms == 0 { AVOIDED_MS } else { BARRED_AGAIN_MS };
        hole.barred_until_ms = machine.now_ms().saturating_add(duration_ms);
    }
    put(machine, job, hole);
    if is_to_blame {
        others.into_iter().try_for_each(|other| refund(machine, other, node_id))?;
    }
    Ok(is_to_blame)
}

/// Trusts the node on which this task has completed.
pub(super) fn clear(machine: &mut Machine<'_>, task: &TaskRow) -> Result<(), Fault> {
    let Some(mut job) = job_of(machine, task)? else { return Ok(()) };
    if take(&mut job, task.get_task().get_assigned_node_id()).is_some() {
        JobTable::put(machine, job);
    }
    Ok(())
}

/// The member of a gang also fails because of the others.
fn job_of(machine: &Machine<'_>, task: &TaskRow) -> Result<Option<JobRow>, Fault> {
    if task.job_sequence == 0 || task.gang.is_some() {
        return Ok(None);
    }
    Ok(Some(JobTable::get(machine, task.job_sequence)?))
}

fn other_open_tasks(
    machine: &Machine<'_>,
    job: &JobRow,
    task: &TaskRow,
) -> Result<Vec<TaskRow>, Fault> {
    let mut tasks = if arrays::is_array(job.get_job().get_spec()) {
        read::open_elements(&machine.rows, job.sequence)?
    } else {
        read::tasks_of_job(&machine.rows, job.sequence)?
    };
    tasks.retain(|other| other.sequence != task.sequence && !is_over(other.get_task()));
    Ok(tasks)
}

/// Whether tasks have run much longer than the failed one, but none on its node.
fn keep_running_only_elsewhere(
    machine: &Machine<'_>,
    failed: &TaskRow,
    others: &[TaskRow],
) -> bool {
    let run_ms = |row: &TaskRow| {
        let open = row.attempts.last().filter(|it| it.end == AttemptEnd::ATTEMPT_OPEN);
        let started = open.filter(|it| it.started_ms != 0);
        started.map_or(0, |it| machine.now_ms().saturating_sub(it.started_ms))
    };
    let lasting = others.iter().filter(|other| run_ms(other) > AT_ONCE_FACTOR * run_ms(failed));
    let nodes: Vec<&str> = lasting.map(|other| other.get_task().get_assigned_node_id()).collect();
    !nodes.is_empty() && !nodes.contains(&failed.get_task().get_assigned_node_id())
}

/// Gives a task the retries back that it has used up on the node.
fn refund(machine: &mut Machine<'_>, mut task: TaskRow, node_id: &str) -> Result<(), Fault> {
    let mut refunded = 0;
    for attempt in task.attempts.iter_mut() {
        if attempt.node_id == node_id && attempt.end == AttemptEnd::ATTEMPT_FAILED {
            attempt.end = AttemptEnd::ATTEMPT_GIVEN_BACK;
            refunded += 1;
        }
    }
    if refunded > 0 {
        task.user_failures = task.user_failures.saturating_sub(refunded);
        task.node_faults += refunded;
        let window = task.mut_retry_window();
        window.failures = window.failures.saturating_sub(refunded);
        TaskTable::put(machine, task)?;
    }
    Ok(())
}
