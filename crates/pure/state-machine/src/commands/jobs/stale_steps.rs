//! Decides which steps of a resumed pipeline run again. A step does if it has failed, if its code
//! or inputs have changed, or if it depends on such a step.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{JobChanges, JobPhase, JobRow, Label, TaskRow, TaskStatus};

use super::{dag, removal};
use crate::commands::tasks::{checkpoint_folders, stand_ins};
use crate::error::Fault;
use crate::machine::Machine;
use crate::{read, views};

/// Returns the steps that run again, each after those that it depends on. A training that must
/// begin again gives up its name.
///
/// `job_row` has the new code, and still its old phase.
pub(super) fn prepare(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    changes: &JobChanges,
) -> Result<Vec<TaskRow>, Fault> {
    let has_completed = job_row.get_job().phase == JobPhase::JOB_COMPLETED;
    let mut due: Vec<TaskRow> = Vec::new();
    let mut due_ids = BTreeSet::new();
    for step in in_order(read::tasks_of_job(&machine.rows, job_row.sequence)?) {
        let task = step.get_task();
        let training = stand_ins::job_of(machine, &step)?;
        let pinned = training.as_ref().map_or(&task.pinned_inputs, |it| &it.pinned_inputs);
        let has_new_input = dependencies(&step).any(|id| due_ids.contains(id))
            || has_other_version(machine, pinned)?;
        let has_new_code = has_new_code(job_row, &step, training.as_ref(), changes);
        let has_failed = task.status == TaskStatus::FAILED && !step.unneeded && !has_completed;
        let mut has_gone_on = false;
        if let Some(training) = training {
            // One that has failed continues with corrected code.
            let is_finished = training.get_job().phase == JobPhase::JOB_COMPLETED;
            has_gone_on = has_trained_since(machine, &training, &step)?;
            if has_new_input || (has_new_code && is_finished) {
                removal::make_way(machine, training)?;
            }
        } else if has_new_input || (has_new_code && task.status == TaskStatus::COMPLETED) {
            checkpoint_folders::begin_again(machine, &step)?;
        }
        if has_failed || has_new_input || has_gone_on || (has_new_code && !step.unneeded) {
            due_ids.insert(task.task_id.clone());
            due.push(step);
        }
    }
    Ok(due)
}

fn dependencies(step: &TaskRow) -> impl Iterator<Item = &String> {
    step.get_task().get_spec().depends_on.iter().map(|it| &it.task_id)
}

/// An earlier resume may have replaced a step, and kept one that depends on it.
fn in_order(mut rest: Vec<TaskRow>) -> Vec<TaskRow> {
    let mut ordered = Vec::new();
    while !rest.is_empty() {
        let open = BTreeSet::from_iter(rest.iter().map(|row| row.get_task().task_id.clone()));
        let (waiting, ready): (Vec<_>, Vec<_>) =
            rest.into_iter().partition(|row| dependencies(row).any(|id| open.contains(id)));
        assert!(!ready.is_empty(), "a pipeline has no cycle");
        ordered.extend(ready);
        rest = waiting;
    }
    ordered
}

/// Whether a name that a step has read means another artifact now.
fn has_other_version(machine: &Machine<'_>, pinned: &[Label]) -> Result<bool, Fault> {
    for input in pinned {
        let current = views::find_artifact(&machine.rows, &input.key)?;
        if current.is_some_and(|row| row.artifact_id.to_string() != input.value) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn has_new_code(
    job_row: &JobRow,
    step: &TaskRow,
    training: Option<&JobRow>,
    changes: &JobChanges,
) -> bool {
    let spec = job_row.get_job().get_spec();
    let task = step.get_task();
    let is_unchanged = |name: &String| dag::task_id(spec, name) == task.task_id;
    // A user may have resumed the training by itself, with this code.
    let has_this_code = |it: &JobRow| it.get_job().get_spec().bundle_digest == spec.bundle_digest;
    changes.has_task()
        && job_row.earlier_bundles.contains(&task.get_spec().bundle_artifact)
        && !changes.unchanged_steps.iter().any(is_unchanged)
        && !training.is_some_and(has_this_code)
}

fn has_trained_since(
    machine: &Machine<'_>,
    training: &JobRow,
    step: &TaskRow,
) -> Result<bool, Fault> {
    let job = training.get_job();
    let last = job.rounds_committed.saturating_sub(1);
    let round = read::round(&machine.rows, training.sequence, last)?;
    let is_newer = round.is_some_and(|it| it.committed_position > step.get_task().revision);
    Ok(is_newer || !job.phase.is_over())
}
