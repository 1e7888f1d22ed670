//! Keeps the artifacts that jobs, tasks and schedules name in their specs.
//!
//! A bundle is deleted with its last reference, because it was uploaded for it. Any other artifact
//! is deleted then only if its own job has released it before.
//!
//! Inputs may be given by name, and the meaning of a name changes. So the reference's row lists the
//! ids that it keeps. `pinned_inputs` decides which ones a task gets.

use std::collections::{BTreeMap, BTreeSet};

use raftgrid_proto::v1::{ArtifactState, JobSpec, Schedule, TaskSpec};
use serde::Deserialize;

use crate::commands::artifacts::artifact_deletion::{BUNDLE_KIND, end_reference};
use crate::commands::jobs::job_types::{COMMAND, PYTHON, TORCHRUN, TRAIN, TRAINING};
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::text_limits::parse_number;
use crate::views;

/// The artifacts that the spec of a job names.
pub(crate) fn named_by_job(spec: &JobSpec) -> [&str; 2] {
    [&spec.get_task().bundle_artifact, &spec.get_train().initial_model]
}

/// The artifacts that the job or task of a schedule names.
pub(crate) fn named_by_schedule(schedule: &Schedule) -> Vec<&str> {
    let job = schedule.get_job();
    let task = schedule.get_task();
    let of_tasks = job.dag.iter().map(|task| task.get_spec()).chain([task.get_spec()]);
    named_by_job(job)
        .into_iter()
        .chain(of_tasks.map(|spec| spec.bundle_artifact.as_str()))
        .collect()
}

/// The field of a script's `task_data` that names artifacts.
#[derive(Deserialize)]
struct ScriptData {
    #[serde(default)]
    inputs: BTreeMap<String, String>,
}

/// Returns the ids and names of the artifacts that a worker fetches for a task. Invalid data have
/// none: the worker refuses them.
pub(crate) fn inputs_of_task(task_type: &str, task_data: &[u8]) -> Vec<String> {
    if ![COMMAND, PYTHON, TORCHRUN, TRAIN, TRAINING].contains(&task_type) {
        return Vec::new();
    }
    let Ok(data) = serde_json::from_slice::<ScriptData>(task_data) else { return Vec::new() };
    data.inputs.into_values().collect()
}

/// Like `inputs_of_task`, for all tasks of a job.
pub(crate) fn inputs_of_job(spec: &JobSpec) -> Vec<String> {
    let mut inputs = inputs_of_task(&spec.field_type, &spec.task_data);
    inputs
        .extend(spec.dag.iter().flat_map(|task| inputs_of_task(&task.field_type, &task.task_data)));
    // Its trainings start later. Until then, their origins must not be removed or rewound.
    for train in spec.dag.iter().map(|task| task.get_train()).chain([spec.get_array().get_train()])
    {
        let job_id = train.origin.split('@').next().filter(|job_id| !job_id.is_empty());
        inputs.extend(job_id.map(|job_id| format!("{job_id}/model")));
        inputs.push(train.initial_model.clone());
    }
    inputs
}

/// Returns the inputs that must exist when a task is submitted. A task that depends on others has
/// none, because they may create its inputs.
pub fn required_inputs_of_task(
    task_type: &str,
    task_data: &[u8],
    spec: &TaskSpec,
) -> BTreeSet<String> {
    if !spec.depends_on.is_empty() {
        return BTreeSet::new();
    }
    inputs_of_task(task_type, task_data).into_iter().filter(|input| !input.is_empty()).collect()
}

/// Like `required_inputs_of_task`, for all tasks of a job.
pub fn required_inputs_of_job(spec: &JobSpec) -> BTreeSet<String> {
    if !spec.get_task().depends_on.is_empty() {
        return BTreeSet::new();
    }
    let mut inputs = required_inputs_of_task(&spec.field_type, &spec.task_data, spec.get_task());
    for task in spec.dag.iter().filter(|task| task.depends_on.is_empty()) {
        inputs.extend(required_inputs_of_task(&task.field_type, &task.task_data, task.get_spec()));
    }
    // The refusal of a missing `depends_on` is more useful.
    inputs.retain(|input| {
        !spec.dag.iter().any(|step| raftgrid_proto::outputs::is_result_of(step, input))
    });
    inputs
}

/// Keeps the inputs that exist now for this reference. Returns the ids that `end_inputs` needs.
pub(crate) fn begin_inputs(
    machine: &mut Machine<'_>,
    inputs: &[String],
    reference: Reference<'_>,
) -> Result<Vec<u64>, Fault> {
    let mut ids = BTreeSet::new();
    for input in inputs.iter().filter(|input| !input.is_empty()) {
        if let Some(row) = views::find_artifact(&machine.rows, input)? {
            ids.insert(row.artifact_id);
        }
        // Only the job's rows say what `JOB/model@7` means, so the job must stay too.
        let name = input.rsplit_once('@').map_or(input.as_str(), |(name, _)| name);
        let Some(job_id) = name.strip_suffix("/model") else { continue };
        let job_row = read::job_by_id(&machine.rows, job_id)?;
        if let Some(row) = job_row.filter(|row| row.get_job().get_spec().field_type == TRAIN) {
            ids.insert(ArtifactReferences::models_of(row.sequence));
        }
    }
    for id in &ids {
        ArtifactReferences::add(machine, *id, reference);
    }
    Ok(ids.into_iter().collect())
}

/// Calls `end` for the ids that `begin_inputs` returned.
pub(crate) fn end_inputs(
    machine: &mut Machine<'_>,
    ids: &[u64],
    reference: Reference<'_>,
) -> Result<(), Fault> {
    ids.iter().try_for_each(|id| end_reference(machine, &id.to_string(), reference))
}

/// Keeps an artifact for this reference. `artifact` is its id, or "".
pub(crate) fn begin(
    machine: &mut Machine<'_>,
    artifact: &str,
    reference: Reference<'_>,
) -> Result<(), Fault> {
    let Some(artifact_id) = parse_number(artifact) else { return Ok(()) };
    let Some(mut row) = read::artifact(&machine.rows, artifact_id)? else { return Ok(()) };
    if row.kind == BUNDLE_KIND
        && row.expires_ms != 0
        && row.state == ArtifactState::ARTIFACT_COMMITTED
    {
        row.expires_ms = 0;
        ArtifactTable::put(machine, &row)?;
    }
    ArtifactReferences::add(machine, artifact_id, reference);
    Ok(())
}
