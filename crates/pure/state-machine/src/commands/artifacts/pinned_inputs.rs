//! Decides once what the names of a task's inputs mean, because a name can get a new version at any
//! time.
//!
//! All attempts of a task get the same artifacts. So do all trainers of a job, also after a
//! resumption, and all elements of an array or sweep. Each step of a pipeline decides for itself.

use std::collections::BTreeSet;

use raftgrid_proto::v1::{JobRow, Label, TaskRow};

use super::artifact_use;
use crate::commands::jobs::{arrays, dag};
use crate::error::Fault;
use crate::machine::Machine;
use crate::tables::{ArtifactReferences, JobTable, Reference};
use crate::text_limits::parse_number;
use crate::views;

/// Pins the inputs that exist now and aren't pinned yet. The caller writes the task.
pub(crate) fn pin(machine: &mut Machine<'_>, row: &mut TaskRow) -> Result<(), Fault> {
    let task = row.get_task();
    let mut names: BTreeSet<String> =
        artifact_use::inputs_of_task(&task.task_type, &task.task_data).into_iter().collect();
    names.retain(|name| {
        !name.is_empty()
            && parse_number(name).is_none()
            && find(&task.pinned_inputs, name).is_none()
    });
    if names.is_empty() {
        return Ok(());
    }
    let mut job =
        (row.job_sequence != 0).then(|| deciding_job(machine, row.job_sequence)).transpose()?;
    let old_job = job.clone();
    for name in names {
        let known = job.as_ref().and_then(|job| find(&job.pinned_inputs, &name)).cloned();
        if let Some(pinned) = known {
            row.mut_task().pinned_inputs.push(pinned);
            continue;
        }
        let Some(id) = views::find_artifact(&machine.rows, &name)?.map(|it| it.artifact_id) else {
            continue;
        };
        let pinned = Label { key: name, value: id.to_string(), ..Label::default() };
        match &mut job {
            None => keep(machine, &mut row.inputs, id, Reference::Task(row.sequence)),
            Some(job) if dag::is_graph(job.get_job().get_spec()) => {
                keep(machine, &mut job.inputs, id, Reference::Job(job.sequence));
            }
            Some(job) => add(machine, job, pinned.clone()),
        }
        row.mut_task().pinned_inputs.push(pinned);
    }
    if job != old_job {
        job.map(|job| JobTable::put(machine, job));
    }
    Ok(())
}

/// Pins an input for all tasks of a job. The caller writes the job.
pub(crate) fn add(machine: &mut Machine<'_>, job: &mut JobRow, pinned: Label) {
    if let Some(id) = parse_number(&pinned.value) {
        keep(machine, &mut job.inputs, id, Reference::Job(job.sequence));
    }
    job.pinned_inputs.push(pinned);
}

/// The trainings of a sweep leave the decision to it.
fn deciding_job(machine: &Machine<'_>, sequence: u64) -> Result<JobRow, Fault> {
    let own = JobTable::get(machine, sequence)?;
    let parent = JobTable::parent(machine, &own)?;
    Ok(parent.filter(|parent| arrays::is_array(parent.get_job().get_spec())).unwrap_or(own))
}

fn find<'a>(pinned: &'a [Label], name: &str) -> Option<&'a Label> {
    pinned.iter().find(|it| it.key == name)
}

fn keep(machine: &mut Machine<'_>, kept: &mut Vec<u64>, id: u64, reference: Reference<'_>) {
    if !kept.contains(&id) {
        ArtifactReferences::add(machine, id, reference);
        kept.push(id);
    }
}
