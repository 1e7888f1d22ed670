//! Tasks that wait for others to end. `dependents` releases them.
//!
//! A task with unmet dependencies is BLOCKED, and `TaskRow.unmet` counts them. For each, the table
//! `Dependent` has a row with the key (other task, waiting task) and the condition. Dependencies
//! can't form a cycle, because a task can depend only on tasks that exist.

use raftgrid_proto::v1::{Condition, Phase, Task, TaskRow, TaskSpec, TaskStatus};

use crate::error::Fault;
use crate::keys;
use crate::limits::DEPENDENCIES_MAX;
use crate::machine::Machine;
use crate::read;
use crate::reply::invalid;
use crate::rows::{Rows as _, Table};
use crate::tables::{TaskTable, is_over};
use crate::text_limits::check_id;

/// What the end of a task means for a task that depends on it.
pub(crate) enum Verdict {
    Met,
    Unsatisfiable(Unsatisfiable),
}

/// Why a task can never run.
pub(crate) struct Unsatisfiable {
    pub(crate) reason: String,
    /// The task was only needed if another one failed, and that one succeeded.
    pub(crate) unneeded: bool,
}

pub(crate) fn pending_reason(unmet: u32) -> String {
    match unmet {
        1 => "waits for 1 task".to_owned(),
        unmet => format!("waits for {unmet} tasks"),
    }
}

/// Checks that the tasks in `depends_on` exist and are named once.
pub(crate) fn check(machine: &Machine<'_>, field: &str, spec: &TaskSpec) -> Result<(), Fault> {
    let dependencies = spec.get_depends_on();
    if dependencies.len() > DEPENDENCIES_MAX {
        return Err(invalid(
            field,
            format!("must be at most {DEPENDENCIES_MAX} tasks, is {}", dependencies.len()),
        ));
    }
    let mut seen = std::collections::BTreeSet::new();
    for dependency in dependencies {
        let id = &dependency.task_id;
        check_id(field, id)?;
        if !seen.insert(id) {
            return Err(invalid(field, format!("names task {id} twice")));
        }
        if read::task_by_id(&machine.rows, id)?.is_none() {
            return Err(invalid(field, format!("task {id} does not exist")));
        }
    }
    Ok(())
}

/// Evaluates a dependency on a task that has ended.
pub(crate) fn evaluate(task: &Task, row: &TaskRow, condition: Condition) -> Verdict {
    let id = &task.task_id;
    let succeeded = task.status == TaskStatus::COMPLETED;
    match condition {
        Condition::WHEN_ENDED => Verdict::Met,
        Condition::WHEN_COMPLETED if succeeded => Verdict::Met,
        Condition::WHEN_FAILED if !succeeded => Verdict::Met,
        Condition::WHEN_COMPLETED => Verdict::Unsatisfiable(Unsatisfiable {
            reason: format!(
                "needs the success of task {id}, which failed: {}",
                task.failure_reason
            ),
            unneeded: row.unneeded,
        }),
        Condition::WHEN_FAILED => Verdict::Unsatisfiable(Unsatisfiable {
            reason: format!("needed only if task {id} fails, which completed"),
            unneeded: true,
        }),
    }
}

/// Blocks a new task until the tasks that it depends on have ended.
///
/// A task that can never run is blocked, too, and fails at the end of the command. So its failure
/// can't end a job while the command still creates the job's other tasks.
pub(crate) fn block(machine: &mut Machine<'_>, row: &mut TaskRow) -> Result<(), Fault> {
    let dependencies = row.get_task().get_spec().depends_on.clone();
    for dependency in dependencies.iter() {
        let id = &dependency.task_id;
        let mut other = read::task_by_id(&machine.rows, id)?
            .ok_or_else(|| invalid("spec.depends_on", format!("task {id} does not exist")))?;
        let has_ended = is_over(other.get_task());
        let is_met = has_ended
            && matches!(evaluate(other.get_task(), &other, dependency.condition), Verdict::Met);
        if is_met {
            continue;
        }
        let edge = keys::pair(other.sequence, row.sequence);
        machine.put_bytes(Table::Dependent, edge, vec![dependency.condition as u8]);
        row.unmet += 1;
        if !has_ended {
            other.dependents = other.dependents.saturating_add(1);
            TaskTable::put(machine, other)?;
        } else if !machine.ended.contains(&other.sequence) {
            machine.ended.push(other.sequence);
        }
    }
    if row.unmet > 0 {
        let reason = pending_reason(row.unmet);
        let task = row.mut_task();
        task.phase = Phase::PHASE_BLOCKED;
        task.pending_reason = reason;
    }
    Ok(())
}

/// Returns the sequences of the tasks that wait for this one and run if it fails. Must be called
/// before they are released.
pub(crate) fn waiting_for_failure(machine: &Machine<'_>, sequence: u64) -> Result<Vec<u64>, Fault> {
    let prefix = keys::number(sequence);
    let mut waiting = Vec::new();
    machine.rows.scan(
        Table::Dependent,
        &prefix,
        &keys::after_prefix(&prefix),
        &mut |key, value| {
            if value != [Condition::WHEN_COMPLETED as u8] {
                waiting.extend(keys::last_number(key));
            }
            true
        },
    )?;
    Ok(waiting)
}
