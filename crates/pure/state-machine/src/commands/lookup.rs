//! Reads the rows that a command names. A command that names a missing row is refused.

use raftgrid_base::mutant;
use raftgrid_proto::v1::{ArtifactRow, ArtifactState, JobRow, NodeRow, QueueRow, TaskRow};

use crate::error::Fault;
use crate::machine::Machine;
use crate::read;
use crate::reply::{invalid, not_found, stale_lease};
use crate::text_limits::parse_number;

pub(crate) fn task(machine: &Machine<'_>, task_id: &str) -> Result<TaskRow, Fault> {
    read::task_by_id(&machine.rows, task_id)?.ok_or_else(|| not_found("task", task_id))
}

/// Returns the row of a task whose open lease has this epoch. Otherwise refuses the command with
/// STALE_LEASE.
pub(crate) fn leased_task(
    machine: &Machine<'_>,
    task_id: &str,
    epoch: u64,
) -> Result<TaskRow, Fault> {
    let row = task(machine, task_id)?;
    let other = row.open_epoch != epoch && !mutant::on("expiry_of_any_lease");
    if epoch == 0 || other {
        return Err(stale_lease(task_id, epoch));
    }
    Ok(row)
}

pub(crate) fn job(machine: &Machine<'_>, job_id: &str) -> Result<JobRow, Fault> {
    read::job_by_id(&machine.rows, job_id)?.ok_or_else(|| not_found("job", job_id))
}

pub(crate) fn node(machine: &Machine<'_>, node_id: &str) -> Result<NodeRow, Fault> {
    read::node(&machine.rows, node_id)?.ok_or_else(|| not_found("node", node_id))
}

pub(crate) fn queue(machine: &Machine<'_>, name: &str) -> Result<QueueRow, Fault> {
    read::queue(&machine.rows, name)?.ok_or_else(|| not_found("queue", name))
}

pub(crate) fn artifact(machine: &Machine<'_>, artifact_id: u64) -> Result<ArtifactRow, Fault> {
    read::artifact(&machine.rows, artifact_id)?
        .ok_or_else(|| not_found("artifact", &artifact_id.to_string()))
}

/// Returns a committed artifact by the id in a text field.
pub(crate) fn committed_artifact(
    machine: &Machine<'_>,
    field: &str,
    id: &str,
) -> Result<ArtifactRow, Fault> {
    let number = parse_number(id).ok_or_else(|| {
        let rule = "must be the id of an artifact, which is a number without leading zeros";
        invalid(field, format!("{rule}, is \"{id}\""))
    })?;
    let row = read::artifact(&machine.rows, number)?;
    row.filter(|row| row.state == ArtifactState::ARTIFACT_COMMITTED)
        .ok_or_else(|| invalid(field, format!("artifact {id} is not committed")))
}
