//! The states that shards keep between rounds (decision 0069). A trainer commits its shard's state
//! as an artifact, and then names it in one or several contributions.
//!
//! If no accepted contribution names a state, for example because the trainer died, the artifact
//! expires, or is deleted with its job.

use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{ContributionRow, GradientDescription, JobRow};

use super::kept_rounds;
use crate::commands::access::groups;
use crate::commands::artifacts::artifact_deletion::SHARD_STATE_KIND;
use crate::commands::lookup;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::{invalid, precondition};
use crate::rows::Table;
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::text_limits::parse_number;
use crate::{keys, read, views};

/// Returns the states of a contribution that `other`, of the same shard, doesn't name.
pub(super) fn only_of<'a>(row: &'a ContributionRow, other: &ContributionRow) -> Vec<&'a str> {
    fn named(row: &ContributionRow) -> [&str; 2] {
        [&row.get_description().shard_state_artifact, &row.later_state_artifact]
    }
    named(row)
        .into_iter()
        .filter(|state| !state.is_empty() && !named(other).contains(state))
        .collect()
}

/// Records the state after the step of a contribution, if that names an older one. A trainer that
/// must stop sends its last gradient again for this. Returns whether the row has changed. The
/// caller writes the job.
pub(super) fn add_later(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    row: &mut ContributionRow,
    again: &GradientDescription,
) -> Result<bool, Fault> {
    let is_needed = row.get_description().replayed_rounds > 0
        && row.later_state_artifact.is_empty()
        && row.round + 1 >= job_row.get_job().rounds_committed;
    if !is_needed || again.replayed_rounds > 0 || again.shard_state_artifact.is_empty() {
        return Ok(false);
    }
    keep(machine, job_row, &again.shard_state_artifact)?;
    row.later_state_artifact.clone_from(&again.shard_state_artifact);
    machine.put(
        Table::Contribution,
        keys::contribution(job_row.sequence, row.round, row.shard),
        &*row,
    );
    kept_rounds::add_states(machine, job_row, std::slice::from_ref(row))?;
    Ok(true)
}

/// Undoes `keep` for a contribution that is withdrawn.
pub(super) fn let_expire(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    row: &ContributionRow,
) -> Result<(), Fault> {
    let previous = views::previous_contribution(&machine.rows, job_row, row.round, row.shard)?;
    for artifact_id in only_of(row, &previous).into_iter().filter_map(parse_number) {
        if let Some(mut state) = read::artifact(&machine.rows, artifact_id)? {
            state.expires_ms = machine.now_ms();
            ArtifactTable::put(machine, &state)?;
        }
    }
    Ok(())
}

/// Keeps the state that a contribution names, and makes it belong to the job.
///
/// The state must exist, because the next contribution of the shard needs it. It must be of the
/// right kind, because it is deleted with its round.
pub(crate) fn keep(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    shard_state_artifact: &str,
) -> Result<(), Fault> {
    if shard_state_artifact.is_empty() {
        return Ok(());
    }
    let job_id = &job_row.get_job().job_id;
    let principal = &job_row.get_job().principal;
    groups::check_artifact(machine, group_of(principal), shard_state_artifact)?;
    let mut state =
        lookup::committed_artifact(machine, "shard_state_artifact", shard_state_artifact)?;
    let id = state.artifact_id;
    if ArtifactReferences::has(
        &machine.rows,
        id,
        Reference::KeptRound(job_row.sequence, job_row.get_job().first_round),
    )? {
        // The job has it from its origin.
        return Ok(());
    }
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
