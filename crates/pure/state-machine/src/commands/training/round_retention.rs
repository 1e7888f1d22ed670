//! What a train job deletes while it runs: gradients, as its `retain` says, older models if they
//! are large, and rows of the ledger that are older than `LEDGER_ROUNDS`.
//!
//! Each committed round deletes a bounded amount, so that no command takes long. See
//! `artifact_deletion` for how files are deleted.

use raftgrid_proto::v1::{ArtifactState, ContributionRow, JobRow};

use super::{row_cursors, shard_states};
use crate::commands::artifacts::artifact_deletion;
use crate::error::Fault;
use crate::keys;
use crate::limits::{
    LEDGER_ROUNDS, MODELS_KEPT_MIN, RELEASED_ROUNDS_PER_COMMIT, RETAIN_ROUNDS_DEFAULT,
    RETAIN_ROUNDS_MIN,
};
use crate::machine::Machine;
use crate::read;
use crate::rows::Table;

/// Called after a commit, with the numbers of rounds and of models that fit the job's budget.
pub(super) fn after_commit(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    rounds_in_budget: u64,
    models_in_budget: u64,
) -> Result<(), Fault> {
    let rounds = match job_row.get_job().get_spec().get_train().retain_rounds {
        // A third computation needs the inputs of its round.
        _ if job_row.has_dispute() => LEDGER_ROUNDS,
        0 => rounds_in_budget.clamp(RETAIN_ROUNDS_DEFAULT, LEDGER_ROUNDS),
        rounds => rounds.clamp(RETAIN_ROUNDS_MIN, LEDGER_ROUNDS),
    };
    for _ in 0..retained_rounds(job_row).saturating_sub(rounds).min(RELEASED_ROUNDS_PER_COMMIT) {
        release_round(machine, job_row)?;
    }
    let models = models_in_budget.max(rounds + 1).max(needed_models(machine, job_row)?);
    for _ in 0..retained_models(job_row).saturating_sub(models).min(RELEASED_ROUNDS_PER_COMMIT) {
        release_model(machine, job_row)?;
    }
    if let Some(round) = job_row.get_job().rounds_committed.checked_sub(LEDGER_ROUNDS + 1) {
        prune(machine, job_row, round)?;
    }
    Ok(())
}

/// Deletes the oldest model or the oldest gradients. Returns false if the job needs them all.
pub(super) fn release_oldest(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
) -> Result<bool, Fault> {
    if retained_models(job_row) > needed_models(machine, job_row)? {
        release_model(machine, job_row)?;
    } else if retained_rounds(job_row) > RETAIN_ROUNDS_MIN {
        release_round(machine, job_row)?;
    } else {
        return Ok(false);
    }
    // Its inputs may be gone now.
    job_row.dispute = None.into();
    Ok(true)
}

/// Returns the usual size of all gradients of a round.
pub(super) fn gradient_bytes(job_row: &JobRow) -> u64 {
    job_row.retained_bytes / retained_rounds(job_row).max(1)
}

fn retained_rounds(job_row: &JobRow) -> u64 {
    job_row.get_job().rounds_committed.saturating_sub(job_row.retained_from_round)
}

fn retained_models(job_row: &JobRow) -> u64 {
    (job_row.get_job().rounds_committed + 1).saturating_sub(job_row.models_from_round)
}

/// Returns how many of the newest models trainers may still ask for, or belong to rounds with
/// gradients.
fn needed_models(machine: &Machine<'_>, job_row: &JobRow) -> Result<u64, Fault> {
    Ok(MODELS_KEPT_MIN.max(retained_rounds(job_row) + 1).max(models_of_replays(machine, job_row)?))
}

/// Deletes the oldest model.
fn release_model(machine: &mut Machine<'_>, job_row: &mut JobRow) -> Result<(), Fault> {
    let version = job_row.models_from_round;
    if let Some(row) = read::round(&machine.rows, job_row.sequence, version)? {
        delete_artifact(machine, job_row, row.model_artifact)?;
    }
    job_row.models_from_round += 1;
    Ok(())
}

/// Returns how many of the newest models a trainer needs to replay a shard's steps. Its next step
/// is in the open round, or is a second computation for the round before.
pub(super) fn models_of_replays(machine: &Machine<'_>, job_row: &JobRow) -> Result<u64, Fault> {
    let mut needed = 0;
    for age in 1..=job_row.get_job().rounds_committed.min(2) {
        let round =
            read::round(&machine.rows, job_row.sequence, job_row.get_job().rounds_committed - age)?;
        needed = needed.max(age + u64::from(round.map_or(0, |round| round.replayed_rounds)));
    }
    Ok(needed)
}

/// Deletes the gradients of the oldest round that is kept, its update, and the optimizer state that
/// is needed only to compute that round again. The last two stay while a lineage needs them.
pub(crate) fn release_round(machine: &mut Machine<'_>, job_row: &mut JobRow) -> Result<(), Fault> {
    let round = job_row.retained_from_round;
    for contribution in read::contributions(&machine.rows, job_row.sequence, round)? {
        if contribution.artifact_id != 0 {
            let bytes = delete_artifact(machine, job_row, contribution.artifact_id)?;
            job_row.retained_bytes = job_row.retained_bytes.saturating_sub(bytes);
        }
        // A shard that missed the rounds since then continues from this state.
        if let Some(next) = next_contribution(machine, job_row, &contribution)? {
            release_states(machine, job_row, &contribution, &next)?;
        }
    }
    if let Some(row) = read::round(&machine.rows, job_row.sequence, round)? {
        delete_artifact(machine, job_row, row.optimizer_state_artifact)?;
        for part in row.update_parts {
            delete_artifact(machine, job_row, part)?;
            if raftgrid_base::mutant::on("update_deleted_early") {
                crate::tables::ArtifactTable::delete(machine, part)?;
            }
        }
    }
    job_row.retained_from_round += 1;
    Ok(())
}

/// Returns the shard's next contribution to a committed round.
fn next_contribution(
    machine: &Machine<'_>,
    job_row: &JobRow,
    contribution: &ContributionRow,
) -> Result<Option<ContributionRow>, Fault> {
    for round in contribution.round + 1..job_row.get_job().rounds_committed {
        let later = read::contribution(&machine.rows, job_row.sequence, round, contribution.shard)?;
        if let Some(later) = later.filter(|later| !later.digest.is_empty()) {
            return Ok(Some(later));
        }
    }
    Ok(None)
}

/// Deletes the states that a contribution names, unless the `next` one of its shard names them too.
fn release_states(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    contribution: &ContributionRow,
    next: &ContributionRow,
) -> Result<(), Fault> {
    shard_states::release(machine, job_row, &shard_states::only_of(contribution, next))
}

/// Deletes an artifact if the job made it and no longer needs it. Returns its size.
fn delete_artifact(
    machine: &mut Machine<'_>,
    job_row: &JobRow,
    artifact_id: u64,
) -> Result<u64, Fault> {
    let Some(row) = read::artifact(&machine.rows, artifact_id)? else { return Ok(0) };
    let job = job_row.get_job();
    let is_needed =
        [&job.model_artifact, &job.optimizer_state_artifact].contains(&&artifact_id.to_string());
    let bytes = row.content_bytes();
    if row.state == ArtifactState::ARTIFACT_COMMITTED
        && row.job_sequence == job_row.sequence
        && !is_needed
    {
        artifact_deletion::release(machine, row)?;
    }
    Ok(bytes)
}

/// Deletes the rows of a round. Only the archive has it then.
///
/// Its row stays until the next commit, because the chain hash of the oldest complete round is
/// verified with it.
fn prune(machine: &mut Machine<'_>, job_row: &mut JobRow, round: u64) -> Result<(), Fault> {
    let sequence = job_row.sequence;
    for contribution in read::contributions(&machine.rows, sequence, round)? {
        prune_state(machine, job_row, &contribution)?;
        row_cursors::count_pruned(job_row, &contribution);
        machine
            .delete(Table::Contribution, keys::contribution(sequence, round, contribution.shard));
    }
    if let Some(row) = read::round(&machine.rows, sequence, round)? {
        delete_artifact(machine, job_row, row.model_artifact)?;
        job_row.ledger_bytes = job_row.ledger_bytes.saturating_sub(row.ledger_bytes);
    }
    job_row.models_from_round = job_row.models_from_round.max(round + 1);
    if let Some(before) = round.checked_sub(1) {
        for held in read::assignments(&machine.rows, sequence, before)? {
            machine.delete(
                Table::Assignment,
                keys::assignment(sequence, before, held.get_assignment()),
            );
        }
        machine.delete(Table::Round, keys::pair(sequence, before));
    }
    Ok(())
}

/// Deletes the state of a contribution that leaves the ledger. If its shard has contributed nothing
/// since, the shard continues from this state, so the job's row keeps it.
fn prune_state(
    machine: &mut Machine<'_>,
    job_row: &mut JobRow,
    contribution: &ContributionRow,
) -> Result<(), Fault> {
    if contribution.digest.is_empty() {
        return Ok(());
    }
    let ContributionRow { shard, round, digest, .. } = contribution;
    if let Some(at) = job_row.idle_shards.iter().position(|idle| idle.shard == *shard) {
        let older = job_row.idle_shards.remove(at);
        release_states(machine, job_row, &older, contribution)?;
    }
    if let Some(next) = next_contribution(machine, job_row, contribution)? {
        return release_states(machine, job_row, contribution, &next);
    }
    let newest = shard_states::only_of(contribution, &ContributionRow::default()).pop();
    if newest.is_none() {
        return Ok(());
    }
    let mut idle = ContributionRow {
        shard: *shard,
        round: *round,
        digest: digest.clone(),
        ..ContributionRow::default()
    };
    idle.mut_description().shard_state_artifact = newest.unwrap_or_default().to_owned();
    release_states(machine, job_row, contribution, &idle)?;
    job_row.idle_shards.push(idle);
    Ok(())
}
