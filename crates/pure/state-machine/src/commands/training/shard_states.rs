//! The states that shards keep between rounds. A trainer commits its shard's state as an artifact,
//! and then names it in its contribution.
//!
//! If no accepted contribution names a state, for example because the trainer died, the artifact
//! expires.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::JobRow;

use crate::commands::access::groups;
use crate::commands::artifacts::artifact_deletion::SHARD_STATE_KIND;
use crate::commands::lookup;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::{invalid, precondition};
use crate::tables::ArtifactTable;

/// Keeps the state that a contribution names, and makes it belong to the job.
///
/// The state must exist, because the next contribution of the shard needs it. It must be of the
/// right kind, because it is deleted with its round.
pub(crate) fn keep(machine: &mut Machine<'_>, job_row: &JobRow, shard_state_artifact: &str) -> Result<(), Fault> {
    if shard_state_artifact.is_empty() {
        return Ok(());
    }
    let job_id = &job_row.get_job().job_id;
    let principal = &job_row.get_job().principal;
    groups::check_artifact(machine, group_of(principal), shard_state_artifact)?;
    let mut state = lookup::committed_artifact(machine, "shard_state_artifact", shard_state_artifact)?;
    let id = state.artifact_id;
    if state.kind != SHARD_STATE_KIND {
        return Err(invalid(
            "shard_state_artifact",
            format!("artifact {id} is a {}, and must be a {SHARD_STATE_KIND}", state.kind),
        ));
    }
    if !state.job_id.is_empty() && state.job_id != *job_id {
        return Err(precondition(format!("artifact {id} belongs to job {}", state.job_id)));
    }
    job_id.clone_into(&mut state.job_id);
    if state.names.is_empty() {
        state.principal.clone_from(principal);
    }
    state.job_sequence = job_row.sequence;
    state.expires_ms = 0;
    Ok(ArtifactTable::put(machine, &state)?)
}
