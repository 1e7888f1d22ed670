//! Jobs of type `dag`: several tasks that depend on each other.
//!
//! The command that submits the job makes all its tasks, each after those that it depends on. So a
//! cycle can't be written, and the job's row needs no copy of the tasks. The job has ended when all
//! its tasks have. It is COMPLETED unless a task failed unexpectedly.

use raftgrid_proto::limits::{RESULT_BYTES_MAX, TASK_DATA_BYTES_MAX};
use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{DagTask, JobRow, JobSpec, Phase, TaskRow, TaskSpec, TaskStatus};
use serde_json::{Map, Value};

use super::job_phase::JobEnd;
use super::job_types::{DAG, check_task_type};
use crate::commands::tasks::dependencies;
use crate::commands::tasks::lifecycle;
use crate::error::Fault;
use crate::limits::{DAG_EDGES_MAX, DAG_NAME_BYTES_MAX, DAG_TASKS_MAX, DEPENDENCIES_MAX};
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::tables::JobTable;
use crate::text_limits::{check_bytes, check_name, check_spec};

/// Whether the job's tasks depend on each other.
pub(crate) fn is_graph(spec: &JobSpec) -> bool {
    spec.field_type == DAG
}

/// Checks the tasks of a job. Returns their indexes in an order in which each task comes after
/// those that it depends on.
pub(crate) fn order(tasks: &[DagTask]) -> Result<Vec<usize>, Fault> {
    if tasks.is_empty() || tasks.len() > DAG_TASKS_MAX {
        return Err(invalid(
            "spec.dag",
            format!("must be 1 to {DAG_TASKS_MAX} tasks, is {}", tasks.len()),
        ));
    }
    let mut by_name = BTreeMap::new();
    for (at, task) in tasks.iter().enumerate() {
        check_name("spec.dag.name", &task.name, DAG_NAME_BYTES_MAX, b"")?;
        if by_name.insert(task.name.as_str(), at).is_some() {
            return Err(invalid("spec.dag", format!("two tasks are called {}", task.name)));
        }
        check_task(task)?;
    }
    let edges: usize = tasks.iter().map(|task| task.depends_on.len()).sum();
    if edges > DAG_EDGES_MAX {
        return Err(invalid(
            "spec.dag",
            format!("has {edges} dependencies, at most {DAG_EDGES_MAX} are allowed"),
        ));
    }
    let mut unmet = Vec::with_capacity(tasks.len());
    let mut dependents: Vec<Vec<usize>> = vec![Vec::new(); tasks.len()];
    for (at, task) in tasks.iter().enumerate() {
        let mut seen = BTreeSet::new();
        for edge in task.get_depends_on() {
            let field = format!("spec.dag.{}.depends_on", task.name);
            let other = by_name.get(edge.name.as_str()).ok_or_else(|| {
                invalid(&field, format!("there is no task {} in this job", edge.name))
            })?;
            if !seen.insert(*other) {
                return Err(invalid(&field, format!("names {} twice", edge.name)));
            }
            dependents[*other].push(at);
        }
        unmet.push(seen.len());
    }
    let mut ready: BTreeSet<usize> = (0..tasks.len()).filter(|at| unmet[*at] == 0).collect();
    let mut order = Vec::with_capacity(tasks.len());
    while let Some(at) = ready.pop_first() {
        order.push(at);
        for next in &dependents[at] {
            unmet[*next] -= 1;
            if unmet[*next] == 0 {
                ready.insert(*next);
            }
        }
    }
    if order.len() < tasks.len() {
        return Err(invalid(
            "spec.dag",
            format!(
                "these tasks wait for each other: {}; remove one of the dependencies",
                cycle(tasks, &by_name, &unmet)
            ),
        ));
    }
    Ok(order)
}

fn check_task(task: &DagTask) -> Result<(), Fault> {
    let field = format!("spec.dag.{}", task.name);
    check_task_type(&format!("{field}.type"), &task.field_type)?;
    check_bytes(&format!("{field}.task_data"), task.task_data.len(), TASK_DATA_BYTES_MAX)?;
    check_spec(&format!("{field}.spec"), task.get_spec())?;
    if !task.get_spec().depends_on.is_empty() {
        return Err(invalid(
            &format!("{field}.spec.depends_on"),
            "must be empty; list the dependencies of a dag's task in its own depends_on",
        ));
    }
    if task.depends_on.len() > DEPENDENCIES_MAX {
        let why = format!("must be at most {DEPENDENCIES_MAX} tasks, is {}", task.depends_on.len());
        return Err(invalid(&format!("{field}.depends_on"), why));
    }
    Ok(())
}

/// Returns a cycle among the tasks with unmet dependencies, as `a -> b -> a`. Starts at one of them
/// and follows its unmet dependencies until a task repeats.
fn cycle(tasks: &[DagTask], by_name: &BTreeMap<&str, usize>, unmet: &[usize]) -> String {
    let mut path: Vec<usize> = Vec::new();
    let mut at = unmet.iter().position(|unmet| *unmet > 0);
    while let Some(now) = at {
        if let Some(begin) = path.iter().position(|seen| *seen == now) {
            let names: Vec<&str> =
                path[begin..].iter().chain([&now]).map(|at| tasks[*at].name.as_str()).collect();
            return names.join(" -> ");
        }
        path.push(now);
        let others =
            tasks[now].get_depends_on().iter().filter_map(|edge| by_name.get(edge.name.as_str()));
        at = others.copied().find(|other| unmet[*other] > 0);
    }
    String::new()
}

pub(crate) fn task_id(spec: &JobSpec, name: &str) -> String {
    format!("{}/{name}", spec.name)
}

/// Whether the end of a task is a failure that fails the job.
///
/// It isn't if another task of the job waits for this failure, or if the task itself was only
/// needed for a failure that didn't happen.
fn is_unexpected(machine: &Machine<'_>, row: &TaskRow) -> Result<bool, Fault> {
    let was_idle =
        row.get_task().get_spec().auxiliary && row.get_task().phase == Phase::PHASE_CANCELLED;
    if row.get_task().status == TaskStatus::COMPLETED || row.unneeded || was_idle {
        return Ok(false);
    }
    for other in dependencies::waiting_for_failure(machine, row.sequence)? {
        let other = read::task(&machine.rows, other)?;
        if other.is_some_and(|other| other.job_sequence == row.job_sequence) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Records the end of a task, and decides whether the job has ended, too.
pub(crate) fn task_ended(
    machine: &mut Machine<'_>,
    task_row: &TaskRow,
    mut job_row: JobRow,
) -> Result<Option<JobEnd>, Fault> {
    let task = task_row.get_task();
    if is_unexpected(machine, task_row)? {
        job_row.failed_tasks += 1;
        // A failed dependency is only a consequence. The first cause is more useful.
        if job_row.first_failure.is_empty() && task.phase != Phase::PHASE_DEPENDENCY_FAILED {
            job_row.first_failure =
                format!("task {} failed: {}", task.task_id, task.failure_reason);
        }
        job_row = JobTable::put(machine, job_row);
    }
    if job_row.open_tasks > 0 {
        if !task.get_spec().auxiliary {
            let waits = |row: &TaskRow| row.get_task().status == TaskStatus::PENDING;
            for row in idle_auxiliaries(machine, &job_row)?.into_iter().filter(waits) {
                lifecycle::stop(machine, row, "the steps that it serves have ended")?;
            }
        }
        return Ok(None);
    }
    if job_row.failed_tasks == 0 {
        job_row.mut_job().result_json = result(machine, job_row.sequence)?;
        JobTable::put(machine, job_row);
        return Ok(Some(JobEnd::Done));
    }
    let failed = job_row.failed_tasks;
    let first = &job_row.first_failure;
    let reason = match first.is_empty() {
        true => format!("{failed} tasks could not run: {}", task.failure_reason),
        false if failed == 1 => first.clone(),
        false => format!("{failed} tasks failed or could not run; the first: {first}"),
    };
    Ok(Some(JobEnd::Failed(reason)))
}

/// Returns the open steps if all of them are auxiliary. The job's own task spec says whether it has
/// any.
pub(crate) fn idle_auxiliaries(
    machine: &Machine<'_>,
    job_row: &JobRow,
) -> Result<Vec<TaskRow>, Fault> {
    let spec = job_row.get_job().get_spec();
    if !is_graph(spec) || !spec.get_task().auxiliary {
        return Ok(Vec::new());
    }
    let mut open = read::tasks_of_job(&machine.rows, job_row.sequence)?;
    open.retain(|row| !crate::tables::is_over(row.get_task()));
    Ok(if open.iter().all(|row| row.get_task().get_spec().auxiliary) { open } else { Vec::new() })
}

/// Returns the result of the task that no other task depends on. If there are several, returns an
/// object with the result of each.
fn result(machine: &Machine<'_>, job_sequence: u64) -> Result<String, Fault> {
    let mut sinks = Vec::new();
    for row in read::tasks_of_job(&machine.rows, job_sequence)? {
        if row.dependents == 0 && row.get_task().status == TaskStatus::COMPLETED {
            sinks.push(row);
        }
    }
    if let [only] = sinks.as_slice() {
        return Ok(only.get_task().result_data.clone());
    }
    let mut object = Map::new();
    for row in &sinks {
        let task = row.get_task();
        let name = task.task_id.rsplit('/').next().unwrap_or_default();
        if let Ok(value) = serde_json::from_str::<Value>(&task.result_data) {
            object.insert(name.to_owned(), value);
        }
    }
    let text = Value::Object(object).to_string();
    // Too large for the job's row. Each task still has its own result.
    Ok(if text.len() > RESULT_BYTES_MAX { String::new() } else { text })
}

/// Checks the task spec of a job with several tasks, which all of them share.
pub(crate) fn check_task_defaults(spec: &TaskSpec) -> Result<(), Fault> {
    if !spec.depends_on.is_empty() {
        return Err(invalid(
            "spec.task.depends_on",
            "must be empty: a job of several tasks cannot wait for other tasks",
        ));
    }
    Ok(())
}
