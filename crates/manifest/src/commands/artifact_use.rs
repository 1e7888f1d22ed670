//! Keeps the artifacts that jobs, tasks and schedules name in their specs.
//!
//! A bundle is deleted with its last user, because it was uploaded for it. Any other artifact is
//! deleted then only if its own job has released it before.

use raftgrid_proto::v1::{ArtifactState, JobSpec, Schedule};

use crate::commands::artifact_deletion;
use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::tables::{ArtifactTable, ArtifactUsers, User};

/// The kind of artifacts that contain the folder of a job. An uploaded bundle expires if no spec
/// names it.
pub const BUNDLE_KIND: &str = "bundle";

/// The artifacts that the spec of a job names.
pub(crate) fn named_by_job(spec: &JobSpec) -> [&str; 4] {
    let (train, matmul) = (spec.get_train(), spec.get_matmul());
    [&spec.get_task().bundle_artifact, &train.initial_model, &matmul.left, &matmul.right]
}

/// The artifacts that the job or task of a schedule names.
pub(crate) fn named_by_schedule(schedule: &Schedule) -> Vec<&str> {
    let (job, task) = (schedule.get_job(), schedule.get_task());
    let of_tasks = job.dag.iter().map(|task| task.get_spec()).chain([task.get_spec()]);
    named_by_job(job).into_iter().chain(of_tasks.map(|spec| spec.bundle_artifact.as_str())).collect()
}

/// Keeps an artifact for this user. `artifact` is its id, or "".
pub(crate) fn begin(machine: &mut Machine<'_>, artifact: &str, user: User<'_>) -> Result<(), Fault> {
    let Ok(artifact_id) = artifact.parse() else { return Ok(()) };
    let Some(mut row) = read::artifact(&machine.rows, artifact_id)? else { return Ok(()) };
    if row.kind == BUNDLE_KIND && row.expires_ms != 0 && row.state == ArtifactState::ARTIFACT_COMMITTED {
        row.expires_ms = 0;
        ArtifactTable::put(machine, &row)?;
    }
    ArtifactUsers::add(machine, artifact_id, user);
    Ok(())
}

/// Deletes the artifact if this was its last user and nothing else keeps it.
pub(crate) fn end(machine: &mut Machine<'_>, artifact: &str, user: User<'_>) -> Result<(), Fault> {
    let Ok(artifact_id) = artifact.parse() else { return Ok(()) };
    if !ArtifactUsers::remove(machine, artifact_id, user)? || ArtifactUsers::exist(&machine.rows, artifact_id)? {
        return Ok(());
    }
    match read::artifact(&machine.rows, artifact_id)? {
        Some(row) if row.state == ArtifactState::ARTIFACT_COMMITTED && (row.released || row.kind == BUNDLE_KIND) => {
            artifact_deletion::release(machine, row)
        }
        Some(_) | None => Ok(()),
    }
}
