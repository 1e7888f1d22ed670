//! The states that shards keep between rounds (decision 0069). A state is committed as an
//! artifact. Then a gradient names it, or its worker adds it to the shard's newest contribution.
//! Each contribution inherits the newest state of the one before.
//!
//! If no accepted contribution names a state, for example because the trainer died, the artifact
//! expires, or is deleted with its job.

use raftgrid_base::mutant;
use raftgrid_proto::groups::group_of;
use raftgrid_proto::v1::{
    ArtifactState, CommitGradient, ContributionRow, GradientDescription, JobRow,
};

use super::kept_rounds;
use crate::commands::access::groups;
use crate::commands::artifacts::artifact_deletion::{self, SHARD_STATE_KIND};
use crate::commands::lookup;
use crate::error::Fault;
use crate::machine::Machine;
use crate::reply::{invalid, precondition};
use crate::rows::Table;
use crate::tables::{ArtifactReferences, ArtifactTable, Reference};
use crate::text_limits::parse_number;
use crate::versions::TREES;
use crate::{keys, read, views};

fn named(row: &ContributionRow) -> [&str; 3] {
    [row.first_state().artifact, &row.later_state_artifact, &row.final_state_artifact]
}

/// Returns the states of a contribution that `other`, of the same shard, doesn't name.
pub(super) fn only_of<'a>(row: &'a ContributionRow, other: &ContributionRow) -> Vec<&'a str> {
    named(row)
        .into_iter()
        .filter(|state| !state.is_empty() && !named(other).contains(state))
        .collect()
}

/// Returns the description of a gradient with the newest stored state of its shard. Its trainer
/// doesn't know of those that were stored during the step.
pub(super) fn inherit(
    machine: &Machine<'_>,
    job_row: &JobRow,
    command: &CommitGradient,
) -> Result<GradientDescription, Fault> {
    let mut description = command.get_description().clone();
    if description.replayed_rounds == 0 {
        return Ok(description);
    }
    let previous =
        views::previous_contribution(&machine.rows, job_row, command.round, command.shard)?;
    // The last state of a trainer that was found faulty may come from its wrong model.
    let is_suspect = previous.epoch != command.epoch
        && job_row.get_job().faulty_nodes.contains(&previous.node_id);
    // That state may also have replaced the one from which this gradient's step began.
    let goes_back = is_suspect && is_deleted(machine, &description.shard_state_artifact)?;
    let stored = if goes_back { previous.first_state() } else { previous.newest_state() };
    let age = u64::from(stored.age) + command.round - previous.round;
    let is_newer = !is_suspect && age < description.replayed_rounds.into();
    if !previous.digest.is_empty() && (is_newer || goes_back) {
        stored.artifact.clone_into(&mut description.shard_state_artifact);
        description.replayed_rounds = age as u32;
    }
    let artifact = description.get_shard_state_artifact();
    description.has_outdated_state =
        if views::was_absent(&machine.rows, job_row, command.round, command.shard)? {
            artifact == stored.artifact
        } else {
            stored.is_outdated && artifact == stored.artifact
        };
    Ok(description)
}

/// Returns false during an upgrade, because older replicas refuse a gradient with a deleted state.
fn is_deleted(machine: &Machine<'_>, state: &str) -> Result<bool, Fault> {
    let Some(id) = parse_number(state).filter(|_| machine.has_version(TREES)) else {
        return Ok(false);
    };
    let row = read::artifact(&machine.rows, id)?;
    Ok(row.is_none_or(|row| row.state != ArtifactState::ARTIFACT_COMMITTED))
}

/// Returns how many rounds a new trainer may have to repeat, once the open round is committed with
/// these contributions.
pub(super) fn longest_replay(
    machine: &Machine<'_>,
    job_row: &JobRow,
    contributions: &[ContributionRow],
) -> Result<u32, Fault> {
    let accepted = contributions.iter().filter(|row| !row.digest.is_empty());
    let mut states = accepted.map(ContributionRow::first_state);
    let longest = states.clone().map(|state| state.age).max().unwrap_or(0);
    if states.any(|state| !state.is_outdated) {
        return Ok(longest);
    }
    // It starts from the state of a shard that has left.
    let before = job_row.get_job().rounds_committed.saturating_sub(1);
    let round = read::round(&machine.rows, job_row.sequence, before)?;
    Ok(round.map_or(longest, |round| round.replayed_rounds + 1))
}

/// Records the state after the step of `accepted`, unless the shard has a newer one. A worker sends
/// the digest of that gradient `again` for this. The caller writes the job.
pub(super) fn add_later(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    accepted: &ContributionRow,
    again: &GradientDescription,
) -> Result<(), Fault> {
    let before =
        |round| views::previous_contribution(&machine.rows, job_row, round, accepted.shard);
    let newest = before(job_row.get_job().rounds_committed + 1)?;
    let old_rows = [before(newest.round)?, newest];
    let mut rows = old_rows.clone();
    // An offered gradient may be withdrawn, so the one before it gets the state too.
    let first_changed = if rows[1].has_holder() { 0 } else { 1 };
    for row in &mut rows[first_changed..] {
        if name_later(row, accepted.round, again) {
            keep(machine, job_row, &again.shard_state_artifact)?;
            let key = keys::contribution(job_row.sequence, row.round, row.shard);
            machine.put(Table::Contribution, key, &*row);
            kept_rounds::add_states(machine, job_row, std::slice::from_ref(row))?;
        }
    }
    let mut replaced: Vec<&str> = old_rows.iter().flat_map(named).collect();
    replaced.retain(|state| !rows.iter().any(|row| named(row).contains(state)));
    release(machine, job_row, &replaced)
}

/// Lets the row name the state after `round`, if that helps it. Returns whether it has changed.
fn name_later(row: &mut ContributionRow, round: u64, again: &GradientDescription) -> bool {
    let age = row.round.checked_sub(round).filter(|_| !row.digest.is_empty());
    let Some(age) = age.map(|age| age as u32) else { return false };
    if again.is_final_state && age == 0 && row.final_state_artifact.is_empty() {
        row.final_state_artifact.clone_from(&again.shard_state_artifact);
    } else if !again.is_final_state && age < row.newest_state().age {
        row.later_state_artifact.clone_from(&again.shard_state_artifact);
        row.later_state_age = if mutant::on("late_state_counts_as_newest") { 0 } else { age };
    } else {
        return false;
    }
    true
}

/// Returns the size of the newest stored states of these contributions.
pub(super) fn total_bytes(machine: &Machine<'_>, rows: &[ContributionRow]) -> Result<u64, Fault> {
    let mut bytes = 0;
    for artifact_id in rows.iter().filter_map(|row| parse_number(row.newest_state().artifact)) {
        let state = read::artifact(&machine.rows, artifact_id)?;
        bytes += state.map_or(0, |state| state.content_bytes());
    }
    Ok(bytes)
}

/// Deletes states, unless a kept round needs them. The names come from a trainer, so it checks
/// that they are states of this job.
pub(super) fn release(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    states: &[&str],
) -> Result<(), Fault> {
    for artifact_id in states.iter().copied().filter_map(parse_number) {
        let Some(row) = read::artifact(&machine.rows, artifact_id)? else { continue };
        let is_own_state = row.kind == SHARD_STATE_KIND && row.job_sequence == job_row.sequence;
        if is_own_state && row.state == ArtifactState::ARTIFACT_COMMITTED {
            artifact_deletion::release(machine, row)?;
        }
    }
    Ok(())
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
